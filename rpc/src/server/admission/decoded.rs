//! Counts what a request takes when it is decoded against `max_running_bytes`, before it is decoded.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot;
use ucrpc_transport::Dispatcher;

use crate::call::CallContext;
use crate::call::decode::layout::RequestLayout;
use crate::call::decode::{Hold, StreamLimit, memory_of_pieces};
use crate::codec::CompressType;
use crate::server::ending::shut_down;
use crate::server::execution::workers::Stage;
use crate::server::method_id::MethodRef;
use crate::server::metrics::stats::count;
use crate::server::shared::ServerInner;
use crate::shard::LocalArc;
use crate::wire::Segments;
use crate::{Code, Place, Status};

/// How long the oldest message of all streams that lacks room keeps later ones waiting.
const PRECEDENCE: Duration = Duration::from_secs(2);

/// A request that cannot take more than this may count without a scan. A message of a stream counts only if decoding adds more than
/// this, because the stream's window holds far more.
const SMALL: u64 = 64 << 10;

/// A server with workers scans this many records of a request in place, which takes some tens of microseconds.
const STEPS_IN_PLACE: usize = 4096;

/// Returns the bytes that a call needs for its message, which is compressed `how`. `None` means that a worker must find that out,
/// so the call must be [postponed](crate::server::dispatch::Admitted::postpone).
///
/// # Errors
///
/// If the message can never fit.
#[inline(always)]
pub(in crate::server) fn weigh(
    (called, layout): (MethodRef, Option<&'static RequestLayout>),
    server: &LocalArc<ServerInner>,
    context: &mut CallContext,
    message: &Bytes,
    how: CompressType,
) -> Result<Option<usize>, Status> {
    match layout {
        None => Ok(Some(message.len())),
        Some(layout) => weigh_with(called, layout, server.shared(), context, message, how),
    }
}

#[inline(never)]
fn weigh_with(
    called: MethodRef,
    layout: &'static RequestLayout,
    server: &Arc<ServerInner>,
    context: &mut CallContext,
    message: &Bytes,
    how: CompressType,
) -> Result<Option<usize>, Status> {
    if called.declared().is_some_and(|method| method.client_streaming) {
        let server = server.clone();
        let opening = (message.len() + context.held_len()) as u64;
        let dispatcher = Dispatcher::current();
        let hold = move || -> Box<dyn Hold> {
            let (server, dispatcher) = (server.clone(), dispatcher.clone());
            Box::new(Held { server, layout, opening, dispatcher, room: None, waiting: None })
        };
        context.extensions_mut().insert(StreamLimit(Box::new(hold)));
    }
    if how != CompressType::None {
        return Ok(None);
    }
    in_place(server, layout, message).map(|memory| charge(server, message, memory)).transpose()
}

/// Returns the bytes that a queued call needs for its message, after decompression.
pub(in crate::server) async fn weigh_queued(
    server: &ServerInner,
    layout: Option<&'static RequestLayout>,
    message: &Bytes,
) -> Result<usize, Status> {
    let Some(layout) = layout else { return Ok(message.len()) };
    let memory = match in_place(server, layout, message) {
        Some(memory) => memory,
        None => {
            let workers = server.handlers.workers().expect("a server without workers scans in place");
            let message = message.clone();
            let limit = server.admission.max_bytes;
            workers.spawn(None, Stage::New, None, async move { layout.memory(&message[..], limit) }).await
        }
    };
    charge(server, message, memory)
}

/// The memory of a decoded message, or `None` if finding that out would hold up a dispatcher that has workers.
fn in_place(server: &ServerInner, layout: &RequestLayout, message: &[u8]) -> Option<u64> {
    let max_bytes = server.admission.max_bytes;
    let max_calls = server.admission.max_calls as u64;
    // A short message counts with its worst case and needs no scan, if `max_concurrency` such calls would fit.
    let at_most = layout.at_most(message.len());
    if at_most <= SMALL && at_most.saturating_mul(max_calls) <= max_bytes {
        return Some(at_most);
    }
    let steps = if server.handlers.workers().is_some() { STEPS_IN_PLACE } else { usize::MAX };
    layout.memory_within(message, max_bytes, steps)
}

/// A call keeps either its serialized message or the decoded one, so the larger of the two counts.
fn charge(server: &ServerInner, message: &[u8], memory: u64) -> Result<usize, Status> {
    if memory > server.admission.max_bytes {
        return Err(server.refused(never_fits(message.len(), server.admission.max_bytes)));
    }
    Ok(message.len().max(memory as usize))
}

#[cold]
fn never_fits(len: usize, max_bytes: u64) -> Status {
    let text = format!(
        "a message of {len} bytes would take more than the server's max_running_bytes of {max_bytes} when it is decoded: \
         send fewer records in one message, or raise that limit"
    );
    Status::new(Code::ELIMIT, text)
}

/// What decoding has added to the latest message of a stream.
struct Held {
    server: Arc<ServerInner>,
    layout: &'static RequestLayout,
    /// What the call itself holds until its end.
    opening: u64,
    /// The dispatcher that has read the call.
    dispatcher: Option<Dispatcher>,
    room: Option<Room>,
    waiting: Option<oneshot::Receiver<Room>>,
}

/// The bytes that are reserved for a decoded message.
struct Room {
    server: Arc<ServerInner>,
    bytes: usize,
}

impl Drop for Room {
    fn drop(&mut self) {
        self.server.admission.give_bytes(self.bytes);
    }
}

impl Held {
    /// Lets a task wait for room. A handler may stop polling its stream, and would then hold up the messages of all others.
    #[cold]
    fn wait(&mut self, bytes: usize) -> Result<(), Status> {
        let dispatcher = self.dispatcher.clone().map_or_else(Place::background, Ok)?;
        let (mut sender, receiver) = oneshot::channel();
        let server = self.server.clone();
        self.waiting = Some(receiver);
        dispatcher.clone().spawn_task(move || async move {
            let precedence = async { _ = dispatcher.sleep_until(Instant::now() + PRECEDENCE).await };
            let mut reserving = pin!(server.admission.wait_for_bytes(bytes, precedence));
            let reserved = poll_fn(|cx| match sender.poll_closed(cx) {
                Poll::Ready(()) => Poll::Ready(None),
                Poll::Pending => reserving.as_mut().poll(cx).map(Some),
            });
            if reserved.await.is_some() {
                _ = sender.send(Room { server: server.clone(), bytes });
            }
        });
        Ok(())
    }

    #[inline(never)]
    fn poll_room(&mut self, message: &Segments, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        if self.waiting.is_none() {
            let max_bytes = self.server.admission.max_bytes;
            let memory = memory_of_pieces(self.layout, message, max_bytes);
            let added = memory.saturating_sub(message.len() as u64);
            if memory.max(added.saturating_add(self.opening)) > max_bytes {
                count(&self.server.counters.limited);
                return Poll::Ready(Err(never_fits(message.len(), max_bytes)));
            }
            let bytes = added as usize;
            if added > SMALL && self.server.admission.try_bytes(bytes) {
                self.room = Some(Room { server: self.server.clone(), bytes });
            } else if added > SMALL {
                self.wait(bytes)?;
            }
        }
        if let Some(waiting) = &mut self.waiting {
            let room = ready!(Pin::new(waiting).poll(cx));
            self.waiting = None;
            self.room = Some(room.map_err(|_| shut_down())?);
        }
        Poll::Ready(Ok(()))
    }
}

impl Hold for Held {
    fn poll_take(&mut self, message: &Segments, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        if self.layout.at_most(message.len()) <= SMALL { Poll::Ready(Ok(())) } else { self.poll_room(message, cx) }
    }

    fn release(&mut self) {
        self.room = None;
    }
}
