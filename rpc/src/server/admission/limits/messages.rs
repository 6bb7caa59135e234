//! The order in which the messages of streams get room to be decoded.
//!
//! They take turns as they came. The oldest has precedence for a while, so that small ones cannot keep a large one out. If it still lacks
//! room then, each message goes as soon as it fits, because the handlers that hold the room may be waiting for that one.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::pin::pin;
use std::task::Poll;

use super::{Admission, Load};

impl Admission {
    fn take_exactly(&self, bytes: usize) -> bool {
        self.permits.take(None, Load { calls: 0, bytes: bytes as u64 }, self.limit()).is_ok()
    }

    /// Reserves `bytes` for a message if they are free, and no other message waits.
    pub(crate) fn try_bytes(&self, bytes: usize) -> bool {
        self.messages.oldest.try_lock().is_ok_and(|_oldest| self.take_exactly(bytes))
    }

    /// Reserves `bytes` for a message in its turn. Other messages wait for this future, so it must be polled or dropped.
    ///
    /// `precedence` is first polled when this message is the oldest. Others may pass when it is ready.
    pub(crate) async fn wait_for_bytes(&self, bytes: usize, precedence: impl Future<Output = ()>) {
        let queue = &self.messages;
        // The smallest message may change when this one comes or goes, so the oldest has to look again.
        let wake_oldest = || self.permits.give(None, Load::default());
        let _leaving = DropGuard::new((), |()| wake_oldest());
        let waiter = queue.join(bytes);
        wake_oldest();

        let as_oldest = async {
            let _oldest = queue.oldest.lock().await;
            let attempt = || self.take_exactly(bytes).then_some(());
            let yielding = async {
                precedence.await;
                self.permits.until(|| attempt().ok_or_else(|| queue.let_smallest_try()).ok()).await;
            };
            either(self.permits.until(attempt), yielding).await;
        };
        let as_smallest = async {
            loop {
                waiter.may_pass.notified().await;
                if self.take_exactly(bytes) {
                    return;
                }
            }
        };
        either(as_oldest, as_smallest).await;
    }
}

/// Ready when one of the two is. The other is not polled afterwards.
async fn either(first: impl Future<Output = ()>, second: impl Future<Output = ()>) {
    let (mut first, mut second) = (pin!(first), pin!(second));
    poll_fn(|cx| if first.as_mut().poll(cx).is_ready() { Poll::Ready(()) } else { second.as_mut().poll(cx) }).await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn small_messages_wait_for_a_large_one_until_its_precedence_ends() {
        let admission = Admission { max_bytes: 100, ..Admission::default() };
        let cx = &mut Context::from_waker(Waker::noop());
        let has_ended = Cell::new(false);
        let precedence = || poll_fn(|_| if has_ended.get() { Poll::Ready(()) } else { Poll::Pending });
        assert!(admission.try_bytes(30));
        let mut waiting = [90, 20, 20].map(|bytes| Box::pin(admission.wait_for_bytes(bytes, precedence())));
        for _ in 0..2 {
            assert!(waiting.iter_mut().all(|message| message.as_mut().poll(cx).is_pending()));
        }
        assert!(!admission.try_bytes(20), "it has come later");

        has_ended.set(true);
        let [large, small @ ..] = &mut waiting;
        for message in small {
            assert!(large.as_mut().poll(cx).is_pending());
            assert!(message.as_mut().poll(cx).is_ready(), "it fits");
        }
        admission.give_bytes(70);
        assert!(large.as_mut().poll(cx).is_ready());
        assert_eq!(admission.running().bytes, 90);
    }
}
