//! Lets the call of a streaming method pass through tower's layers, which know only a `RawCall` and its response.

use std::sync::Arc;

use crate::Channel;
use crate::call::RawResponse;
use crate::client::{RawCall, StreamingCall};
use crate::wire::StreamSettings;

/// Tells the channel at the end of a stack how to make a call. It travels in the call's options, because a layer may hand
/// the call to another task.
pub(super) struct Opener(Box<dyn Fn(Channel, RawCall) -> StreamingCall<RawResponse> + Send + Sync>);

impl Opener {
    /// Makes the channel run `start` for this call, and for each duplicate of it.
    pub(super) fn attach(
        call: &mut RawCall,
        start: impl Fn(Channel, RawCall) -> StreamingCall<RawResponse> + Send + Sync + 'static,
    ) {
        call.options.opener = Some(Arc::new(Self(Box::new(start))));
        // With this, a caller that ignores the opener refuses the call, instead of sending it as one without a stream.
        call.options.stream = Some(StreamSettings::default());
    }

    /// Undoes [`Self::attach`].
    pub(super) fn take_from(call: &mut RawCall) -> Option<Arc<Self>> {
        // Writing to the options would allocate for a call that has none.
        call.options.opener.as_ref()?;
        call.options.stream = None;
        call.options.opener.take()?.downcast().ok()
    }

    pub(super) fn start(&self, channel: Channel, call: RawCall) -> StreamingCall<RawResponse> {
        self.0(channel, call)
    }
}
