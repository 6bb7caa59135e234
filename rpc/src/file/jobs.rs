//! The threads that read and write files, so that no dispatcher and no runtime waits for a disk.
//!
//! Each device has threads of its own, so a disk that hangs delays only its own files.

use std::fs::File;
use std::hash::{BuildHasher, Hash};
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use rustc_hash::FxBuildHasher;
use tokio::sync::oneshot;
use ucrpc_transport::__private::os::{self, DiskKind};
use ucrpc_transport::__private::{BlockingPool, Mutex, PerProcess};

use crate::Status;

/// Each thread has one read or write in progress, and an SSD needs about this many to reach its full rate.
const THREADS: usize = 16;

/// When a process has used this many devices, the next one ends the threads of those that are idle.
const DEVICES: usize = 32;

/// The number of locks over which the names of a device are spread.
const NAME_LOCKS: usize = 64;

static KNOWN: PerProcess<Mutex<Vec<Arc<Device>>>> = PerProcess::new(Mutex::default);

static RUNNER: OnceLock<fn(FileJob)> = OnceLock::new();

/// A read or write that is ready to run.
pub type FileJob = Box<dyn FnOnce() + Send>;

/// For a simulation: hands all jobs of this process to `runner`, which decides when each one runs.
pub fn run_file_jobs_with(runner: fn(FileJob)) {
    RUNNER.get_or_init(|| runner);
}

pub(super) fn is_simulated() -> bool {
    RUNNER.get().is_some()
}

struct Device {
    disk: Disk,
    kind: OnceLock<DiskKind>,
    threads: BlockingPool,
    /// For how long callers have waited in vain since the last job ended.
    stall: Mutex<Duration>,
    names: [Mutex<()>; NAME_LOCKS],
}

/// The number of the device that stores a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Disk(u64);

impl Disk {
    pub(super) fn of(file: &File) -> Self {
        Self(os::device_of(file))
    }

    /// The disk that would probably have to answer if `path` were opened.
    pub(super) fn near(path: &Path) -> Self {
        Self(os::device_near(path))
    }

    /// Stands for this disk with threads of their own, so that a short read does not wait behind downloads that are slow or hang.
    pub(super) fn for_short_reads(self) -> Self {
        // No device's number has this bit.
        Self(self.0 | 1 << 63)
    }

    fn device(self) -> Arc<Device> {
        let mut known = KNOWN.get().lock();
        if let Some(device) = known.iter().find(|device| device.disk == self) {
            return device.clone();
        }
        if known.len() >= DEVICES {
            known.retain(|device| Arc::strong_count(device) > 1);
        }
        let threads = BlockingPool::lasting("ucrpc-file", THREADS);
        let names = [const { Mutex::new(()) }; NAME_LOCKS];
        let (kind, stall) = Default::default();
        known.push_mut(Arc::new(Device { disk: self, kind, threads, stall, names })).clone()
    }

    /// What [`Self::learn`] has found. A simulation must see every job, and must not depend on the page cache.
    pub(super) fn kind(self) -> DiskKind {
        self.device().kind.get().copied().filter(|_| !is_simulated()).unwrap_or(DiskKind::Other)
    }

    /// Finds the kind of this disk from one of its files. This may block.
    pub(super) fn learn(self, file: &File) {
        let device = self.device();
        // A block device has the number of its disk, and lies in another file system.
        if device.kind.get().is_none() && file.metadata().is_ok_and(|it| it.is_file()) {
            _ = device.kind.set(os::disk_kind(file));
        }
    }

    /// The sum of the times of [`Self::note_stall`] since the last job of this disk ended.
    pub(super) fn stall(self) -> Duration {
        *self.device().stall.lock()
    }

    pub(super) fn note_stall(self, waited: Duration) {
        *self.device().stall.lock() += waited;
    }

    /// Runs `work` while no other thread of the process does so for this `name`.
    pub(super) fn with_name<T>(self, name: impl Hash, work: impl FnOnce() -> T) -> T {
        let device = self.device();
        let _turn = device.names[FxBuildHasher.hash_one(name) as usize % NAME_LOCKS].lock();
        work()
    }

    /// Queues work for which nobody waits.
    pub(super) fn spawn(self, work: impl FnOnce() + Send + 'static) {
        let device = self.device();
        let busy = device.clone();
        let job = move || {
            work();
            *busy.stall.lock() = Duration::ZERO;
        };
        if let Err(refused) = device.threads.spawn(job) {
            log!(error, error = %refused.error, "cannot start a thread for files");
        }
    }
}

/// The result of work that has been queued. Dropping it cancels the work, unless that has begun.
pub(crate) struct Job<T>(State<T>);

enum State<T> {
    Done(Option<Result<T, Status>>),
    Queued(oneshot::Receiver<Result<T, Status>>, Arc<Mutex<Option<FileJob>>>),
}

impl<T: Send + 'static> Job<T> {
    /// A job that has needed no thread.
    pub(super) fn done(result: Result<T, Status>) -> Self {
        Self(State::Done(Some(result)))
    }

    /// `work` gets a function that says whether its result is still wanted.
    pub(super) fn run(disk: Disk, work: impl FnOnce(&dyn Fn() -> bool) -> Result<T, Status> + Send + 'static) -> Self {
        let (done, result) = oneshot::channel();
        let work: FileJob = Box::new(move || {
            let result = work(&|| !done.is_closed());
            _ = done.send(result);
        });
        let waiting = Arc::new(Mutex::new(Some(work)));
        // If the queue refuses the job, the guard drops the work, which ends the wait for its result.
        let taken = std::mem::DropGuard::new(waiting.clone(), |waiting| drop(take(&waiting)));
        let job = move || take(&taken).into_iter().for_each(|work| work());
        match RUNNER.get() {
            Some(runner) => runner(Box::new(job)),
            None => disk.spawn(job),
        }
        Self(State::Queued(result, waiting))
    }
}

fn take(waiting: &Mutex<Option<FileJob>>) -> Option<FileJob> {
    waiting.lock().take()
}

impl<T> Drop for Job<T> {
    /// The queue of a disk that hangs must not keep the files and blocks of cancelled jobs.
    fn drop(&mut self) {
        if let State::Queued(_, waiting) = &self.0 {
            drop(take(waiting));
        }
    }
}

/// Nothing points into the result.
impl<T> Unpin for Job<T> {}

impl<T> Future for Job<T> {
    type Output = Result<T, Status>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = match &mut self.0 {
            State::Done(result) => Poll::Ready(result.take()),
            State::Queued(result, _) => Pin::new(result).poll(cx).map(Result::ok),
        };
        result.map(|result| result.unwrap_or_else(|| Err(Status::internal("no thread could read or write the file"))))
    }
}
