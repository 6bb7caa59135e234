//! Backpressure on a whole connection, when unread messages have reached [their limit](super::received).
//!
//! For as long as the application reads the connection's streams, it is only behind, and the connection's next frames wait in
//! the transport. If it has stopped reading, they must go on: it may be waiting for one of them.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use ucrpc_transport::{Dispatcher, lock::Mutex};

use super::Streams;

/// An application that takes no message for this long has stopped reading.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a waiting connection looks for room. The readers have the whole limit to work on meanwhile.
const RETRY: Duration = Duration::from_millis(5);

/// How the application reads the streams of one connection.
#[derive(Default)]
pub(super) struct Reading {
    /// Whole messages that wait, and that were taken.
    pub(super) unread: AtomicU64,
    pub(super) taken: AtomicU64,
    /// The last value of `taken` that was looked at, and when it was new.
    seen: Mutex<(u64, Option<Instant>)>,
}

impl Reading {
    /// Returns true if waiting will free memory.
    pub(super) fn is_draining(&self, now: Instant) -> bool {
        let (taken, mut seen) = (self.taken.load(Relaxed), self.seen.lock());
        if taken != seen.0 {
            *seen = (taken, Some(now));
        }
        self.unread.load(Relaxed) > 0 && seen.1.is_some_and(|at| now.saturating_duration_since(at) < READ_TIMEOUT)
    }
}

/// Holds back the frames of a connection.
#[derive(Default)]
pub(crate) struct Backpressure(Option<Pin<Box<dyn Future<Output = ()>>>>);

impl Backpressure {
    /// Call this after a frame that may have brought a message.
    pub(crate) fn check(&mut self, streams: &Arc<Streams>, dispatcher: &Dispatcher) {
        let must_wait = |streams: &Streams| {
            streams.budget.get().is_some_and(|budget| budget.is_exceeded())
                && streams.reading.is_draining(Instant::now())
        };
        if must_wait(streams) {
            let (streams, dispatcher) = (streams.clone(), dispatcher.clone());
            self.0 = Some(Box::pin(async move {
                while must_wait(&streams) {
                    let until = Instant::now() + RETRY;
                    dispatcher.sleep_until(until).await;
                    if Instant::now() < until {
                        // The dispatcher stops, and no timer waits any more.
                        return;
                    }
                }
            }));
        }
    }

    #[inline(always)]
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Ready if the next frame may be read.
    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(wait) = &mut self.0 {
            ready!(wait.as_mut().poll(cx));
            self.0 = None;
        }
        Poll::Ready(())
    }
}
