//! Holds the first request of a connection back until the server knows who the client is.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use ucrpc_transport::{Dispatcher, Frame, Frames};

use crate::Status;
use crate::call::Peer;
use crate::server::identify::Identifying;
use crate::server::shared::ServerInner;
use crate::streams::decode_head;
use crate::wire::Meta;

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
    pub(super) fn next(
        &mut self,
        server: &Arc<ServerInner>,
        frames: &mut Frames,
        peer: &mut Arc<Peer>,
        dispatcher: &Dispatcher,
        cx: &mut Context<'_>,
    ) -> Option<(Frame, Instant)> {
        let (mut identifying, frame, at) = match self.waiting.take() {
            Some(waiting) => waiting,
            None => {
                let (frame, at) = (frames.pop()?, Instant::now());
                let shown = if self.verdict.is_none() { credentials(server, &frame) } else { None };
                match shown.and_then(|shown| server.identify(shown, peer, dispatcher)) {
                    Some(identifying) => (identifying, frame, at),
                    None => return Some((frame, at)),
                }
            }
        };
        let Poll::Ready(verdict) = Pin::new(&mut identifying).poll(cx) else {
            self.waiting = Some((identifying, frame, at));
            return None;
        };
        self.verdict = Some(verdict.map(|identity| Arc::make_mut(peer).set_identity(identity)));
        Some((frame, at))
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
    let mut meta = Meta::default();
    decode_head(&frame.head, frame.body.len() as usize, &server.limits, &mut meta).ok()?;
    // A copy, because an identity that keeps them must not keep the buffer of the request.
    meta.request.map(|_| Bytes::copy_from_slice(meta.authentication_data.unwrap_or_default()))
}
