//! The messages of a streaming method, between its handler and another protocol than brpc's.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_core::Stream;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use ucrpc_transport::lock::Mutex;

use super::Streaming;
use crate::Status;
use crate::call::ResponseParts;
use crate::wire::MessageBuf;

/// What a handler that returns a stream sends before its call ends.
#[derive(Debug)]
pub enum Streamed {
    /// The handler has returned. This comes once, before the messages.
    Begin(ResponseParts),
    /// Messages that were ready together, not compressed.
    Messages(Vec<MessageBuf>),
}

/// The protocol's end: see [`NewCall::stream`](crate::server::NewCall::stream). The handler is at most one batch
/// ahead of it.
#[derive(Debug)]
pub struct Outflow {
    sent: mpsc::Receiver<Streamed>,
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
    out: mpsc::Sender<Streamed>,
}

impl Piped {
    pub(crate) fn new(requests: Option<Streaming<Bytes>>) -> (Self, Outflow, Failure) {
        let (out, sent) = mpsc::channel(1);
        let (signal, failure) = oneshot::channel();
        let outflow = Outflow { sent, call: Call::Running(failure) };
        (Self { requests: Mutex::new(requests), out }, outflow, Failure(signal))
    }

    pub(super) fn take_requests(&mut self) -> Option<Streaming<Bytes>> {
        self.requests.lock().take()
    }

    pub(super) async fn send<T: Message>(self, parts: ResponseParts, messages: Streaming<T>) -> Result<(), Status> {
        let mut batches = batches(messages);
        let room = async || self.out.reserve().await.map_err(|_| Status::cancelled("the caller gave up"));
        room().await?.send(Streamed::Begin(parts));
        loop {
            let room = room().await?;
            let Some(batch) = poll_fn(&mut batches).await else { return Ok(()) };
            room.send(Streamed::Messages(batch?));
        }
    }
}

/// A batch ends with the message that reaches either of these.
const MESSAGES: usize = 256;
const BYTES: usize = 32 << 10;

/// Serializes the messages that are ready, so that they can share a write. No message waits for another.
pub(crate) fn batches<T: Message>(
    mut messages: Streaming<T>,
) -> impl FnMut(&mut Context<'_>) -> Poll<Option<Result<Vec<MessageBuf>, Status>>> {
    // An error comes after the batch before it.
    let mut failed = None;
    move |cx| {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < MESSAGES && bytes < BYTES {
            match Pin::new(&mut messages).poll_next(cx) {
                Poll::Ready(Some(Ok(message))) => {
                    let message = MessageBuf::encode(&message, 0);
                    bytes += message.len();
                    batch.push(message);
                }
                Poll::Ready(Some(Err(status))) => failed = Some(status),
                idle if batch.is_empty() => return idle.map(|_| failed.take().map(Err)),
                _ => break,
            }
        }
        Poll::Ready(Some(Ok(batch)))
    }
}
