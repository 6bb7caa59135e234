//! Decompresses large requests on another thread. 64 kB can take 70 ms and become 64 MB, and a dispatcher that did this
//! itself would serve nobody else meanwhile. The first such request starts one thread for its dispatcher.
//!
//! Parsing the result often takes even longer, and happens on the dispatcher. So after each large message the next one
//! waits as long as the last one took. This leaves half of the time to all other calls, if any could use it.
//!
//! A concurrent server does both on its workers instead.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use ucrpc_transport::Dispatcher;

use crate::call::{CallContext, bad_request};
use crate::codec::{CompressType, DecompressError};
use crate::load::with_load;
use crate::server::execution::local::LOCAL;
use crate::server::execution::workers::Stage;
use crate::server::metrics::stats::count;
use crate::server::shared::ServerInner;
use crate::{Code, Status};

/// A message up to this length, before and after decompression, is decompressed by the dispatcher. That is quicker than
/// asking another thread.
pub(crate) const AT_ONCE: usize = 64 << 10;

/// Serves a large message, and measures how long the next one has to wait.
pub(crate) fn serve<R>(step: impl FnOnce() -> R) -> R {
    let begin = Instant::now();
    let result = step();
    with_load(|load| load.note_unpacked(begin, Instant::now()));
    result
}

/// Decompresses a short message. `None` means that it would take too long here.
pub(in crate::server) fn at_once(
    how: CompressType,
    message: &Bytes,
    limit: usize,
) -> Option<Result<Bytes, DecompressError>> {
    if message.len() > AT_ONCE {
        return None;
    }
    match how.decompress(message.clone(), AT_ONCE.min(limit)) {
        Err(DecompressError::TooLong { .. }) if AT_ONCE < limit => None,
        result => Some(result),
    }
}

/// Makes the status for the caller of an unreadable message.
pub(in crate::server) type Explain = fn(&DecompressError) -> Status;

/// Other protocols than brpc's have a code of their own for a message that is too long.
pub(in crate::server) fn explain_to_others(error: &DecompressError) -> Status {
    match error {
        DecompressError::TooLong { .. } => Status::new(Code::EMSGSIZE, error.to_string()),
        _ => bad_request(error),
    }
}

/// The explanation for the protocol of this call.
pub(in crate::server) fn explanation(context: &CallContext) -> Explain {
    if context.has_heading() { explain_to_others } else { |error| bad_request(error) }
}

/// Permits for so many messages as fit into half of `max_running_bytes`, but for at least one, and for at most one on each core.
pub(in crate::server) fn permits(server: &ServerInner) -> Arc<Semaphore> {
    let fit = server.admission.max_bytes / 2 / (server.max_message as u64).max(1);
    Arc::new(Semaphore::new(fit.clamp(1, crate::place::cores() as u64) as usize))
}

/// Decompresses a long message on a worker of the server, which must have some. The permit limits the memory of such messages.
pub(in crate::server) async fn on_workers(
    server: &Arc<ServerInner>,
    how: CompressType,
    message: Bytes,
    explain: Explain,
) -> Result<(Bytes, OwnedSemaphorePermit), Status> {
    let (workers, permits) = server.handlers.workers().zip(server.unpacking.clone()).expect("the server has workers");
    let permit = permits.acquire_owned().await.expect("nobody closes the semaphore");
    let limit = server.admission.max_bytes.min(server.max_message as u64) as usize;
    let (result, permit) =
        workers.spawn(None, Stage::New, None, async move { (how.decompress(message, limit), permit) }).await;
    result.map(|message| (message, permit)).map_err(|error| failure(server, limit, &error, explain))
}

/// Why a message could not be decompressed within `limit`.
fn failure(server: &ServerInner, limit: usize, error: &DecompressError, explain: Explain) -> Status {
    if matches!(error, DecompressError::TooLong { .. }) && limit < server.max_message {
        count(&server.counters.limited);
        return server.admission.out_of_bytes();
    }
    explain(error)
}

/// Whether the later calls of a connection are served while one of its messages waits here.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::server) enum LaterCalls {
    Pass,
    Wait,
}

/// Decompresses a long message, and waits until it may be [served](serve). The future may move between tasks.
pub(in crate::server) async fn elsewhere(
    server: &Arc<ServerInner>,
    (on, later): (&Dispatcher, LaterCalls),
    how: CompressType,
    message: Bytes,
    explain: Explain,
) -> Result<Bytes, Status> {
    let ((tell, hear), server) = (oneshot::channel(), server.clone());
    let job = move || {
        // The connection may have ended since.
        if !tell.is_closed() {
            let _ = tell.send(unpack(server, how, message, explain));
        }
    };
    if let Err(refused) = LOCAL.with(|local| local.unpacker.spawn(job)) {
        log!(error, error = %refused.error, "cannot start a thread that decompresses requests");
    }

    let unpacked = hear.await.unwrap_or_else(|_| Err(Status::internal("the request could not be decompressed")));
    while let Some(at) = with_load(|load| load.unpacked_waits_until(Instant::now()))
        && (later == LaterCalls::Pass || on.stats().connections > 1)
    {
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
    let message = how.decompress(message, taken).map_err(|error| failure(&server, taken, &error, explain))?;
    // Return what the message did not need.
    server.admission.give_bytes(taken - message.len());
    reserved.1 = message.len();
    Ok((message, reserved))
}
