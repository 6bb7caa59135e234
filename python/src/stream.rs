//! The two ends of a stream of serialized messages.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::pin,
    process,
    sync::{Arc, Mutex, Weak},
    task::{Context, Poll, Wake, Waker},
};

use pyo3::{exceptions::PyRuntimeError, prelude::*, types::PyBytes};
use ucrpc::{
    Bytes, Code, Status, Streaming,
    raw::{__private::batches_of_call, streaming::StreamSender},
    transport::__private::PerProcess,
};

use crate::{
    batches::{BATCH, Batches},
    cancel_scope::{Watch, cancelled},
    errors::{Failure, to_exception, to_status},
    item::Item,
    lock::lock,
    memory::export::{Copies, PIECE, Writable, copying},
    op::{Cancellation, Op},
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

/// `gather` returns after so many messages, because short ones may keep much larger buffers alive.
const MAX_GATHERED: usize = 64;

/// The id of this process. Reading it here spares each message a system call.
static PROCESS: PerProcess<u32> = PerProcess::new(process::id);

/// Becomes `bytes` in Python.
pub(crate) struct Message(pub(crate) Bytes);

impl<'py> IntoPyObject<'py> for Message {
    type Target = PyBytes;
    type Output = Bound<'py, PyBytes>;
    type Error = std::convert::Infallible;

    fn into_pyobject(self, py: Python<'py>) -> Result<Self::Output, Self::Error> {
        Ok(PyBytes::new(py, &self.0))
    }
}

#[derive(Default)]
struct Reading {
    /// `None` after the end, and after `close`.
    messages: Option<Streaming<Item>>,
    /// What has left `messages`, and waits for `pop`.
    next: Option<Result<Item, Status>>,
    reader: Option<Waker>,
}

impl Reading {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (Some(messages), None) = (&mut self.messages, &self.next) else { return Poll::Ready(()) };
        let Poll::Ready(next) = pin!(messages.next()).poll(cx) else {
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };

        if next.is_none() {
            self.messages = None;
        }
        self.next = next;
        self.reader = None;
        Poll::Ready(())
    }
}

/// Waking it cancels a stream that has not ended, even if nobody is reading that.
struct Canceller(Weak<Mutex<Reading>>);

impl Wake for Canceller {
    fn wake(self: Arc<Self>) {
        let Some(reading) = self.0.upgrade() else { return };
        let mut reading = lock(&reading);
        let Some(messages) = reading.messages.take() else { return };
        if !matches!(reading.next, Some(Err(_))) {
            reading.next = Some(Err(cancelled()));
        }
        let reader = reading.reader.take();
        drop(reading);

        drop(messages);
        reader.into_iter().for_each(Waker::wake);
    }
}

/// It has one reader at a time, which awaits `ready` and then calls `pop`. asyncio can still cancel a task whose operation has
/// ended, so an operation that returned the message would lose it.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Receiver {
    reading: Arc<Mutex<Reading>>,
    process: u32,
    _watch: Option<Watch>,
}

impl Receiver {
    pub(crate) fn new(messages: Streaming<Item>) -> Self {
        let reading = Reading { messages: Some(messages), ..Reading::default() };
        Self { reading: Arc::new(Mutex::new(reading)), process: *PROCESS.get(), _watch: None }
    }

    /// The replies to a call, which fail when the scope of `watch` is cancelled.
    pub(crate) fn watched(messages: Streaming<Item>, mut watch: Watch) -> Self {
        let receiver = Self::new(messages);
        watch.register(&Arc::new(Canceller(Arc::downgrade(&receiver.reading))).into());
        Self { _watch: Some(watch), ..receiver }
    }

    /// Takes the messages, so that ucrpc sends them.
    pub(crate) fn take(&self) -> PyResult<Streaming<Item>> {
        lock(&self.reading).messages.take().ok_or_else(|| PyRuntimeError::new_err("the stream is closed"))
    }

    fn is_inherited(&self) -> bool {
        self.process != *PROCESS.get()
    }
}

#[pymethods]
impl Receiver {
    /// Waits for a message, an error or the end.
    fn ready(&self, py: Python<'_>) -> PyResult<Op> {
        if self.is_inherited() {
            let status = Status::new(Code::ECLOSE, "the stream belongs to the parent process: open another one");
            return Err(to_exception(py, &status));
        }

        let reading = self.reading.clone();
        let ready = poll_fn(move |cx| lock(&reading).poll_ready(cx).map(|()| Ok(None::<bool>)));
        Ok(Op::new(ready).light(true))
    }

    /// Like `ready`, but a cancellation waits for it. The sender must be at work on the caller's memory, and end soon.
    fn outlast(&self, py: Python<'_>) -> PyResult<Op> {
        Ok(self.ready(py)?.cancelled_by(Cancellation::default()))
    }

