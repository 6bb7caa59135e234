//! Lets the slow handlers of other protocols take turns, with the dispatcher's I/O in between.
//!
//! Such a protocol may poll all calls of a connection in one task, which the dispatcher cannot interrupt. Responses would wait for
//! the last of the handlers. New requests would wait in the socket, where their timeouts do not run and no overload is seen.
//! So after a slow poll, handlers wait in one queue of their dispatcher, until it is empty again.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::local::LOCAL;
use super::stopwatch::Stopwatch;
use super::turn_queue::TurnQueue;

/// Uses this dispatcher's queue, if it has one.
#[inline]
fn with_queue<R>(act: impl FnOnce(&mut TurnQueue) -> R) -> Option<R> {
    LOCAL.with(|local| local.turns.borrow_mut().as_mut().map(act))
}

/// Gives the next call its turn. Returns false if none waits.
fn wake_next() -> bool {
    let next = || with_queue(TurnQueue::pop).flatten();
    std::iter::from_fn(next).any(|call| call.send(()).is_ok())
}

/// Wakes calls once in each turn of the dispatcher. It does not wait for them, so a call that nobody polls stops no other.
struct Serving;

impl Future for Serving {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let allowed = with_queue(|queue| queue.begin_turn(Instant::now()));
        if (0..allowed.unwrap_or(0)).take_while(|_| wake_next()).count() == 0 {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        // Calls that still wait are woken by this.
        drop(LOCAL.try_with(|local| local.turns.take()));
    }
}

/// A call's place in the queue, while it has one.
#[derive(Default)]
pub(in crate::server) struct Turn(Option<oneshot::Receiver<()>>);

impl Turn {
    /// Runs `poll` when it is the call's turn.
    #[inline]
    pub(in crate::server) fn poll<R>(
        &mut self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> R,
    ) -> Poll<R> {
        let mut has_waited = false;
        loop {
            if let Some(turn) = &mut self.0 {
                let _ = ready!(Pin::new(turn).poll(cx));
                has_waited = true;
            }
            self.0 = with_queue(|queue| queue.join(has_waited)).flatten();
            if self.0.is_none() {
                break;
            }
        }
        let stopwatch = Stopwatch::coarse();
        let result = poll(cx);
        match stopwatch.elapsed() {
            Duration::ZERO if has_waited => _ = wake_next(),
            Duration::ZERO => {}
            time => note_slow_poll(time),
        }
        Poll::Ready(result)
    }
}

#[cold]
fn note_slow_poll(time: Duration) {
    if with_queue(|queue| queue.note_slow_poll(time)).is_none() {
        LOCAL.with(|local| local.turns.replace(Some(TurnQueue::new(time, Instant::now()))));
        // Outside a dispatcher this drops the task, and with it the queue.
        let _ = ucrpc_transport::spawn_local(Serving);
    }
}
