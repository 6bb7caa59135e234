//! The messages of a streaming method, between its handler and another protocol than brpc's.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_core::Stream;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use ucrpc_transport::__private::Mutex;

use super::Streaming;
use super::message_batch::MessageBatch;
use crate::Status;
use crate::call::ResponseParts;
use crate::wire::{MessageBuf, StreamKind};

/// What a handler that returns a stream sends before its call ends.
#[derive(Debug)]
pub enum Streamed {
    /// The handler has returned. This comes once, before the messages.
    Begin(ResponseParts),
    /// Messages that were ready together, not compressed.
    Messages(Vec<MessageBuf>),
}

/// A [`Streamed`] as the handler's end sends it, with its messages still in their batch.
#[derive(Debug)]
pub enum Outgoing {
    /// The handler has returned. This comes once, before the messages.
    Begin(ResponseParts),
    /// Messages that were ready together, not compressed.
    Batch(MessageBatch),
}

/// The protocol's end: see [`NewCall::stream`](crate::server::NewCall::stream). The handler is at most one batch
/// ahead of it.
#[derive(Debug)]
pub struct Outflow {
    sent: mpsc::Receiver<Outgoing>,
    call: Call,
}

#[derive(Debug)]
enum Call {
    Running(oneshot::Receiver<()>),
    Failed,
    /// The handler's end says when nothing more comes.
    Over,
}

impl Outflow {
    /// What the handler has sent next. `None` if nothing more comes. Only the call's result says whether it succeeded.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Streamed> {
        Some(match self.next_outgoing().await? {
            Outgoing::Begin(parts) => Streamed::Begin(parts),
            Outgoing::Batch(batch) => Streamed::Messages(batch.into_messages()),
        })
    }

    pub(crate) async fn next_outgoing(&mut self) -> Option<Outgoing> {
        poll_fn(|cx| {
            if let Call::Running(failure) = &mut self.call {
                match Pin::new(failure).poll(cx) {
                    Poll::Ready(Ok(())) => self.call = Call::Failed,
                    Poll::Ready(Err(_)) => self.call = Call::Over,
                    Poll::Pending => {}
                }
            }

            if matches!(self.call, Call::Failed) {
                self.sent.close();
                return Poll::Ready(self.sent.try_recv().ok());
            }
            self.sent.poll_recv(cx)
        })
        .await
    }
}

/// Tells an [`Outflow`] that the call has failed. Its handler may still block on a pool, and keep the other end open.
pub(crate) struct Failure(oneshot::Sender<()>);

impl Failure {
    pub(crate) fn signal(self) {
        _ = self.0.send(());
    }
}

/// The handler's end.
#[derive(Debug)]
pub(crate) struct Piped {
    /// The lock keeps the context `Sync`.
    requests: Mutex<Option<Streaming<Bytes>>>,
    out: mpsc::Sender<Outgoing>,
    pub(crate) kind: StreamKind,
}

impl Piped {
    pub(crate) fn new(requests: Option<Streaming<Bytes>>, kind: StreamKind) -> (Self, Outflow, Failure) {
        let (out, sent) = mpsc::channel(1);
        let (signal, failure) = oneshot::channel();
        let outflow = Outflow { sent, call: Call::Running(failure) };
        (Self { requests: Mutex::new(requests), out, kind }, outflow, Failure(signal))
    }

    pub(super) fn take_requests(&mut self) -> Option<Streaming<Bytes>> {
        self.requests.lock().take()
    }

    pub(super) async fn send<T: Message>(self, parts: ResponseParts, messages: Streaming<T>) -> Result<(), Status> {
        let mut batches = batches(messages);
        let room = async || self.out.reserve().await.map_err(|_| Status::cancelled("the caller gave up"));
        room().await?.send(Outgoing::Begin(parts));
        loop {
            let room = room().await?;
            let Some(batch) = poll_fn(&mut batches).await else { return Ok(()) };
            room.send(Outgoing::Batch(batch?));
        }
    }
}

/// A batch ends with the message that reaches either of these.
const MESSAGES: usize = 256;
const BYTES: usize = 32 << 10;

