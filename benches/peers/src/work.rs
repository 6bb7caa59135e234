//! What the services for real traffic have in common: their messages, their handler, and what a client can do.

use std::{sync::LazyLock, time::Duration};

use bytes::Bytes;
use rustix::time::{ClockId, clock_gettime};

pub(crate) mod proto {
    ucrpc::include_proto!("ucrpc.traffic");
}
pub(crate) use proto::{Done, Job};

/// The most data in a request or a response. It is half of ucrpc's default limit for a message.
pub(crate) const LARGEST: u32 = 32 << 20;

/// The longest message that tonic and tarpc are told to accept.
pub(crate) const MESSAGE_LIMIT: usize = 2 * LARGEST as usize;

/// The methods of the service.
#[derive(Clone, Copy)]
pub(crate) enum Method {
    Run,
    RunApart,
}

/// A client of the service. Clones share a connection.
pub(crate) trait Client: Clone + Send + 'static {
    /// Makes a call. An error is the library's text.
    fn call(&mut self, method: Method, job: Job) -> impl Future<Output = Result<Done, String>> + Send;

    /// The same for a slow or large call, which a client may send another way.
    fn call_heavy(&mut self, method: Method, job: Job) -> impl Future<Output = Result<Done, String>> + Send {
        self.call(method, job)
    }
}

/// Returns this many bytes without a copy. The first call of a process takes milliseconds, and belongs to the warm-up.
pub(crate) fn data(length: u32) -> Bytes {
    static DATA: LazyLock<Bytes> = LazyLock::new(|| vec![7; LARGEST as usize].into());
    DATA.slice(..length as usize)
}

/// The handler of both methods. It never awaits, so it keeps its thread for as long as the job says.
pub(crate) fn handle(job: &Job) -> Done {
    if job.block_us > 0 {
        std::thread::sleep(Duration::from_micros(job.block_us.into()));
    }
    if job.compute_us > 0 {
        // By the wall clock, handlers that share a core would each do less.
        let until = thread_cpu_time() + Duration::from_micros(job.compute_us.into());
        while thread_cpu_time() < until {}
    }
    Done { data: data(job.response_bytes) }
}

/// The CPU time that this thread has used so far.
pub(crate) fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("the time is not negative")
}
