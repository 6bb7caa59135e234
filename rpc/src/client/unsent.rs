//! Calls that were started while their channel had no connection. Whoever opens one sends them, in the order in which they
//! were started, whether their callers poll them or not.
//!
//! A caller that polls also looks for a connection itself, and so learns of failures and of its deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use ucrpc_transport::lock::Mutex;

use super::Channel;
use super::attempts::CallState;
use super::pick::Picked;
use crate::Status;
use crate::call::{Decoded, MethodName};

struct Shared {
    /// `None` after the call has ended or was dropped.
    state: Option<Box<CallState>>,
    caller: Option<Waker>,
}

#[derive(Default)]
struct Queue {
    /// By their numbers.
    calls: BTreeMap<u64, Arc<Mutex<Shared>>>,
    added: u64,
}

/// The calls of a channel that wait for their first connection. No other lock is taken while this one is held.
#[derive(Default)]
pub(super) struct Unsent(Mutex<Queue>);

impl Unsent {
    /// How many calls were ever added.
    pub(super) fn added(&self) -> u64 {
        self.0.lock().added
    }

    /// Sends the calls for which `pick` has a connection.
    pub(super) fn send(&self, pick: impl Fn(&CallState) -> Option<Picked>) {
        let calls = self.0.lock().calls.clone();
        for (number, call) in calls {
            self.send_one(number, &call, &pick);
        }
    }

    fn send_one(&self, number: u64, call: &Mutex<Shared>, pick: impl Fn(&CallState) -> Option<Picked>) {
        let mut shared = call.lock();
        if shared.state.as_mut().is_none_or(|state| state.begin_late(pick)) {
            let caller = shared.caller.take();
            drop(shared);
            self.remove(number);
            caller.into_iter().for_each(Waker::wake);
        }
    }

    fn remove(&self, number: u64) {
        // Dropped outside the lock, because a waker may be the last owner of a task.
        let call = self.0.lock().calls.remove(&number);
        drop(call);
    }
}

/// The caller's side of such a call. Dropping it cancels the call.
pub(super) struct UnsentCall {
    shared: Arc<Mutex<Shared>>,
    channel: Channel,
    number: u64,
}

impl UnsentCall {
    /// Adds a call to its channel's queue, and starts to connect.
    pub(super) fn new(state: Box<CallState>) -> Self {
        let (channel, number, for_stream) = (state.channel.clone(), state.number, state.opens_stream());
        let (inner, shared) = (&channel.inner, Arc::new(Mutex::new(Shared { state: Some(state), caller: None })));
        {
            let mut queue = inner.unsent.0.lock();
            queue.calls.insert(number, shared.clone());
            queue.added += 1;
        }
        // A connection may have opened since the call has looked.
        inner.unsent.send_one(number, &shared, CallState::pick);
        if let [only] = inner.lanes.all.as_slice() {
            // With several lanes or servers, picking has done that.
            only.warm_up(inner, for_stream);
        }
        Self { shared, channel, number }
    }

    /// Returns the state with the result, so that the interceptors see the end without a lock that a dispatcher may wait for.
    pub(super) fn poll(&self, cx: &mut Context<'_>) -> Poll<(Box<CallState>, Result<Decoded, Status>)> {
        let mut shared = self.shared.lock();
        let _before = shared.caller.replace(cx.waker().clone());
        let polled = shared.state.as_mut().map_or(Poll::Pending, |state| state.poll_result(cx));
        let state = shared.state.take_if(|_| polled.is_ready());
        drop(shared);
        state.map_or(Poll::Pending, |state| polled.map(|result| (state, result)))
    }

    pub(super) fn method(&self) -> Option<MethodName> {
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