/// Serializes the messages that are ready, so that they can share a write. No message waits for another.
pub(crate) fn batches<T: Message>(
    mut messages: Streaming<T>,
) -> impl FnMut(&mut Context<'_>) -> Poll<Option<Result<MessageBatch, Status>>> {
    // An error comes after the batch before it.
    let mut failed = None;
    // A batch usually has the length of the one before it.
    let mut expected = 0;
    move |cx| {
        let (mut batch, mut count) = (MessageBatch::default(), 0);
        while count < MESSAGES && batch.size() < BYTES {
            match messages.poll_plain("which only brpc's protocol carries: use a `bytes` field", cx) {
                Poll::Ready(Some(Ok(message))) => {
                    if count == 0 {
                        batch.reserve(expected);
                    }
                    batch.encode(&message);
                    count += 1;
                }
                Poll::Ready(Some(Err(status))) => failed = Some(status),
                idle if count == 0 => return idle.map(|_| failed.take().map(Err)),
                _ => break,
            }
        }
        expected = batch.joined_len();
        Poll::Ready(Some(Ok(batch)))
    }
}

impl Streaming<Vec<MessageBuf>> {
    /// Yields the messages of each batch in buffers of their own, unless the reader asks for [the batches](Self::into_batches).
    pub(crate) fn from_batches(batches: Streaming<MessageBatch>) -> Self {
        let source = Arc::new(Mutex::new(batches));
        let own = source.clone();
        let mut all =
            Self::poll_fn(move |cx| Pin::new(&mut *own.lock()).poll_next(cx).map_ok(MessageBatch::into_messages));
        all.source = Some(source);
        all
    }

    /// Yields the same messages as batches. That copies nothing if this stream was made [from batches](Self::from_batches).
    pub(crate) fn into_batches(mut self) -> Streaming<MessageBatch> {
        match self.source.take() {
            Some(source) => std::mem::replace(&mut *source.lock(), Streaming::iter([])),
            None => Streaming::poll_fn(move |cx| Pin::new(&mut self).poll_next(cx).map_ok(MessageBatch::from_iter)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::call::RawMessage;

    fn read_all<T>(mut stream: Streaming<T>) -> Vec<Result<T, Status>> {
        let mut all = Vec::new();
        loop {
            match Pin::new(&mut stream).poll_next(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Some(item)) => all.push(item),
                Poll::Ready(None) => return all,
                Poll::Pending => {}
            }
        }
    }

    #[test]
    fn a_batch_is_limited_and_comes_before_the_error_that_ends_it() {
        let counts = |len: usize, count| {
            let messages = (0..count).map(move |_| Ok(RawMessage(vec![7; len].into())));
            let messages = Streaming::iter(messages.chain([Err(Status::internal("the end"))]));
            let all = read_all(Streaming::poll_fn(batches(messages))).into_iter();
            all.map(|batch| batch.ok().map(|batch| batch.into_messages().len())).collect::<Vec<_>>()
        };
        assert_eq!(counts(0, MESSAGES + 1), [Some(MESSAGES), Some(1), None]);
        assert_eq!(counts(BYTES / 4, 5), [Some(4), Some(1), None]);
    }

    #[test]
    fn requests_are_the_same_as_messages_and_as_batches() {
        let sent = || (1..).zip([5, 0, BYTES, 300, BYTES / 2, 1]).map(|(byte, len)| Bytes::from(vec![byte; len]));
        let encoded = || Streaming::poll_fn(batches(Streaming::iter(sent().map(|bytes| Ok(RawMessage(bytes))))));
        let requests = || Streaming::from_batches(encoded());
        assert!(read_all(requests()).into_iter().flat_map(Result::unwrap).map(MessageBuf::freeze).eq(sent()));

        // A channel of the application may wrap the requests in a stream of its own.
        for batches in [requests().into_batches(), Streaming::new(requests()).into_batches()] {
            let messages = read_all(batches).into_iter().flat_map(|batch| batch.unwrap().into_messages());
            assert!(messages.map(MessageBuf::freeze).eq(sent()));
        }
    }
}
