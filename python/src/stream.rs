//! The two ends of a stream of serialized messages.

use std::{
    future::poll_fn,
    pin::pin,
    process,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use pyo3::{exceptions::PyRuntimeError, prelude::*, types::PyBytes};
use ucrpc::{Bytes, Code, Status, Streaming, raw::streaming::StreamSender};

use crate::{
    errors::{Failure, to_exception, to_status},
    item::Item,
    lock::lock,
    memory::export::{Copies, Writable, copying},
    op::Op,
    unread::Unread,
};

/// How many messages a producer may be ahead of the stream's window. They may be large, so they are few.
const AHEAD: usize = 8;

/// The producer of a message with more bytes of arrays is not ahead at all.
const LARGE_ITEM: usize = 2 << 20;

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

/// It has one reader at a time, which awaits `ready` and then calls `pop`. asyncio can still cancel a task whose operation has
/// ended, so an operation that returned the message would lose it.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Receiver {
    reading: Arc<Mutex<Reading>>,
    process: u32,
}

impl Receiver {
    pub(crate) fn new(messages: Streaming<Item>) -> Self {
        let reading = Reading { messages: Some(messages), ..Reading::default() };
        Self { reading: Arc::new(Mutex::new(reading)), process: process::id() }
    }

    /// Takes the messages, so that ucrpc sends them.
    pub(crate) fn take(&self) -> PyResult<Streaming<Item>> {
        lock(&self.reading).messages.take().ok_or_else(|| PyRuntimeError::new_err("the stream is closed"))
    }

    fn is_inherited(&self) -> bool {
        self.process != process::id()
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

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Sender(Arc<Mutex<Option<StreamSender<Item>>>>);

impl Sender {
    /// Gives false if nobody reads the stream any more. Dropping the future after its first poll makes the stream fail.
    fn send_all<I: Iterator<Item = Item>>(&self, items: I) -> impl Future<Output = bool> + use<I> {
        let shared = self.0.clone();
        async move {
            let Some(mut sender) = lock(&shared).take() else { return false };
            for item in items {
                if sender.send(item).await.is_err() {
                    return false;
                }
            }
            *lock(&shared) = Some(sender);
            true
        }
    }
}

#[pymethods]
impl Sender {
    /// Copies `bytes`, or a list of buffers, into one message. The operation waits for room, and gives false if nobody reads the
    /// stream any more. Cancelling it makes the stream fail.
    fn send(&self, message: &Bound<'_, PyAny>) -> PyResult<Op> {
        let mut item = Item::default();
        let mut queued = None;
        if let Ok(bytes) = message.cast::<PyBytes>() {
            item.pieces = Bytes::copy_from_slice(bytes.as_bytes()).into();
        } else {
            let mut copies = Copies::new(&message.extract::<Vec<_>>()?)?;
            let len = copies.bytes_left();
            item.pieces = copying(message.py(), len, || copies.by_ref().collect());
            queued = (len > LARGE_ITEM).then(|| item.watch());
        }

        let sending = self.send_all(std::iter::once(item));
        let sent = async move {
            let is_read = sending.await;
            if let Some(mut queued) = queued {
                queued.next().await;
            }
            Ok(is_read)
        };
        Ok(Op::new(sent).light(true))
    }

    /// Sends buffers as many messages, and copies each when there is room for it. This also gives false as soon as `replies` has
    /// something to read. Only its reader notices the deadline while the server is paused.
    fn send_pieces(&self, buffers: Vec<Bound<'_, PyAny>>, replies: Option<&Receiver>) -> PyResult<Op> {
        let mut sending = Box::pin(self.send_all(Copies::new(&buffers)?.map(Item::new)));
        let replies = replies.map(|replies| replies.reading.clone());

        Ok(Op::new(poll_fn(move |cx| {
            if replies.as_ref().is_some_and(|replies| lock(replies).poll_ready(cx).is_ready()) {
                return Poll::Ready(Ok(false));
            }
            sending.as_mut().poll(cx).map(Ok)
        })))
    }

    fn finish(&self) {
        lock(&self.0).take().into_iter().for_each(StreamSender::finish);
    }

    fn fail(&self, failure: Failure) {
        let status = to_status(failure);
        if let Some(sender) = lock(&self.0).take() {
            sender.fail(status);
        }
    }
}

#[pyfunction]
pub(crate) fn pipe() -> (Sender, Receiver) {
    let (sender, messages) = Streaming::channel(AHEAD);
    (Sender(Arc::new(Mutex::new(Some(sender)))), Receiver::new(messages))
}
