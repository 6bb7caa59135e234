//! Decompresses large requests on another thread. 64 kB can take 70 ms and become 64 MB, and a dispatcher that did this
//! itself would serve nobody else meanwhile. The first such request starts one thread for its dispatcher.
//!
//! Parsing the result often takes even longer, and happens on the dispatcher. So after each large message the next one
//! waits as long as the last one took. This leaves half of the time to all other calls.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::task::{Wake, Waker};
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::Notify;
use ucrpc_transport::Dispatcher;
use ucrpc_transport::lock::Mutex;

use super::shared::ServerInner;
use super::stats::count;
use crate::call::bad_request;
use crate::codec::{CompressType, DecompressError};
use crate::{Code, Status};

/// A message up to this length, before and after decompression, is decompressed by the dispatcher. That is quicker than
/// asking another thread.
pub(crate) const AT_ONCE: usize = 64 << 10;

thread_local! {
    /// Leads to the helper thread of this dispatcher, which ends with the dispatcher's thread.
    static HELPER: RefCell<Option<Sender<Job>>> = const { RefCell::new(None) };
    /// When this dispatcher may serve the next large message.
    static NEXT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// When the next large message may be served. `None` if that is now.
pub(super) fn next() -> Option<Instant> {
    NEXT.get().filter(|at| *at > Instant::now())
}

/// Serves a large message, and measures how long the next one has to wait.
pub(crate) fn serve<R>(step: impl FnOnce() -> R) -> R {
    let begin = Instant::now();
    let result = step();
    let end = Instant::now();
    NEXT.set(Some(end + (end - begin)));
    result
}

/// Decompresses a message of another protocol. The future may move between tasks.
pub(crate) async fn anywhere(
    server: &Arc<ServerInner>,
    dispatcher: &Dispatcher,
    how: CompressType,
    message: Bytes,
) -> Result<Bytes, Status> {
    struct Done(Notify);
    impl Wake for Done {
        fn wake(self: Arc<Self>) {
            self.0.notify_one();
        }
    }

    if let Some(result) = at_once(how, &message, server.max_message) {
        return result.map_err(|error| unreadable(&error));
    }
    let done = Arc::new(Done(Notify::new()));
    let unpacking = Unpacking::start_with(server, how, message, unreadable, &done.clone().into());
    done.0.notified().await;
    while let Some(at) = next() {
        dispatcher.sleep_until(at).await;
    }
    unpacking.poll().unwrap_or(Err(Code::EINTERNAL.into())).map(Unpacked::into_message)
}

/// Other protocols have a code of their own for a message that is too long.
fn unreadable(error: &DecompressError) -> Status {
    match error {
        DecompressError::TooLong { .. } => Status::new(Code::EMSGSIZE, error.to_string()),
        _ => bad_request(error),
    }
}

/// A decompressed message. Its bytes count towards the server's limit until it is dropped.
pub(super) struct Unpacked {
    message: Bytes,
    server: Arc<ServerInner>,
    taken: usize,
}

impl Unpacked {
    /// The message alone. From now on its bytes count with its call.
    pub(super) fn into_message(mut self) -> Bytes {
        std::mem::take(&mut self.message)
    }
}

impl Drop for Unpacked {
    fn drop(&mut self) {
        self.server.admission.give_bytes(self.taken);
    }
}

/// Decompresses a short message. `None` means that it would take too long here.
pub(super) fn at_once(how: CompressType, message: &Bytes, limit: usize) -> Option<Result<Bytes, DecompressError>> {
    if message.len() > AT_ONCE {
        return None;
    }
    match how.decompress(message.clone(), AT_ONCE.min(limit)) {
        Err(DecompressError::TooLong { .. }) if AT_ONCE < limit => None,
        result => Some(result),
    }
}

type Explain = fn(&DecompressError) -> Status;
type Answer = Arc<Mutex<Option<Result<Unpacked, Status>>>>;

/// A message that is being decompressed. Dropping this gives it up.
pub(super) struct Unpacking(Answer);

impl Unpacking {
    /// Starts decompressing, and wakes `waker` at the end.
    pub(super) fn start(server: &Arc<ServerInner>, how: CompressType, message: Bytes, waker: &Waker) -> Self {
        Self::start_with(server, how, message, |error| bad_request(error), waker)
    }

    fn start_with(
        server: &Arc<ServerInner>,
        how: CompressType,
        message: Bytes,
        explain: Explain,
        waker: &Waker,
    ) -> Self {
        let answer = Answer::default();
        let job =
            Job { server: server.clone(), how, message, explain, waker: waker.clone(), answer: Some(answer.clone()) };
        HELPER.with_borrow_mut(|helper| {
            let sent = match helper {
                Some(helper) => helper.send(job).map_err(|unsent| unsent.0),
                None => Err(job),
            };
            if let Err(job) = sent {
                *helper = start_helper(job);
            }
        });
        Self(answer)
    }

    pub(super) fn poll(&self) -> Option<Result<Unpacked, Status>> {
        self.0.lock().take()
    }
}

/// Starts the helper thread with its first job.
fn start_helper(first: Job) -> Option<Sender<Job>> {
    let (sender, receiver) = channel::<Job>();
    let body = move || {
        first.run();
        receiver.into_iter().for_each(Job::run);
    };
    match std::thread::Builder::new().name("ucrpc-unpack".to_owned()).spawn(body) {
        Ok(_) => Some(sender),
        Err(error) => {
            log!(error, %error, "cannot start a thread that decompresses requests");
            None
        }
    }
}

struct Job {
    server: Arc<ServerInner>,
    how: CompressType,
    message: Bytes,
    explain: Explain,
    waker: Waker,
    /// `None` after the answer was given.
    answer: Option<Answer>,
}

impl Job {
    fn run(mut self) {
        // The connection may have ended since.
        if self.answer.as_ref().is_some_and(|answer| Arc::strong_count(answer) > 1) {
            let result = self.unpack();
            self.finish(result);
        }
    }

    fn unpack(&mut self) -> Result<Unpacked, Status> {
        let (server, most) = (self.server.clone(), self.server.max_message);
        let taken = server.admission.take_bytes(most);
        let mut unpacked = Unpacked { message: Bytes::new(), server, taken };
        unpacked.message = match self.how.decompress(std::mem::take(&mut self.message), taken) {
            Ok(message) => message,
            Err(DecompressError::TooLong { .. }) if taken < most => {
                count(&self.server.counters.limited);
                return Err(self.server.admission.out_of_bytes());
            }
            Err(error) => return Err((self.explain)(&error)),
        };
        // Return what the message did not need.
        self.server.admission.give_bytes(taken - unpacked.message.len());
        unpacked.taken = unpacked.message.len();
        Ok(unpacked)
    }

    fn finish(&mut self, result: Result<Unpacked, Status>) {
        if let Some(answer) = self.answer.take() {
            *answer.lock() = Some(result);
            self.waker.wake_by_ref();
        }
    }
}

impl Drop for Job {
    /// Answers even if the thread panicked, so that the connection does not wait forever.
    fn drop(&mut self) {
        self.finish(Err(Status::new(Code::EINTERNAL, "the request could not be decompressed")));
    }
}
