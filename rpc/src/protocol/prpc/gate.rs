//! Holds the first request of a connection back until the server knows who the client is.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use ucrpc_transport::{Dispatcher, Error, Frame, Receiver};

use crate::Status;
use crate::call::Peer;
use crate::server::{Identifying, ServerInner};
use crate::wire::{RpcMeta, parse_here};

/// A session has this until its client is let in. It starts no call meanwhile.
#[derive(Default)]
pub(super) struct Gate {
    /// The authenticator, the request that waits for it, and when that request arrived.
    waiting: Option<(Identifying, Frame, Instant)>,
    /// A connection has one attempt, so that a client cannot try many credentials on it.
    verdict: Option<Result<(), Status>>,
}

impl Gate {
    /// The next frame, and when it arrived. A request comes only after the verdict. `peer` gets the identity.
    pub(super) fn poll_recv(
        &mut self,
        server: &Arc<ServerInner>,
        receiver: &mut Receiver,
        peer: &mut Arc<Peer>,
        dispatcher: &Dispatcher,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(Frame, Instant), Error>> {
        let (mut identifying, frame, at) = match self.waiting.take() {
            Some(waiting) => waiting,
            None => {
                let (frame, at) = (ready!(receiver.poll_recv(cx))?, Instant::now());
                let shown = if self.verdict.is_none() { credentials(server, &frame) } else { None };
                match shown.and_then(|shown| server.identify(shown, peer, dispatcher)) {
                    Some(identifying) => (identifying, frame, at),
                    None => return Poll::Ready(Ok((frame, at))),
                }
            }
        };
        let Poll::Ready(verdict) = Pin::new(&mut identifying).poll(cx) else {
            self.waiting = Some((identifying, frame, at));
            return Poll::Pending;
        };
        self.verdict = Some(verdict.map(|identity| Arc::make_mut(peer).set_identity(identity)));
        Poll::Ready(Ok((frame, at)))
    }

    pub(super) fn holds_a_request(&self) -> bool {
        self.waiting.is_some()
    }

    /// Whether the client is let in.
    pub(super) fn verdict(&self) -> Result<(), Status> {
        self.verdict.clone().unwrap_or_else(|| Err(Status::unauthenticated("the request has no readable credentials")))
    }
}

/// The credentials in a frame, which may be empty. `None` if it is no request.
fn credentials(server: &ServerInner, frame: &Frame) -> Option<Bytes> {
    let mut meta = RpcMeta::default();
    parse_here(&frame.head, &server.limits, &mut meta).ok()?;
    // A copy, because an identity that keeps them must not keep the buffer of the request.
    meta.request.map(|_| Bytes::copy_from_slice(meta.authentication_data.unwrap_or_default()))
}
