//! Backpressure on a whole connection, when unread messages have reached [their limit](super::received).
//!
//! For as long as the application reads the connection's streams, it is only behind, and the connection's next frames wait in
//! the transport. If it has stopped reading, they must go on: it may be waiting for one of them.

use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::core::Streams;
use crate::alarm::Alarm;

/// How often a waiting connection looks for room. The readers have the whole limit to work on meanwhile.
const RETRY: Duration = Duration::from_millis(5);

/// Holds back the frames of a connection.
#[derive(Default)]
pub(crate) struct Backpressure(Option<(Instant, Alarm)>);

impl Backpressure {
    /// Call this after a frame that may have brought a message.
    #[inline]
    pub(crate) fn check(&mut self, streams: &Streams) {
        let must_wait = streams.budget.get().is_some_and(|budget| budget.is_exceeded())
            && streams.reading.is_draining(Instant::now());
        self.0 = must_wait.then(|| (Instant::now() + RETRY, Alarm::default()));
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Ready if the next frame may be read.
    #[inline]
    pub(crate) fn poll(&mut self, streams: &Streams, cx: &mut Context<'_>) -> Poll<()> {
        while let Some((until, alarm)) = &mut self.0 {
            ready!(alarm.poll(&streams.dispatcher, Some(*until), cx));
            // The timers of a dispatcher that stops do not wait any more.
            if Instant::now() < *until { self.0 = None } else { self.check(streams) }
        }
        Poll::Ready(())
    }
}
