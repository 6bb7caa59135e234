//! Keeps the order of calls while a channel moves from one connection to a better one.
//!
//! The new connection takes calls at once, but holds their requests until the server has answered a *fence* on the old one. That is a
//! frame without a request, which every release refuses in its turn. So the earlier calls have started by then. They need not have
//! ended, and a channel moves even if it is never idle. The fence needs no credentials, and waits only for what would also hold up the
//! next call on the old connection.

#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Instant;

use ucrpc_transport::__private::Mail;

use super::connection::Conn;
use super::mailbox::Mailbox;
use super::succession::{Hold, Succession};
use crate::call::encode_signal;
use crate::wire::Signal;

impl Hold for Conn {
    fn set_held(&self, is_held: bool) {
        self.is_held.store(is_held, Ordering::Release);
    }

    fn wake(&self) {
        self.streams.wake_task();
    }
}

impl Conn {
    /// Keeps the calls of `next` behind those of this connection and its predecessors. No call may have found `next` yet.
    pub(super) fn precede(self: &Arc<Self>, next: &Arc<Self>) {
        _ = next.succession.set(self.succession().clone());
        self.succession().push(next);

        self.is_replaced.store(true, Ordering::Release);
        if self.calls().has_been_used() {
            self.send_fence();
        }
    }

    fn succession(self: &Arc<Self>) -> &Arc<Succession<Self>> {
        self.succession.get_or_init(|| Succession::new(self))
    }

    /// A caller that has picked this connection just before the move may have sent its request behind the fence.
    #[inline(always)]
    pub(super) fn after_request(self: &Arc<Self>) {
        if self.is_replaced.load(Ordering::Acquire) {
            self.send_fence();
        }
    }

    #[cold]
    #[inline(never)]
    fn send_fence(self: &Arc<Self>) {
        let fence = self.succession().open_fence(self);
        let (sender, mut answer) = Mailbox::default().open();
        let Ok(entered) = self.enter(sender, Instant::now(), None) else { return };
        if self.send_small(entered, &encode_signal(Signal::None, entered.id).head).is_err() {
            return self.leave(entered.id);
        }

        // The end of this connection is an answer too.
        self.dispatcher.spawn_task(move || async move {
            poll_fn(|cx| if answer.poll(cx) == Mail::Nothing { Poll::Pending } else { Poll::Ready(()) }).await;
            drop(fence);
        });
    }
}
