//! A call whose request has not left yet. It has no attempt, and its caller shares it with the channel's queue, so that it is sent
//! whether it is polled or not. A caller that polls learns of failures to connect, and of its deadline.

use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use ucrpc_transport::__private::{Mutex, Waiting, is_deferred};

use super::state::CallState;
use crate::call::MethodName;
use crate::client::connection::Conn;
use crate::client::subchannel::{Picked, Subchannel};
use crate::client::wait_queue::{Pick, Sending, Unsent};

/// `None` after the caller has taken the state back, or has dropped the call.
type Shared = Mutex<Option<CallState>>;

impl Unsent<Picked> for Shared {
    fn send(&self, pick: Pick<'_, Picked>) -> Sending {
        self.lock().as_mut().map_or(Sending::Done, |state| state.begin_late(pick))
    }
}

/// The caller's side of the call. Dropping it cancels the call.
pub(in crate::client) struct UnsentCall(Arc<Shared>, Option<Box<InLine>>);

/// The wait of a call that only the reader of the subchannel's current connection sends. The caller may run that reader's loop.
struct InLine {
    subchannel: Arc<Subchannel>,
    conn: Weak<Conn>,
    waiting: Waiting,
}

impl UnsentCall {
    /// Adds a call to its channel's queue, and starts to connect.
    #[cold]
    pub(in crate::client) fn new(state: CallState) -> Self {
        let channel = state.channel.clone();
        let shared = Arc::<Shared>::default();
        let (number, for_stream) = shared.lock().insert(state).join_queue(shared.clone());
        let only = channel.subchannels.all.first().filter(|_| channel.has_one_connection());

        if let Some(only) = only {
            only.wake_current();
            only.connect(&channel, for_stream);
        } else if shared.send(&|for_stream, options| channel.pick_first(for_stream, options)) == Sending::Done {
            // A connection has opened since the call has looked. Otherwise, picking has begun to connect.
            channel.queue.remove_unsent(number);
        }
        let in_line = |only: &Arc<Subchannel>| InLine {
            subchannel: only.clone(),
            conn: Weak::new(),
            waiting: Waiting::default(),
        };
        Self(shared, only.map(in_line).map(Box::new))
    }

    /// Returns the state when the request has left or the call has ended. So the caller waits for the answer, and runs the
    /// interceptors, without a lock that a dispatcher may wait for.
    pub(in crate::client) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<CallState> {
        if let Some(InLine { subchannel, conn, waiting }) = self.1.as_deref_mut() {
            let current = subchannel.current();
            let weak = current.as_ref().map_or_default(Arc::downgrade);
            if !conn.ptr_eq(&weak) {
                (*conn, *waiting) = (weak, Waiting::default());
            }
            let is_unsent = || self.0.lock().as_ref().is_some_and(CallState::is_sent_by_others);
            if let Some(current) = current.filter(|_| is_unsent()) {
                current.sender.poll_loop(waiting, cx, &is_unsent);
                if is_deferred(waiting) {
                    return Poll::Pending;
                }
            }
        }
        self.take_if(|state| state.poll_begin(cx).is_ready()).map_or(Poll::Pending, Poll::Ready)
    }

    fn take_if(&self, is_due: impl FnOnce(&mut CallState) -> bool) -> Option<CallState> {
        let mut state = self.0.lock().take_if(is_due)?;
        let extended = state.extended();
        extended.is_shared = false;
        let number = extended.number;
        state.channel.queue.remove_unsent(number);
        // The reader may be waiting for the end of this call's backoff.
        self.1.iter().filter(|_| state.attempt.is_none()).for_each(|line| line.subchannel.wake_current());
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
