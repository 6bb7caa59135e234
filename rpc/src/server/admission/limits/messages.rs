//! The order in which the messages of streams get room to be decoded.
//!
//! They take turns as they came. While the oldest lacks room, the smallest may pass it, because the handlers that hold the room may be
//! waiting for that one. Only one message holds the [`Pass`] at a time, so small ones cannot keep a large one out.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::{Mutex, OwnedMutexGuard};

use super::queue::Queue;
use super::{Admission, Load};

#[derive(Default)]
pub(super) struct Messages {
    queue: Queue,
    pass: Arc<Mutex<()>>,
}

/// Belongs to a message that has passed older ones. Drop it before returning that message's bytes, which wakes the next.
pub(crate) type Pass = OwnedMutexGuard<()>;

impl Admission {
    fn take_exactly(&self, bytes: usize) -> bool {
        self.permits.take(None, Load { calls: 0, bytes: bytes as u64 }, self.limit()).is_ok()
    }

    /// Reserves `bytes` for a message if they are free, and no other message waits.
    pub(crate) fn try_bytes(&self, bytes: usize) -> bool {
        self.messages.queue.oldest.try_lock().is_ok_and(|_oldest| self.take_exactly(bytes))
    }

    /// Reserves `bytes` for a message in its turn. Other messages wait for this future, so it must be polled or dropped.
    pub(crate) async fn wait_for_bytes(&self, bytes: usize) -> Option<Pass> {
        let Messages { queue, pass } = &self.messages;
        // The smallest message may change when this one comes or goes, so the oldest has to look again.
        let wake_oldest = || self.permits.give(None, Load::default());
        let _leaving = DropGuard::new((), |()| wake_oldest());
        let waiter = queue.join(bytes);
        wake_oldest();

        let mut as_oldest = pin!(async {
            let _oldest = queue.oldest.lock().await;
            let attempt = || {
                let has_room = self.take_exactly(bytes);
                if !has_room {
                    queue.let_smallest_try();
                }
                has_room.then_some(None)
            };
            self.permits.until(attempt).await
        });
        let mut as_smallest = pin!(async {
            loop {
                waiter.may_pass.notified().await;
                if let Some(pass) = pass.clone().try_lock_owned().ok().filter(|_| self.take_exactly(bytes)) {
                    return Some(pass);
                }
            }
        });
        poll_fn(|cx| match as_oldest.as_mut().poll(cx) {
            Poll::Pending => as_smallest.as_mut().poll(cx),
            ready => ready,
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn small_messages_pass_a_large_one_but_cannot_keep_it_out() {
        let admission = Admission { max_bytes: 100, ..Admission::default() };
        let cx = &mut Context::from_waker(Waker::noop());
        assert!(admission.try_bytes(30));
        let mut waiting = [90, 20, 20].map(|bytes| Box::pin(admission.wait_for_bytes(bytes)));
        let [large, first, second] = &mut waiting;
        assert!(large.as_mut().poll(cx).is_pending());
        assert!(!admission.try_bytes(20), "it has come later");

        assert!(first.as_mut().poll(cx).is_pending() && second.as_mut().poll(cx).is_pending());
        assert!(large.as_mut().poll(cx).is_pending());
        let Poll::Ready(Some(pass)) = first.as_mut().poll(cx) else { panic!("it fits") };
        admission.give_bytes(30);
        assert!(large.as_mut().poll(cx).is_pending());
        assert!(second.as_mut().poll(cx).is_pending(), "it fits too, but the pass is taken");

        drop(pass);
        admission.give_bytes(20);
        std::assert_matches!(large.as_mut().poll(cx), Poll::Ready(None));
        assert!(second.as_mut().poll(cx).is_pending());
        admission.give_bytes(90);
        assert!(second.as_mut().poll(cx).is_ready());
        assert_eq!(admission.running().bytes, 20);
    }
}
