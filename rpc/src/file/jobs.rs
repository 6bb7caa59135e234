//! The threads that read and write files, so that no dispatcher and no runtime waits for a disk.

use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll};

use tokio::sync::oneshot;
use ucrpc_transport::__private::{BlockingPool, PerProcess};

use crate::Status;

/// Each thread has one read or write in progress, and an SSD needs about this many to reach its full rate.
const THREADS: usize = 16;

static POOL: PerProcess<BlockingPool> = PerProcess::new(|| BlockingPool::lasting("ucrpc-file", THREADS));

static RUNNER: OnceLock<fn(FileJob)> = OnceLock::new();

/// A read or write that is ready to run.
pub type FileJob = Box<dyn FnOnce() + Send>;

/// For a simulation: hands all jobs of this process to `runner`, which decides when each one runs.
pub fn run_file_jobs_with(runner: fn(FileJob)) {
    RUNNER.get_or_init(|| runner);
}

/// Runs other blocking work with files on these threads.
///
/// # Errors
///
/// Those of `work`.
pub async fn on_file_thread(work: impl FnOnce() -> Result<(), Status> + Send + 'static) -> Result<(), Status> {
    Job::run(move |_| work()).await
}

/// The result of work that has been queued. Dropping it cancels the work, unless that has begun.
pub(crate) struct Job<T>(oneshot::Receiver<Result<T, Status>>);

impl<T: Send + 'static> Job<T> {
    /// `work` gets a function that says whether its result is still wanted.
    pub(crate) fn run(work: impl FnOnce(&dyn Fn() -> bool) -> Result<T, Status> + Send + 'static) -> Self {
        let (done, result) = oneshot::channel();
        let job = move || {
            if !done.is_closed() {
                let result = work(&|| !done.is_closed());
                _ = done.send(result);
            }
        };
        if let Some(runner) = RUNNER.get() {
            runner(Box::new(job));
        } else if let Err(refused) = POOL.get().spawn(job) {
            log!(error, error = %refused.error, "cannot start a thread for files");
        }
        Self(result)
    }
}

impl<T> Future for Job<T> {
    type Output = Result<T, Status>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let lost = |_| Err(Status::internal("no thread could read or write the file"));
        Pin::new(&mut self.0).poll(cx).map(|result| result.unwrap_or_else(lost))
    }
}
