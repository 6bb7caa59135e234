//! Limits how long the reader of a stream waits for one message.

use std::sync::Weak;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use ucrpc_transport::Dispatcher;

use super::inner::ChannelInner;
use crate::alarm::Alarm;
use crate::call::CallOptions;
use crate::testing::{PausedClock, PausedTimer};
use crate::{Code, Status};

/// The timer of [`Call::idle_timeout`](super::Call::idle_timeout). It runs from the first poll that finds no message.
pub struct IdleTimer {
    timeout: Duration,
    /// When the current wait ends, on the real clock and on the paused one of a test.
    wait: Option<(Option<Instant>, PausedTimer)>,
    alarm: Alarm,
    paused: Weak<PausedClock>,
}

debug!(IdleTimer, |this| timeout: this.timeout);

impl ChannelInner {
    /// The timer of a stream with these options, if it has an idle timeout. It follows the paused clock of a test too.
    pub(super) fn idle_timer(&self, options: &CallOptions) -> Option<IdleTimer> {
        let timeout = options.idle_timeout.or(self.idle_timeout).filter(|timeout| *timeout != Duration::MAX)?;
        Some(IdleTimer { paused: self.paused.clone().unwrap_or_default(), ..IdleTimer::new(timeout) })
    }
}

impl IdleTimer {
    /// A timer that does not run yet.
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, wait: None, alarm: Alarm::default(), paused: Weak::new() }
    }

    /// Ends the current wait, because the reader has got a message.
    #[inline]
    pub fn stop(&mut self) {
        self.wait = None;
    }

    /// Lets the current wait begin again at `at`, when a message has bypassed the reader. An earlier time has no effect.
    pub(super) fn restart(&mut self, at: Instant) {
        if let Some((Some(until), _)) = &mut self.wait {
            *until = at.checked_add(self.timeout).map_or(*until, |later| later.max(*until));
        }
    }

    /// Returns true if the timer also follows the paused clock of a test, which [`Self::restart`] cannot read.
    pub(super) fn is_paused(&self) -> bool {
        self.paused.strong_count() > 0
    }

    /// Ready with the stream's error when the wait has lasted too long. Call this whenever the reader finds no message.
    pub fn poll(&mut self, dispatcher: &Dispatcher, cx: &mut Context<'_>) -> Poll<Status> {
        let (until, paused) = self.wait.get_or_insert_with(|| {
            let until = Instant::now().checked_add(self.timeout);
            (until, until.map_or_default(|_| PausedTimer::new(&self.paused, self.timeout)))
        });
        if !paused.fires(cx) && self.alarm.poll(dispatcher, *until, cx).is_pending() {
            return Poll::Pending;
        }
        let text = format!("no message came for {:?}, which is the stream's idle_timeout", self.timeout);
        Poll::Ready(Status::new(Code::ERPCTIMEDOUT, text))
    }
}
