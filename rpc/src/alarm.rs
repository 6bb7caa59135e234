//! A timer that can be moved.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use ucrpc_transport::{Dispatcher, Sleep};

/// A timer that can be set again. It moves to an earlier time when needed, and never to a later one: a deadline that no
/// longer matters costs one early wake-up.
#[derive(Debug, Default)]
pub struct Alarm {
    sleep: Option<(Instant, Sleep)>,
}

impl Alarm {
    /// Returns true if the timer is set for `at` or earlier.
    pub(crate) fn is_due_by(&self, at: Instant) -> bool {
        self.sleep.as_ref().is_some_and(|(armed, _)| *armed <= at)
    }

    /// Returns true if the timer is set for a time after `now`.
    pub(crate) fn is_ahead(&self, now: Instant) -> bool {
        self.sleep.as_ref().is_some_and(|(armed, _)| *armed > now)
    }

    /// Ready at `at`, or when the dispatcher has stopped. Never ready for `None`.
    #[inline]
    pub fn poll(&mut self, dispatcher: &Dispatcher, at: Option<Instant>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(at) = at else { return Poll::Pending };
        loop {
            let due = match &mut self.sleep {
                Some((armed, sleep)) if *armed <= at => {
                    ready!(Pin::new(sleep).poll(cx));
                    *armed == at
                }
                _ => at <= Instant::now(),
            };
            self.sleep = None;
            if due {
                return Poll::Ready(());
            }
            self.sleep = Some((at, dispatcher.sleep_until(at)));
        }
    }
}

/// Returns `at`, or a time that no process will reach. A wait without a deadline needs that to learn from its [`Alarm`] that the
/// dispatcher has stopped, or has stayed behind in the parent of a fork.
pub(crate) fn or_distant(at: Option<Instant>) -> Instant {
    const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);
    at.unwrap_or_else(|| Instant::now() + CENTURY)
}

/// Waits for `future`. Returns `None` if it is not ready at `at`, or when the dispatcher has stopped.
pub(crate) fn until<F: Future + Unpin>(
    on: &Dispatcher,
    at: Option<Instant>,
    mut future: F,
) -> impl Future<Output = Option<F::Output>> {
    let mut alarm = Alarm::default();
    poll_fn(move |cx| match Pin::new(&mut future).poll(cx) {
        Poll::Pending => alarm.poll(on, at, cx).map(|()| None),
        ready => ready.map(Some),
    })
}
