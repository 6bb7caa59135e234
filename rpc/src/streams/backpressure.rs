//! Backpressure on a whole connection, when unread messages have reached [their limit](super::received).
//!
//! For as long as the application reads the connection's streams, it is only behind, and the connection's next frames wait in
//! the transport. If it has stopped reading, they must go on: it may be waiting for one of them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use ucrpc_transport::Dispatcher;

use super::core::Streams;

/// How often a waiting connection looks for room. The readers have the whole limit to work on meanwhile.
const RETRY: Duration = Duration::from_millis(5);

/// Holds back the frames of a connection.
#[derive(Default)]
pub(crate) struct Backpressure(Option<Pin<Box<dyn Future<Output = ()> + Send>>>);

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
