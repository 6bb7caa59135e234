//! The reading end of a stream of serialized messages.

use std::{
    future::poll_fn,
    process,
    sync::{Arc, Mutex, Weak},
    task::{Context, Poll, Wake, Waker, ready},
};

use pyo3::{
    exceptions::{PyBaseException, PyRuntimeError},
    prelude::*,
    types::PyBytes,
};
use ucrpc::{
    Bytes, Code, Status, Streaming,
    raw::{
        __private::files::{CallCheck, call_of},
        __private::{batches_of_call, expand, poll_attached},
        wire::Segments,
    },
    transport::__private::PerProcess,
};

use crate::{
    batches::Batches,
    cancel_scope::{Watch, cancelled},
    errors::to_exception,
    file::OpenTarget,
    item::Item,
    lock::lock,
    memory::cursor::Batch,
    op::{Cancellation, Op},
    unread::Unread,
};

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
    /// `close` has dropped messages that were not read.
    is_cut: bool,
    /// `write_to` has taken the messages.
    is_written: bool,
}

impl Reading {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (Some(messages), None) = (&mut self.messages, &self.next) else { return Poll::Ready(()) };
        let mut attachment = Segments::new();
        let Poll::Ready(mut next) = poll_attached(messages, cx, &mut attachment) else {
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };

        match &mut next {
            Some(Ok(item)) => item.attachment = attachment,
            Some(Err(_)) => {}
            None => self.messages = None,
        }
        self.next = next;
        self.reader = None;
        Poll::Ready(())
    }

    /// Takes the next message. Unlike for `pop`, a stream that was closed early is an error.
    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Item, Status>>> {
        ready!(self.poll_ready(cx));
        let cut = || self.is_cut.then(|| Err(Status::cancelled("the stream was closed before its end")));
        Poll::Ready(self.next.take().or_else(cut))
    }
}

/// Drops the messages, which cancels their call, and lets each further read raise `status`.
fn fail(reading: &Mutex<Reading>, status: Status) {
    let failed = Reading { next: Some(Err(status)), ..Reading::default() };
    let Reading { messages, reader, .. } = std::mem::replace(&mut *lock(reading), failed);
    drop(messages);
    reader.into_iter().for_each(Waker::wake);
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
    /// Set if these are a handler's requests.
    call: Option<CallCheck>,
    _watch: Option<Watch>,
}

impl Receiver {
    pub(crate) fn new(messages: Streaming<Item>) -> Self {
        let call = call_of(&messages);
        let reading = Reading { messages: Some(messages), ..Reading::default() };
        Self { reading: Arc::new(Mutex::new(reading)), process: *PROCESS.get(), call, _watch: None }
    }

    /// The replies to a call, which fail when the scope of `watch` is cancelled.
    pub(crate) fn watched(messages: Streaming<Item>, mut watch: Watch) -> Self {
        let receiver = Self::new(messages);
        watch.register(&Arc::new(Canceller(Arc::downgrade(&receiver.reading))).into());
        Self { _watch: Some(watch), ..receiver }
    }

    /// Takes the messages, so that ucrpc sends them.
    pub(crate) fn take(&self) -> PyResult<Streaming<Item>> {
        let items =
            lock(&self.reading).messages.take().ok_or_else(|| PyRuntimeError::new_err("the stream is closed"))?;
        Ok(expand(items, Item::split))
    }

    /// Ready when `pop` has a message, an error or the end.
    pub(crate) fn poll(&self, waker: &Waker) -> Poll<()> {
        lock(&self.reading).poll_ready(&mut Context::from_waker(waker))
    }

    /// Returns true if an earlier poll has found something for `pop`.
    pub(crate) fn is_ready(&self, py: Python<'_>) -> PyResult<bool> {
        self.check_process(py)?;
        Ok(lock(&self.reading).next.is_some())
    }

    fn check_process(&self, py: Python<'_>) -> PyResult<()> {
        if self.is_inherited() {
            let status = Status::new(Code::ECLOSE, "the stream belongs to the parent process: open another one");
            return Err(to_exception(py, &status));
        }
        Ok(())
    }

    fn is_inherited(&self) -> bool {
        self.process != *PROCESS.get()
    }
}

#[pymethods]
impl Receiver {
    /// Waits for a message, an error or the end.
    fn ready(&self, py: Python<'_>) -> PyResult<Op> {
        self.check_process(py)?;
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
            Some(Ok(message)) => Ok(Some(Unread::of_item(message))),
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

    /// Fails the stream because its reader has not taken the attachment of a message, and returns that exception.
    fn refuse_attachment(&self, py: Python<'_>) -> Py<PyBaseException> {
        let text = "a message of the stream has an attachment: read the stream with with_attachments() or write_to()";
        let status = Status::failed_precondition(text);
        fail(&self.reading, status.clone());
        to_exception(py, &status).into_value(py)
    }

    /// Writes the attachments of all remaining messages to a file, and gives the number of their bytes. After a failure or a
    /// cancellation, nobody knows which of them are in the file, so the stream fails.
    fn write_to(&self, py: Python<'_>, file: &OpenTarget) -> PyResult<Op> {
        self.check_process(py)?;
        let mut file = file.take()?;
        let mut state = lock(&self.reading);
        // A stream that has failed raises its own error again.
        if std::mem::replace(&mut state.is_written, true) && state.next.is_none() {
            drop(state);
            return Err(PyRuntimeError::new_err("the stream has been written to a file already"));
        }
        drop(state);

        let cancellation = Cancellation::default();
        let reading = self.reading.clone();
        let signal = cancellation.clone();
        let call = self.call.clone();
        let afterwards = file.afterwards.take();

        let work = async move {
            let source = reading.clone();
            let next = move |cx: &mut Context<'_>| {
                lock(&source).poll_item(cx).map_ok(|mut item| {
                    let attachment = std::mem::take(&mut item.attachment);
                    (item, attachment)
                })
            };
            file.write(signal, call, next).await.inspect_err(|status| fail(&reading, status.clone()))
        };
        Ok(Op::new(work).cancelled_by(cancellation).followed_by(afterwards))
    }

    /// Fills a batch on the host with the `unread` bytes and then with those of the next messages, and leaves the rest in `unread`. Gives
    /// false if the stream ends before.
    fn fill(&self, py: Python<'_>, unread: &Unread, batch: &Batch) -> PyResult<Op> {
        let mut targets = batch.on_host()?.targets(py)?;
        let reading = self.reading.clone();
        let unread = unread.0.clone();

        Ok(Op::new(async move {
            for index in 0..targets.count() {
                let (_, target) = targets.get_mut(index);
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
        let Reading { messages, next, reader, is_cut, is_written } = std::mem::take(&mut *reading);
        reading.is_written = is_written;
        reading.is_cut = is_cut || messages.is_some();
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
