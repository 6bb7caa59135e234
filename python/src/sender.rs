//! The sending end of a stream of serialized messages.

use std::{
    cell::Cell,
    collections::VecDeque,
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use pyo3::{
    prelude::*,
    types::{PyBytes, PyTuple},
};
use ucrpc::{
    Bytes, SendLoan, Status, Streaming,
    raw::{__private::send_queued, streaming::StreamSender},
};

use crate::{
    batches::BATCH,
    errors::{Failure, to_status},
    file::OpenFile,
    item::Item,
    lock::lock,
    memory::{
        buffer::Buffer,
        cursor::Batch,
        export::{PIECE, copying, pieces},
        runs::{Copies, Runs},
    },
    op::Op,
    stream::{Receiver, unless_replied},
    unread::Unread,
};

/// How many messages a producer may be ahead of the stream's window. With only a few, its thread would take turns with the dispatcher's
/// all the time.
const AHEAD: usize = 256;

/// The messages that are ahead form groups of at least this many bytes. Waiting for single messages would wake the producer too often.
const GROUP: usize = 512 << 10;

/// How many groups a producer may be ahead. More would push large messages out of the processor's cache before they leave.
const GROUPS_AHEAD: usize = 4;

/// The producer of a message with more bytes of arrays is not ahead at all.
const LARGE_ITEM: usize = 2 << 20;

/// A message of up to this many bytes costs so little to copy that it may be copied again if it finds no room.
const SHORT: usize = 1 << 10;

/// How long a producer that always finds room may keep an event loop from its other tasks, and from sending the messages. An
/// iteration of the loop takes about a hundredth of this.
const TIME_SLICE: Duration = Duration::from_millis(2);

thread_local! {
    /// The address of the sender that this thread has used last, and the start of its time slice.
    static LAST_SENDER: Cell<Option<(usize, Instant)>> = const { Cell::new(None) };
}

struct Queue {
    items: StreamSender<Item>,
    /// A stream for each of the last groups, which ends when that group has left the queue.
    groups: VecDeque<Streaming<()>>,
    /// The bytes that were sent after the last complete group.
    ungrouped: usize,
}

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Sender(Arc<Mutex<Option<Queue>>>);

impl Sender {
    /// Gives false if nobody reads the stream any more. Dropping the future after its first poll makes the stream fail.
    fn send_item(&self, mut item: Item, is_large: bool) -> impl Future<Output = bool> + use<> {
        let shared = self.0.clone();
        async move {
            let Some(mut queue) = lock(&shared).take() else { return false };
            let mut queued = None;
            queue.ungrouped += item.len();
            if is_large || queue.ungrouped >= GROUP {
                (queued, queue.ungrouped) = (Some(item.watch()), 0);
                if queue.groups.len() == GROUPS_AHEAD
                    && let Some(mut oldest) = queue.groups.pop_front()
                {
                    oldest.next().await;
                }
            }

            let sent =
                if item.has_extra() { send_queued(&mut queue.items, item).await } else { queue.items.send(item).await };
            if sent.is_err() {
                return false;
            }
            queue.groups.extend(queued.take_if(|_| !is_large));
            *lock(&shared) = Some(queue);

            if let Some(mut queued) = queued {
                queued.next().await;
            }
            true
        }
    }

    /// Takes an `Encoded` of `_codec/_stream_items.py`, and returns the future that sends it. It copies a message, but
    /// not an attachment.
    fn send_encoded(&self, encoded: &Bound<'_, PyAny>) -> PyResult<impl Future<Output = Result<bool, Status>> + use<>> {
        let (mut item, attached_file) = to_item(encoded)?;
        let is_only_bytes = encoded.is_instance_of::<PyBytes>();
        let sender = Self(self.0.clone());
        Ok(async move {
            if let Some(file) = attached_file {
                item.attachment = Box::pin(file.range().read()).await?.into();
            }
            let is_large = item.is_file() || (!is_only_bytes && item.len() > LARGE_ITEM);
            Ok(sender.send_item(item, is_large).await)
        })
    }

    /// Sends short `bytes`, such as a token, without a future on the heap. Returns false and changes nothing for any other message, and
    /// for one that completes a group or finds no room.
    fn try_send_short(&self, encoded: &Bound<'_, PyAny>) -> bool {
        let Some(bytes) = encoded.cast::<PyBytes>().ok().map(|it| it.as_bytes()) else { return false };
        let mut queue = lock(&self.0);
        let Some(queue) = queue.as_mut().filter(|it| bytes.len() <= SHORT && it.ungrouped + bytes.len() < GROUP) else {
            return false;
        };
        let item = Item::new(Bytes::copy_from_slice(bytes));
        let polled = pin!(queue.items.send(item)).poll(&mut Context::from_waker(Waker::noop()));
        let is_sent = matches!(polled, Poll::Ready(Ok(())));
        queue.ungrouped += if is_sent { bytes.len() } else { 0 };
        is_sent
    }

    /// Returns true once in each [`TIME_SLICE`] in which no other producer has sent from this thread. A task has one sender, so a
    /// message of another one shows that it has been suspended.
    fn has_used_its_slice(&self) -> bool {
        let (own, now) = (Arc::as_ptr(&self.0).addr(), Instant::now());
        let since = LAST_SENDER.get().filter(|(last, _)| *last == own).map(|(_, since)| since);
        let is_used = since.is_some_and(|since| now - since >= TIME_SLICE);
        LAST_SENDER.set(Some((own, since.filter(|_| !is_used).unwrap_or(now))));
        is_used
    }

    /// Makes each piece when there is room for it, and sends it as a message.
    fn send_each(&self, pieces: impl Iterator<Item = Bytes> + Send + 'static, replies: Option<&Receiver>) -> Op {
        let sender = Self(self.0.clone());
        unless_replied(replies, async move {
            for piece in pieces {
                let is_large = piece.len() > LARGE_ITEM;
                if !sender.send_item(Item::new(piece), is_large).await {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }
}

#[pymethods]
impl Sender {
    /// Sends an `Encoded` of `_codec/_stream_items.py`. The operation waits for room, and gives false if nobody reads
    /// the stream any more.
    /// Cancelling it makes the stream fail.
    fn send(&self, encoded: &Bound<'_, PyAny>) -> PyResult<Op> {
        Ok(Op::new(self.send_encoded(encoded)?).light(true))
    }

    /// Like `send`, but gives `None` instead of an operation if the message has found room at once. A producer that has had its
    /// thread to itself for [`TIME_SLICE`] gets an operation all the same, which lets the other tasks of an event loop run.
    fn send_at_once(&self, encoded: &Bound<'_, PyAny>) -> PyResult<Option<Op>> {
        let after_sending = || self.has_used_its_slice().then(|| Op::new(yield_once()).light(true));
        if self.try_send_short(encoded) {
            return Ok(after_sending());
        }
        let mut sending = Box::pin(self.send_encoded(encoded)?);
        Ok(match sending.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(true)) => after_sending(),
            Poll::Ready(other) => Some(Op::new(async { other }).light(true)),
            Poll::Pending => Some(Op::new(sending).light(true)),
        })
    }

    /// Sends a batch on the host as many messages, which the transport reads in place. When the operation ends in any way, it copies
    /// those that have not left. This also gives false as soon as `replies` has something to read.
    ///
    /// It is not for UCX, which may go on reading a region's memory after that.
    fn lend_pieces(&self, py: Python<'_>, batch: &Batch, replies: Option<&Receiver>) -> PyResult<Op> {
        let pieces = batch.on_host()?.sources(py)?.into_pieces(PIECE);
        let loans: Vec<_> = pieces.into_iter().map(SendLoan::new).collect();
        let sender = Self(self.0.clone());
        Ok(unless_replied(replies, async move {
            for (number, loan) in (1..).zip(&loans) {
                // Waiting until the last one has left the queue leaves little to copy.
                if !sender.send_item(Item::lent(loan), number == loans.len()).await {
                    return Ok(false);
                }
            }
            Ok(true)
        }))
    }

    /// Like `lend_pieces`, but copies each message when there is room for it.
    fn send_pieces(&self, py: Python<'_>, batch: &Batch, as_batches: bool, replies: Option<&Receiver>) -> PyResult<Op> {
        Ok(self.send_each(copies(batch.on_host()?.sources(py)?, as_batches), replies))
    }

    /// Sends each piece of `unread` as a message, without a copy.
    fn forward(&self, unread: &Unread, replies: Option<&Receiver>) -> Op {
        self.send_each(lock(&unread.0).split_to(usize::MAX).into_iter(), replies)
    }

    fn finish(&self) {
        lock(&self.0).take().into_iter().for_each(|queue| queue.items.finish());
    }

    fn fail(&self, failure: Failure) {
        let status = to_status(failure);
        if let Some(queue) = lock(&self.0).take() {
            queue.items.fail(status);
        }
    }
}

/// Gives true, as a sent message does, after it has been pending once.
fn yield_once() -> impl Future<Output = Result<bool, Status>> {
    let mut has_yielded = false;
    poll_fn(move |cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(Ok(true));
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

/// The bytes of an `Encoded` that is a message in one buffer.
fn whole_message(encoded: &Bound<'_, PyAny>) -> Option<Bytes> {
    match encoded.cast::<PyBytes>() {
        Ok(bytes) => Some(Bytes::copy_from_slice(bytes.as_bytes())),
        Err(_) => encoded.cast::<Buffer>().ok()?.get().bytes(),
    }
}

/// Returns the item for an `Encoded`, and the file that must still be read as its attachment.
fn to_item(encoded: &Bound<'_, PyAny>) -> PyResult<(Item, Option<Box<OpenFile>>)> {
    if let Some(message) = whole_message(encoded) {
        return Ok((Item::new(message), None));
    }
    if let Ok(file) = encoded.cast::<OpenFile>() {
        return Ok((Item::of_file(file.get().clone()), None));
    }
    let Ok(pair) = encoded.cast::<PyTuple>() else {
        let mut copies = Copies::new(Runs::of(&encoded.extract::<Vec<_>>()?)?, PIECE);
        let copied = copying(encoded.py(), copies.bytes_left(), || copies.by_ref().collect::<Vec<_>>());
        return Ok((Item::new(copied), None));
    };

    let ((mut item, _), attachment) = (to_item(&pair.get_item(0)?)?, pair.get_item(1)?);
    if let Ok(file) = attachment.cast::<OpenFile>() {
        return Ok((item, Some(Box::new(file.get().clone()))));
    }
    item.attachment = match attachment.cast::<Buffer>().ok().and_then(|buffer| buffer.get().bytes()) {
        Some(bytes) => bytes.into(),
        None => pieces(&[attachment])?.into(),
    };
    Ok((item, None))
}

fn copies(sources: Runs, as_batches: bool) -> Copies {
    Copies::new(sources, if as_batches { BATCH } else { PIECE })
}

/// Makes the copies of `Sender.send_pieces` at once, for `Sender.forward`.
#[pyfunction]
pub(crate) fn copy_pieces(buffer: &Bound<'_, PyAny>, as_batches: bool) -> PyResult<Unread> {
    let mut copies = copies(Runs::of(std::slice::from_ref(buffer))?, as_batches);
    Ok(Unread::of(buffer.py().detach(|| copies.by_ref().collect::<Vec<_>>())))
}

#[pyfunction]
pub(crate) fn pipe() -> (Sender, Receiver) {
    let (items, messages) = Streaming::channel(AHEAD);
    let queue = Queue { items, groups: VecDeque::new(), ungrouped: 0 };
    (Sender(Arc::new(Mutex::new(Some(queue)))), Receiver::new(messages))
}
