//! Tracks the sending of a frame, or the fetching of a body. The result is reported exactly once.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use atomic_waker::AtomicWaker;

use crate::{Error, ErrorKind, Result, lock::Mutex};

pub(crate) struct Outcome<T> {
    pub(crate) result: Mutex<Option<Result<T>>>,
    pub(crate) waker: AtomicWaker,
    /// The text of the error if nobody gives a result.
    lost: &'static str,
}

/// The dispatcher's side of an [`Outcome`]. It completes exactly once, at the latest when it is dropped.
pub(crate) struct Completion<T = ()>(Option<Arc<Outcome<T>>>);

impl<T> Completion<T> {
    pub(crate) fn new(lost: &'static str) -> (Self, Arc<Outcome<T>>) {
        let outcome = Arc::new(Outcome { result: Mutex::new(None), waker: AtomicWaker::new(), lost });
        (Self(Some(outcome.clone())), outcome)
    }

    pub(crate) fn complete(mut self, result: Result<T>) {
        self.set(|_| result);
    }

    /// Completes with an error. Later calls do nothing.
    pub(crate) fn fail(&mut self, error: Error) {
        self.set(|_| Err(error));
    }

    fn set(&mut self, result: impl FnOnce(&'static str) -> Result<T>) {
        if let Some(outcome) = self.0.take() {
            *outcome.result.lock() = Some(result(outcome.lost));
            outcome.waker.wake();
        }
    }
}

impl<T> fmt::Debug for Completion<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Completion")
    }
}

impl<T> Drop for Completion<T> {
    fn drop(&mut self) {
        self.set(|lost| Err(Error::new(ErrorKind::Closed, lost)));
    }
}

/// Makes both halves of a tracked send.
pub(crate) fn completion() -> (Completion, Sent) {
    let (done, outcome) = Completion::new("the connection ended before the frame was sent");
    (done, Sent(outcome))
}

/// The future that [`Sender::send_tracked`](crate::Sender::send_tracked) returns. The frame is sent even if the future
/// is dropped.
#[must_use = "futures do nothing unless awaited"]
pub struct Sent(Arc<Outcome<()>>);

impl fmt::Debug for Sent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sent").field(&*self.0.result.lock()).finish()
    }
}

impl Future for Sent {
    type Output = Result<()>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.waker.register(cx.waker());
        self.0.result.lock().clone().map_or(Poll::Pending, Poll::Ready)
    }
}
