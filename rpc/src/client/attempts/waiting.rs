//! A call that waits for its first connection. Its caller shares it with the channel's wait queue, so that whoever opens a
//! connection can send it.
//!
//! A caller that polls also looks for a connection itself, and so learns of failures and of its deadline.

use std::sync::Arc;
use std::task::{Context, Poll};

use ucrpc_transport::lock::Mutex;

use super::state::CallState;
use crate::call::MethodName;
use crate::client::balance::{Pick, Picked, Unsent};

/// `None` after the caller has taken the state back, or has dropped the call.
type Shared = Mutex<Option<CallState>>;

impl Unsent<Picked> for Shared {
    fn send(&self, pick: Pick<'_, Picked>) -> bool {
        self.lock().as_mut().is_none_or(|state| state.begin_late(pick))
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
        extended.is_queued = true;
        let (number, for_stream) = (extended.number, extended.opens.is_some());
        let call = Self(Arc::new(Mutex::new(Some(state))));
        channel.queue.add_unsent(number, call.0.clone());
        // A connection may have opened since the call has looked.
        if call.0.send(&|for_stream, options| channel.pick_first(for_stream, options)) {
            channel.queue.leave(number);
        }
        if let [only] = channel.subchannels.all.as_slice() {
            // With several subchannels or servers, picking has done that.
            only.connect(&channel, for_stream);
        }
        call
    }

    /// Returns the state when the call no longer waits for its first connection. So the caller waits for the answer, and runs
    /// the interceptors, without a lock that a dispatcher may wait for.
    pub(in crate::client) fn poll(&self, cx: &mut Context<'_>) -> Poll<CallState> {
        self.0.lock().take_if(|state| state.poll_begin(cx).is_ready()).map_or(Poll::Pending, Poll::Ready)
    }

    pub(in crate::client) fn method(&self) -> Option<MethodName> {
        self.0.lock().as_ref().map(|state| state.method().clone())
    }
}

impl Drop for UnsentCall {
    fn drop(&mut self) {
        // The state runs interceptors when it is dropped, so the lock must be free by then.
        let state = self.0.lock().take();
        drop(state);
    }
}
