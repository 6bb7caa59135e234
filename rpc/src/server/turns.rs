//! Lets the slow handlers of other protocols take turns, with the dispatcher's I/O in between.
//!
//! Such a protocol may poll all calls of a connection in one task, which the dispatcher cannot interrupt. Responses would wait for
//! the last of the handlers. New requests would wait in the socket, where their timeouts do not run and no overload is seen.
//! So after a slow poll, handlers wait in one queue of their dispatcher, until it is empty again.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::stopwatch::Stopwatch;

thread_local! {
    /// It exists for as long as its [`Serving`] task.
    static QUEUE: RefCell<Option<Queue>> = const { RefCell::new(None) };
}

struct Queue {
    waiting: VecDeque<oneshot::Sender<()>>,
    /// How many more slow polls may run before the task runs again.
    allowed: usize,
    /// How long the last slow poll took.
    slow_poll: Duration,
    /// When the task last ran, moved on by the slow polls since. The time after this has gone to the dispatcher's other work.
    served: Instant,
}

impl Queue {
    fn join(&mut self, has_waited: bool) -> oneshot::Receiver<()> {
        if self.waiting.len() == self.waiting.capacity() {
            // Cancelled calls must not pile up.
            self.waiting.retain(|call| !call.is_closed());
            self.waiting.reserve(self.waiting.len());
        }
        let (call, turn) = oneshot::channel();
        if has_waited {
            self.waiting.push_front(call)
        } else {
            self.waiting.push_back(call)
        }
        turn
    }
}

/// Gives the next call its turn. Returns false if none waits.
fn wake_next() -> bool {
    let next = || QUEUE.with_borrow_mut(|queue| queue.as_mut()?.waiting.pop_front());
    std::iter::from_fn(next).any(|call| call.send(()).is_ok())
}

/// Wakes calls once in each turn of the dispatcher. It does not wait for them, so a call that nobody polls stops no other.
struct Serving;

impl Future for Serving {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        // The queue gets as much time as all other tasks together have taken.
        let allowed = QUEUE.with_borrow_mut(|queue| {
            let (queue, now) = (queue.as_mut()?, Instant::now());
            let others = now - std::mem::replace(&mut queue.served, now);
            queue.allowed = 1 + others.div_duration_f64(queue.slow_poll) as usize;
            Some(queue.allowed)
        });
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
        drop(QUEUE.try_with(RefCell::take));
    }
}

/// A call's place in the queue, while it has one.
#[derive(Default)]
pub(super) struct Turn(Option<oneshot::Receiver<()>>);

impl Turn {
    /// Runs `poll` when it is the call's turn.
    #[inline]
    pub(super) fn poll<R>(&mut self, cx: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> R) -> Poll<R> {
        let mut has_waited = false;
        loop {
            if let Some(turn) = &mut self.0 {
                let _ = ready!(Pin::new(turn).poll(cx));
                has_waited = true;
            }
            // Calls that were woken in earlier turns may have used up this one.
            let must_wait = |queue: &&mut Queue| !has_waited || queue.allowed == 0;
            self.0 =
                QUEUE.with_borrow_mut(|queue| queue.as_mut().filter(must_wait).map(|queue| queue.join(has_waited)));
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
    let is_new = QUEUE.with_borrow_mut(|queue| match queue {
        Some(queue) => {
            (queue.slow_poll, queue.served) = (time, queue.served + time);
            queue.allowed = queue.allowed.saturating_sub(1);
            false
        }
        None => {
            *queue = Some(Queue { waiting: VecDeque::new(), allowed: 0, slow_poll: time, served: Instant::now() });
            true
        }
    });
    if is_new {
        // Outside a dispatcher this drops the task, and with it the queue.
        let _ = ucrpc_transport::spawn_local(Serving);
    }
}
