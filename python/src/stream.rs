//! The two ends of a stream of serialized messages.

use std::{
    future::poll_fn,
    pin::pin,
    process,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use pyo3::{exceptions::PyRuntimeError, prelude::*, types::PyBytes};
use ucrpc::{
    Bytes, Code, Status, Streaming,
    raw::{call::RawMessage, streaming::StreamSender},
};

use crate::{
    errors::{Failure, to_exception, to_status},
    lock::lock,
    op::Op,
};

/// How many messages a producer may be ahead of the stream's window. They may be large, so they are few.
const AHEAD: usize = 8;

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
    messages: Option<Streaming<RawMessage>>,
    /// What has left `messages`, and waits for `pop`.
    next: Option<Result<RawMessage, Status>>,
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
    pub(crate) fn new(messages: Streaming<RawMessage>) -> Self {
        let reading = Reading { messages: Some(messages), ..Reading::default() };
        Self { reading: Arc::new(Mutex::new(reading)), process: process::id() }
    }

    /// Takes the messages, so that ucrpc sends them.
    pub(crate) fn take(&self) -> PyResult<Streaming<RawMessage>> {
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
    fn pop(&self, py: Python<'_>) -> PyResult<Option<Message>> {
        let mut reading = lock(&self.reading);
        match reading.next.take() {
            Some(Ok(message)) => Ok(Some(Message(message.0))),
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
pub(crate) struct Sender(Arc<Mutex<Option<StreamSender<RawMessage>>>>);

#[pymethods]
impl Sender {
    /// Waits for room, and gives false if nobody reads the stream any more. Cancelling this makes the stream fail.
    fn send(&self, message: &[u8]) -> Op {
        let shared = self.0.clone();
        let message = RawMessage(Bytes::copy_from_slice(message));
        let sent = async move {
            let Some(mut sender) = lock(&shared).take() else { return Ok(false) };
            let is_read = sender.send(message).await.is_ok();
            *lock(&shared) = Some(sender);
            Ok(is_read)
        };
        Op::new(sent).light(true)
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
