//! A call that [waits for its first connection](crate::client::unsent), and that its caller shares with whoever opens one.
//!
//! A caller that polls also looks for a connection itself, and so learns of failures and of its deadline.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use ucrpc_transport::lock::Mutex;

use super::state::CallState;
use crate::call::MethodName;
use crate::client::inner::ChannelInner;
use crate::client::unsent::{Pick, Waiting};

struct Shared {
    /// `None` after the caller has taken it back, or has dropped the call.
    state: Option<CallState>,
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
    channel: Arc<ChannelInner>,
    number: u64,
}

impl UnsentCall {
    /// Adds a call to its channel's queue, and starts to connect.
    #[cold]
    pub(in crate::client) fn new(mut state: CallState) -> Box<Self> {
        let (channel, extended) = (state.channel.clone(), state.extended());
        let (number, for_stream) = (extended.number, extended.opens.is_some());
        let (inner, shared) = (&channel, Arc::new(Mutex::new(Shared { state: Some(state), caller: None })));
        inner.unsent.add(number, shared.clone());
        // A connection may have opened since the call has looked.
        if shared.send(&|for_stream, options| inner.pick_first(for_stream, options)) {
            inner.unsent.remove(number);
        }
        if let [only] = inner.subchannels.all.as_slice() {
            // With several subchannels or servers, picking has done that.
            only.warm_up(inner, for_stream);
        }
        Box::new(Self { shared, channel, number })
    }

    /// Returns the state when the call no longer waits for its first connection. So the caller waits for the answer, and runs
    /// the interceptors, without a lock that a dispatcher may wait for.
    pub(in crate::client) fn poll(&self, cx: &mut Context<'_>) -> Poll<CallState> {
        let mut shared = self.shared.lock();
        let _before = shared.caller.replace(cx.waker().clone());
        let state = shared.state.take_if(|state| state.poll_begin(cx).is_ready());
        drop(shared);
        state.map_or(Poll::Pending, Poll::Ready)
    }

    pub(in crate::client) fn method(&self) -> Option<MethodName> {
        self.shared.lock().state.as_ref().map(|state| state.method().clone())
    }
}

impl Drop for UnsentCall {
    fn drop(&mut self) {
        let state = self.shared.lock().state.take();
        self.channel.unsent.remove(self.number);
        drop(state);
    }
}
