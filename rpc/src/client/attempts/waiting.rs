//! A call whose request has not left yet. Its caller shares it with the channel's wait queue, so that whoever opens a connection can
//! send it, in the order of the calls. On a channel with one connection, that includes a request in a connection's send queue.
//!
//! A caller that polls also looks for a connection itself, and so learns of failures and of its deadline.

use std::sync::Arc;
use std::task::{Context, Poll};

use ucrpc_transport::__private::Mutex;

use super::state::CallState;
use crate::call::MethodName;
use crate::client::balance::{Pick, Picked, Sending, Unsent};

/// `None` after the caller has taken the state back, or has dropped the call.
type Shared = Mutex<Option<CallState>>;

impl Unsent<Picked> for Shared {
    fn send(&self, pick: Pick<'_, Picked>) -> Sending {
        self.lock().as_mut().map_or(Sending::Done, |state| state.begin_late(pick))
    }
}

/// The caller's side of the call. Dropping it cancels the call.
pub(in crate::client) struct UnsentCall(Arc<Shared>);

impl UnsentCall {
    /// Adds a call to its channel's queue, and starts to connect.
    #[cold]
    pub(in crate::client) fn new(mut state: CallState) -> Self {
        let channel = state.channel.clone();
        let extended = state.extended();
        let (number, for_stream) = (extended.number, extended.opens.is_some());
        let call = Self(Arc::new(Mutex::new(Some(state))));
        channel.queue.add_unsent(number, call.0.clone());
        // A connection may have opened since the call has looked.
        if call.0.send(&|for_stream, options| channel.pick_first(for_stream, options)) == Sending::Done {
            channel.queue.remove_unsent(number);
        }
        if let [only] = channel.subchannels.all.as_slice() {
            // With several subchannels or servers, picking has done that.
            only.connect(&channel, for_stream);
        }
        call
    }

    /// Returns the state when the request has left or the call has ended. So the caller waits for the answer, and runs the
    /// interceptors, without a lock that a dispatcher may wait for.
    pub(in crate::client) fn poll(&self, cx: &mut Context<'_>) -> Poll<CallState> {
        self.take_if(|state| state.poll_begin(cx).is_ready()).map_or(Poll::Pending, Poll::Ready)
    }

    fn take_if(&self, is_due: impl FnOnce(&mut CallState) -> bool) -> Option<CallState> {
        let mut state = self.0.lock().take_if(is_due)?;
        let number = state.extended().number;
        state.channel.queue.remove_unsent(number);
        Some(state)
    }

    pub(in crate::client) fn method(&self) -> Option<MethodName> {
        self.0.lock().as_ref().map(|state| state.method().clone())
    }
}

impl Drop for UnsentCall {
    fn drop(&mut self) {
        // The state runs interceptors when it is dropped, so the lock must be free by then.
        drop(self.take_if(|_| true));
    }
}
