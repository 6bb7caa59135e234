//! Keeps the order of calls while a channel moves from one connection to a better one.
//!
//! The new connection takes calls at once, but holds their requests until the server has answered a *fence* on the old one. That is a
//! frame without a request, which every release refuses in its turn. So the earlier calls have started by then. They need not have
//! ended, and a channel moves even if it is never idle. The fence needs no credentials, and waits only for what would also hold up the
//! next call on the old connection.

use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Instant;

use ucrpc_transport::__private::Mail;

use super::connection::Conn;
use super::mailbox::Mailbox;
use crate::call::encode_signal;
use crate::wire::Signal;

/// A connection sends no request while this exists.
struct Hold(Arc<Conn>);

impl Hold {
    fn new(conn: Arc<Conn>) -> Self {
        conn.holds.fetch_add(1, Ordering::AcqRel);
        Self(conn)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.holds.fetch_sub(1, Ordering::AcqRel);
        self.0.streams.wake_task();
    }
}

impl Conn {
    /// Keeps the calls of `next` behind those of this connection. No call may have found `next` yet.
    pub(super) fn precede(&self, next: &Arc<Self>) {
        _ = self.successor.set(Arc::downgrade(next));
        if self.calls().has_been_used() {
            self.send_fence();
        }
    }

    /// A caller that has picked this connection just before the move may have sent its request behind the fence.
    #[inline(always)]
    pub(super) fn after_request(&self) {
        if self.successor.get().is_some() {
            self.send_fence();
        }
    }

    #[cold]
    #[inline(never)]
    fn send_fence(&self) {
        let Some(hold) = self.successor.get().and_then(Weak::upgrade).map(Hold::new) else { return };
        let (sender, mut answer) = Mailbox::default().open();
        let Ok(entered) = self.enter(sender, Instant::now(), None) else { return };
        if self.send_small(entered, &encode_signal(Signal::None, entered.id).head).is_err() {
            return self.leave(entered.id);
        }

        // The end of this connection is an answer too.
        self.dispatcher.spawn_task(move || async move {
            poll_fn(|cx| if answer.poll(cx) == Mail::Nothing { Poll::Pending } else { Poll::Ready(()) }).await;
            drop(hold);
        });
    }
}
