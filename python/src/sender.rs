//! The sending end of a stream of serialized messages.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use pyo3::{
    prelude::*,
    types::{PyBytes, PyTuple},
};
use ucrpc::{
    Bytes, Streaming,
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
        export::{Copies, PIECE, copying, pieces},
    },
    op::Op,
    stream::{Receiver, unless_replied},
    unread::Unread,
};

/// How many messages a producer may be ahead of the stream's window. With only a few, its thread would take turns with the dispatcher's
/// all the time.
const AHEAD: usize = 256;

/// How many of the messages that are ahead may have more than `SHORT_ITEM` bytes.
const LONG_AHEAD: usize = 8;

/// `AHEAD` messages of this many bytes take 1 MiB.
const SHORT_ITEM: usize = 4 << 10;

/// The producer of a message with more bytes of arrays is not ahead at all.
const LARGE_ITEM: usize = 2 << 20;

struct Queue {
    items: StreamSender<Item>,
    /// A stream for each of the last long items, which ends when that item has left the queue.
    long_items: VecDeque<Streaming<()>>,
}

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Sender(Arc<Mutex<Option<Queue>>>);

impl Sender {
    /// Gives false if nobody reads the stream any more. Dropping the future after its first poll makes the stream fail.
    fn send_item(&self, mut item: Item, is_large: bool) -> impl Future<Output = bool> + use<> {
        let shared = self.0.clone();
        let mut queued = (item.len() > SHORT_ITEM || item.is_file()).then(|| item.watch());
        async move {
            let Some(mut queue) = lock(&shared).take() else { return false };
            if queued.is_some()
                && queue.long_items.len() == LONG_AHEAD
                && let Some(mut oldest) = queue.long_items.pop_front()
            {
                oldest.next().await;
            }
            let sent =
                if item.has_extra() { send_queued(&mut queue.items, item).await } else { queue.items.send(item).await };
            if sent.is_err() {
                return false;
            }
            queue.long_items.extend(queued.take_if(|_| !is_large));
            *lock(&shared) = Some(queue);

            if let Some(mut queued) = queued {
                queued.next().await;
            }
            true
        }
    }

    /// Sends `item` with the range of a file or with a buffer as its attachment. The buffer is not copied.
    fn send_attached(&self, mut item: Item, attachment: &Bound<'_, PyAny>) -> PyResult<Op> {
        let mut range = None;
        if let Ok(file) = attachment.cast::<OpenFile>() {
            range = Some(file.get().range());
        } else if let Some(bytes) = attachment.cast::<Buffer>().ok().and_then(|buffer| buffer.get().bytes()) {
            item.attachment = bytes.into();
        } else {
            item.attachment = pieces(std::slice::from_ref(attachment))?.into();
        }

        let sender = Self(self.0.clone());
        let sending = async move {
            if let Some(range) = range {
                item.attachment = range.read().await?.into();
            }
            let is_large = item.len() > LARGE_ITEM;
            Ok(sender.send_item(item, is_large).await)
        };
        Ok(Op::new(sending).light(true))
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
    /// Sends an `Encoded` of `_items.py`. The operation waits for room, and gives false if nobody reads the stream any more.
    /// Cancelling it makes the stream fail.
    fn send(&self, encoded: &Bound<'_, PyAny>) -> PyResult<Op> {
        let mut is_large = false;
        let item = if let Ok(bytes) = encoded.cast::<PyBytes>() {
            Item::new(Bytes::copy_from_slice(bytes.as_bytes()))
        } else if let Ok(pair) = encoded.cast::<PyTuple>() {
            return self.send_attached(copy_message(&pair.get_item(0)?)?, &pair.get_item(1)?);
        } else if let Ok(file) = encoded.cast::<OpenFile>() {
            is_large = true;
            Item::of_file(file.get().clone())
        } else {
            let item = copy_message(encoded)?;
            is_large = item.len() > LARGE_ITEM;
            item
        };

        let sending = self.send_item(item, is_large);
        Ok(Op::new(async { Ok(sending.await) }).light(true))
    }

    /// Like `send`, but gives `None` instead of an operation if the message has found room at once. An event loop must not use
    /// this, because it may skip the turn in which a producer lets other tasks run.
    fn send_at_once(&self, message: &[u8]) -> Option<Op> {
        let mut sending = Box::pin(self.send_item(Item::new(Bytes::copy_from_slice(message)), false));
        match sending.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(true) => None,
            Poll::Ready(false) => Some(Op::new(async { Ok(false) }).light(true)),
            Poll::Pending => Some(Op::new(async { Ok(sending.await) }).light(true)),
        }
    }

    /// Sends buffers as many messages, and copies each when there is room for it. This also gives false as soon as `replies` has
    /// something to read.
    fn send_pieces(
        &self,
        buffers: Vec<Bound<'_, PyAny>>,
        as_batches: bool,
        replies: Option<&Receiver>,
    ) -> PyResult<Op> {
        Ok(self.send_each(copies(&buffers, as_batches)?, replies))
    }

    /// Does the same for the pieces of `unread`, without a copy.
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

/// Copies `bytes`, or a list of buffers, into one message.
fn copy_message(message: &Bound<'_, PyAny>) -> PyResult<Item> {
    if let Ok(bytes) = message.cast::<PyBytes>() {
        return Ok(Item::new(Bytes::copy_from_slice(bytes.as_bytes())));
    }
    let mut copies = Copies::new(&message.extract::<Vec<_>>()?, PIECE)?;
    Ok(Item::new(copying(message.py(), copies.bytes_left(), || copies.by_ref().collect::<Vec<_>>())))
}

fn copies(buffers: &[Bound<'_, PyAny>], as_batches: bool) -> PyResult<Copies> {
    Copies::new(buffers, if as_batches { BATCH } else { PIECE })
}

/// Makes the copies of `Sender.send_pieces` at once, for `Sender.forward`.
#[pyfunction]
pub(crate) fn copy_pieces(buffer: &Bound<'_, PyAny>, as_batches: bool) -> PyResult<Unread> {
    let mut copies = copies(std::slice::from_ref(buffer), as_batches)?;
    Ok(Unread::of(buffer.py().detach(|| copies.by_ref().collect::<Vec<_>>())))
}

#[pyfunction]
pub(crate) fn pipe() -> (Sender, Receiver) {
    let (items, messages) = Streaming::channel(AHEAD);
    let queue = Queue { items, long_items: VecDeque::new() };
    (Sender(Arc::new(Mutex::new(Some(queue)))), Receiver::new(messages))
}
