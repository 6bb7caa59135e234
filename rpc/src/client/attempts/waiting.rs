//! A call that [waits for its first connection](crate::client::unsent), and that its caller shares with whoever opens one.
//!
//! A caller that polls also looks for a connection itself, and so learns of failures and of its deadline.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use ucrpc_transport::lock::Mutex;

use super::CallState;
use crate::Status;
use crate::call::{Decoded, MethodName};
use crate::client::Channel;
use crate::client::unsent::{Pick, Waiting};

struct Shared {
    /// `None` after the call has ended or was dropped.
    state: Option<Box<CallState>>,
    caller: Option<Waker>,
}

impl Waiting for Mutex<Shared> {
    fn send(&self, pick: Pick<'_>) -> bool {
        let mut shared = self.lock();
        let is_over = shared.state.as_mut().is_none_or(|state| state.begin_late(pick));
        let caller = shared.caller.take_if(|_| is_over);
        drop(shared);
        caller.into_iter().for_each(Waker::wake);
        is_over
    }
}

/// The caller's side of the call. Dropping it cancels the call.
pub(in crate::client) struct UnsentCall {
    shared: Arc<Mutex<Shared>>,
    channel: Channel,
    number: u64,
}

impl UnsentCall {
    /// Adds a call to its channel's queue, and starts to connect.
    pub(in crate::client) fn new(state: Box<CallState>) -> Self {
        let (channel, number, for_stream) = (state.channel.clone(), state.number, state.opens.is_some());
        let (inner, shared) = (&channel.inner, Arc::new(Mutex::new(Shared { state: Some(state), caller: None })));
        inner.unsent.add(number, shared.clone());
        // A connection may have opened since the call has looked.
        if shared.send(&|for_stream, options| inner.pick_first(for_stream, options)) {
            inner.unsent.remove(number);
        }
        if let [only] = inner.subchannels.all.as_slice() {
            // With several subchannels or servers, picking has done that.
            only.warm_up(inner, for_stream);
        }
        Self { shared, channel, number }
    }

    /// Returns the state with the result, so that the interceptors see the end without a lock that a dispatcher may wait for.
    pub(in crate::client) fn poll(&self, cx: &mut Context<'_>) -> Poll<(Box<CallState>, Result<Decoded, Status>)> {
        let mut shared = self.shared.lock();
        let _before = shared.caller.replace(cx.waker().clone());
        let polled = shared.state.as_mut().map_or(Poll::Pending, |state| state.poll_result(cx));
        let state = shared.state.take_if(|_| polled.is_ready());
        drop(shared);
        state.map_or(Poll::Pending, |state| polled.map(|result| (state, result)))
    }

    pub(in crate::client) fn method(&self) -> Option<MethodName> {
        self.shared.lock().state.as_ref().map(|state| state.method.clone())
    }
}

impl Drop for UnsentCall {
    fn drop(&mut self) {
        let state = self.shared.lock().state.take();
        self.channel.inner.unsent.remove(self.number);
        drop(state);
    }
}
