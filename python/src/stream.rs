//! The two ends of a stream of serialized messages.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex},
    task::{Poll, Waker},
};

use pyo3::{exceptions::PyRuntimeError, prelude::*, types::PyBytes};
use ucrpc::{
    Bytes, Streaming,
    raw::{call::RawMessage, streaming::StreamSender},
};

use crate::{
    errors::{Failure, to_status},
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
    /// `None` after `close`.
    messages: Option<Streaming<RawMessage>>,
    reader: Option<Waker>,
}

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Receiver(Arc<Mutex<Reading>>);

impl Receiver {
    pub(crate) fn new(messages: Streaming<RawMessage>) -> Self {
        Self(Arc::new(Mutex::new(Reading { messages: Some(messages), reader: None })))
    }

    /// Takes the messages, so that ucrpc sends them.
    pub(crate) fn take(&self) -> PyResult<Streaming<RawMessage>> {
        lock(&self.0).messages.take().ok_or_else(|| PyRuntimeError::new_err("the stream is closed"))
    }
}

#[pymethods]
impl Receiver {
    /// Gives the next message, or `None` at the end. Cancelling this loses no message.
    fn next(&self) -> Op {
        let reading = self.0.clone();
        let next = poll_fn(move |cx| {
            let mut reading = lock(&reading);
            let Some(messages) = &mut reading.messages else { return Poll::Ready(Ok(None)) };
            let polled = pin!(messages.next()).poll(cx);
            reading.reader = polled.is_pending().then(|| cx.waker().clone());
            polled.map(|next| next.map(|message| Ok(Message(message?.0))).transpose())
        });
        Op::new(next).light(true)
    }

    /// Drops the stream, which cancels its call. A reader that waits gets the end.
    fn close(&self) {
        let Reading { messages, reader } = std::mem::take(&mut *lock(&self.0));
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