    /// `None` unless these are the replies to a call over UCX.
    fn batches(&self) -> Option<Batches> {
        batches_of_call(lock(&self.reading).messages.as_ref()?).map(Batches::new)
    }

    /// Takes the message that `ready` has waited for, or gives `None` at the end. An error stays for the next read.
    fn pop(&self, py: Python<'_>) -> PyResult<Option<Unread>> {
        let mut reading = lock(&self.reading);
        match reading.next.take() {
            Some(Ok(message)) => Ok(Some(Unread::of(message.pieces))),
            Some(Err(status)) => {
                reading.next = Some(Err(status.clone()));
                // Making the exception runs Python code.
                drop(reading);
                Err(to_exception(py, &status))
            }
            None if reading.messages.is_none() => Ok(None),
            None => Err(PyRuntimeError::new_err("another reader has taken the message")),
        }
    }

    /// Fills `targets` with the `unread` bytes and then with those of the next messages, and leaves the rest in `unread`. Gives
    /// false if the stream ends before.
    fn fill(&self, unread: &Unread, targets: Vec<Bound<'_, PyAny>>) -> PyResult<Op> {
        let mut targets = targets.iter().map(Writable::new).collect::<PyResult<Vec<_>>>()?;
        let reading = self.reading.clone();
        let unread = unread.0.clone();

        Ok(Op::new(async move {
            for target in targets.iter_mut().map(Writable::as_mut) {
                let mut done = lock(&unread).read(target);
                while done < target.len() {
                    poll_fn(|cx| lock(&reading).poll_ready(cx)).await;
                    let Some(item) = lock(&reading).next.take().transpose()? else { return Ok(false) };

                    let mut unread = lock(&unread);
                    unread.extend(item.pieces);
                    done += unread.read(&mut target[done..]);
                }
            }
            Ok(true)
        }))
    }

    /// Like `fill` for up to `most` bytes, but gives them in the buffers where they have arrived, or `None`.
    fn gather(&self, unread: &Unread, most: usize) -> Op {
        let reading = self.reading.clone();
        let unread = unread.0.clone();

        Op::new(async move {
            let mut len = lock(&unread).len();
            let mut messages = 0;
            while len < most && (len == 0 || messages < MAX_GATHERED) {
                poll_fn(|cx| lock(&reading).poll_ready(cx)).await;
                let Some(item) = lock(&reading).next.take().transpose()? else { return Ok(None) };

                len += item.pieces.len();
                messages += 1;
                lock(&unread).extend(item.pieces);
            }
            Ok(Some(Unread::of(lock(&unread).split_to(most))))
        })
    }

    /// Drops the stream, which cancels its call. A reader that waits gets the end.
    fn close(&self) {
        if self.is_inherited() {
            return;
        }

        let mut reading = lock(&self.reading);
        let Reading { messages, next, reader } = std::mem::take(&mut *reading);
        reading.next = next.filter(Result::is_err);
        drop(reading);

        drop(messages);
        reader.into_iter().for_each(Waker::wake);
    }
}

/// An operation that gives the default as soon as `replies` has something to read. Only their reader notices the deadline while
/// the server is paused.
pub(crate) fn unless_replied<T>(
    replies: Option<&Receiver>,
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Op
where
    T: for<'py> IntoPyObject<'py> + Default + Send + 'static,
{
    let replies = replies.map(|replies| replies.reading.clone());
    let mut work = Box::pin(work);
    Op::new(poll_fn(move |cx| {
        if replies.as_ref().is_some_and(|replies| lock(replies).poll_ready(cx).is_ready()) {
            return Poll::Ready(Ok(T::default()));
        }
        work.as_mut().poll(cx)
    }))
}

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
        let mut queued = (item.pieces.len() > SHORT_ITEM).then(|| item.watch());
        async move {
            let Some(mut queue) = lock(&shared).take() else { return false };
            if queued.is_some()
                && queue.long_items.len() == LONG_AHEAD
                && let Some(mut oldest) = queue.long_items.pop_front()
            {
                oldest.next().await;
            }
            if queue.items.send(item).await.is_err() {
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
    /// Copies `bytes`, or a list of buffers, into one message. The operation waits for room, and gives false if nobody reads the
    /// stream any more. Cancelling it makes the stream fail.
    fn send(&self, message: &Bound<'_, PyAny>) -> PyResult<Op> {
        let mut item = Item::default();
        let mut is_large = false;
        if let Ok(bytes) = message.cast::<PyBytes>() {
            item.pieces = Bytes::copy_from_slice(bytes.as_bytes()).into();
        } else {
            let mut copies = Copies::new(&message.extract::<Vec<_>>()?, PIECE)?;
            let len = copies.bytes_left();
            item.pieces = copying(message.py(), len, || copies.by_ref().collect());
            is_large = len > LARGE_ITEM;
        }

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
