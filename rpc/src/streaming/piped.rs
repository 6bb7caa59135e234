//! The messages of a streaming method, between its handler and another protocol than brpc's.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use prost::Message;
use tokio::sync::mpsc;

use super::Streaming;
use crate::Status;
use crate::call::ResponseParts;
use crate::wire::MessageBuf;

/// What a handler that returns a stream sends before its call ends.
#[derive(Debug)]
pub enum Streamed {
    /// The handler has returned. This comes once, before the messages.
    Begin(ResponseParts),
    /// A message, not compressed.
    Message(MessageBuf),
}

/// The protocol's end: see [`NewCall::stream`](crate::server::NewCall::stream). The handler is at most one message
/// ahead of it.
#[derive(Debug)]
pub struct Outflow(mpsc::Receiver<Streamed>);

impl Outflow {
    /// What the handler has sent next. `None` if nothing more comes. Only the call's result says whether it succeeded.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Streamed> {
        self.0.recv().await
    }
}

/// The handler's end.
#[derive(Debug)]
pub(crate) struct Piped {
    /// Nobody takes the lock. It keeps the context `Sync`.
    requests: Mutex<Option<Streaming<Bytes>>>,
    out: mpsc::Sender<Streamed>,
}

impl Piped {
    pub(crate) fn new(requests: Option<Streaming<Bytes>>) -> (Self, Outflow) {
        let (out, outflow) = mpsc::channel(1);
        (Self { requests: Mutex::new(requests), out }, Outflow(outflow))
    }

    pub(super) fn take_requests(&mut self) -> Option<Streaming<Bytes>> {
        self.requests.get_mut().unwrap_or_else(PoisonError::into_inner).take()
    }

    pub(super) async fn send<T: Message>(self, parts: ResponseParts, mut messages: Streaming<T>) -> Result<(), Status> {
        let room = async || self.out.reserve().await.map_err(|_| Status::cancelled("the caller gave up"));
        room().await?.send(Streamed::Begin(parts));
        loop {
            let room = room().await?;
            let Some(message) = messages.next().await else { return Ok(()) };
            room.send(Streamed::Message(MessageBuf::encode(&message?, 0)));
        }
    }
}
