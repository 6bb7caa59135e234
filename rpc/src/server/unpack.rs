//! Decompresses large requests on another thread. 64 kB can take 70 ms and become 64 MB, and a dispatcher that did this
//! itself would serve nobody else meanwhile. The first such request starts one thread for its dispatcher.
//!
//! Parsing the result often takes even longer, and happens on the dispatcher. So after each large message the next one
//! waits as long as the last one took. This leaves half of the time to all other calls.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::oneshot;
use ucrpc_transport::Dispatcher;

use super::shared::ServerInner;
use super::stats::count;
use crate::Status;
use crate::codec::{CompressType, DecompressError};

/// A message up to this length, before and after decompression, is decompressed by the dispatcher. That is quicker than
/// asking another thread.
pub(crate) const AT_ONCE: usize = 64 << 10;

type Job = Box<dyn FnOnce() + Send>;

thread_local! {
    /// Leads to the helper thread of this dispatcher, which ends with the dispatcher's thread.
    static HELPER: RefCell<Option<Sender<Job>>> = const { RefCell::new(None) };
    /// When this dispatcher may serve the next large message.
    static NEXT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Serves a large message, and measures how long the next one has to wait.
pub(crate) fn serve<R>(step: impl FnOnce() -> R) -> R {
    let begin = Instant::now();
    let result = step();
    let end = Instant::now();
    NEXT.set(Some(end + (end - begin)));
    result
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

/// Makes the status for the caller of an unreadable message.
type Explain = fn(&DecompressError) -> Status;

/// Decompresses a long message, and waits until it may be [served](serve). The future may move between tasks.
pub(super) async fn elsewhere(
    server: &Arc<ServerInner>,
    on: &Dispatcher,
    how: CompressType,
    message: Bytes,
    explain: Explain,
) -> Result<Bytes, Status> {
    let ((tell, hear), server) = (oneshot::channel(), server.clone());
    run_on_helper(Box::new(move || {
        // The connection may have ended since.
        if !tell.is_closed() {
            let _ = tell.send(unpack(server, how, message, explain));
        }
    }));
    let unpacked = hear.await.unwrap_or_else(|_| Err(Status::internal("the request could not be decompressed")));
    while let Some(at) = NEXT.get().filter(|at| *at > Instant::now()) {
        on.sleep_until(at).await;
    }
    // From now on, the bytes count with their call.
    unpacked.map(|(message, _reserved)| message)
}

/// Bytes that count towards the server's limit until this is dropped.
struct Reserved(Arc<ServerInner>, usize);

impl Drop for Reserved {
    fn drop(&mut self) {
        self.0.admission.give_bytes(self.1);
    }
}

fn unpack(
    server: Arc<ServerInner>,
    how: CompressType,
    message: Bytes,
    explain: Explain,
) -> Result<(Bytes, Reserved), Status> {
    let taken = server.admission.take_bytes(server.max_message);
    let mut reserved = Reserved(server.clone(), taken);
    let message = how.decompress(message, taken).map_err(|error| match error {
        DecompressError::TooLong { .. } if taken < server.max_message => {
            count(&server.counters.limited);
            server.admission.out_of_bytes()
        }
        error => explain(&error),
    })?;
    // Return what the message did not need.
    server.admission.give_bytes(taken - message.len());
    reserved.1 = message.len();
    Ok((message, reserved))
}

/// Gives a job to this dispatcher's helper thread, which it starts if there is none.
fn run_on_helper(job: Job) {
    let job = HELPER.with_borrow(|helper| match helper {
        Some(helper) => helper.send(job).err().map(|unsent| unsent.0),
        None => Some(job),
    });
    let Some(first) = job else { return };
    let (helper, jobs) = channel();
    HELPER.set(Some(helper));
    let body = move || std::iter::once(first).chain(jobs).for_each(|job| job());
    if let Err(error) = std::thread::Builder::new().name("ucrpc-unpack".to_owned()).spawn(body) {
        log!(error, %error, "cannot start a thread that decompresses requests");
    }
}
