//! The part of a handshake in which two sides choose RDMA ports, and prove that they work. It follows the Challenge.
//!
//! ```text
//! client                                                server
//!   Ports ────────────────────────────────────────────▶
//!   ◀──────────────────────────────────────────── Ports
//!   chooses a path, starts its worker, resolves
//!   Response(worker address, rails) ──────────────────▶  starts its worker, resolves, waits for a place, makes its endpoint
//!   ◀───────────────────────────  Accept(worker address)
//!   three probes over UCX ◀───────────────────────────▶  sends each back
//!   Ready ────────────────────────────────────────────▶
//! ```
//!
//! Only the client decides. When the server says Failed, or answers Pings but no probe, the client sends a Response for another path. Or it
//! sends a Fallback, at any time, and the server answers with an Accept over TCP. So all attempts use one socket and one dispatcher, and
//! the server's application sees one connection.
//!
//! The choice is the client's because only it remembers failures. It tries one path at a time, because each needs a worker on both sides.

mod client;
mod event;
mod job;
mod prepare;
mod server;
mod validator;

use std::time::Instant;

pub(crate) use self::event::Arrival;
pub(super) use self::{
    client::Client,
    event::{Event, Outcome},
    server::Server,
};
use super::{setup::Cx, socket::Socket};
use crate::{Result, ucx::EndpointId};

pub(super) enum Rails {
    Client(Box<Client>),
    Server(Box<Server>),
}

impl Rails {
    pub(super) fn on_event(&mut self, cx: &mut Cx<'_>, socket: &mut Socket, event: Event<'_>) -> Result<Outcome> {
        let outcome = match self {
            Self::Client(client) => client.on_event(cx, &mut socket.outbox, event)?,
            Self::Server(server) => server.on_event(cx, &mut socket.outbox, event)?,
        };
        socket.write().map(|()| outcome)
    }

    /// The endpoint that is being tested.
    pub(super) fn endpoint(&self) -> Option<EndpointId> {
        match self {
            Self::Client(client) => client.endpoint(),
            Self::Server(server) => server.endpoint(),
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::Client(client) => client.next_deadline(),
            Self::Server(server) => server.next_deadline(),
        }
    }
}
