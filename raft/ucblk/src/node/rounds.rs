//! Lets the requests that arrive together share one run of some work, which must begin after each of them has arrived.

use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use ucrpc::Status;

type Round = Shared<BoxFuture<'static, Result<(), Status>>>;

/// Has the round that has not begun yet, if there is one.
#[derive(Default)]
pub(super) struct Rounds(Arc<Mutex<Option<Round>>>);

impl Rounds {
    /// Returns the result of a round that begins after this call. If none is about to begin, `work` makes one.
    ///
    /// A round is a task, so it begins when the thread has read the requests that have arrived, and outlives those that are cancelled.
    pub(super) fn join<F>(&self, work: impl FnOnce() -> F) -> Round
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let spawn = || {
            let (next, work) = (self.0.clone(), work());
            let task = tokio::spawn(async move {
                *next.lock().unwrap() = None;
                work.await
            });
            task.map(|ended| ended.unwrap_or_else(|error| Err(Status::unavailable(error.to_string())))).boxed().shared()
        };
        self.0.lock().unwrap().get_or_insert_with(spawn).clone()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_request_shares_a_round_only_until_that_has_begun() {
        let rounds = Rounds::default();
        let (begin, has_begun) = oneshot::channel();
        let (end, may_end) = oneshot::channel();
        let cancelled = rounds.join(|| async {
            begin.send(()).unwrap();
            may_end.await.unwrap()
        });
        let early = rounds.join(|| async { unreachable!("a round is about to begin") });
        drop(cancelled);
        has_begun.await.unwrap();

        let late = rounds.join(|| async { Err(Status::unavailable("deposed")) });
        end.send(Ok(())).unwrap();
        assert!(early.await.is_ok());
        assert_eq!(late.await.unwrap_err().message(), "deposed");
    }
}
