//! What goes into the search for rails, and what comes out.

use bytes::Bytes;

use crate::{
    Error, ErrorKind, FallbackReason, Result,
    open::terms::Terms,
    proto::{hello::rails::RailsMessage, rails::probe::Probe},
    ucx::{EndpointId, Rendezvous},
};

pub(crate) enum Event<'a> {
    /// Time has passed, or another thread may have finished something.
    Poll,
    /// A message from the socket, with its bytes.
    Message(Box<RailsMessage>, &'a [u8]),
    Probe(Probe, Arrival),
    /// A frame of the open connection has arrived over UCX.
    Frame,
    EndpointFailed(&'a Error),
}

/// The payload of a probe.
pub(crate) enum Arrival {
    Eager(Bytes),
    Announced(Rendezvous),
    Fetched(Result<Bytes>),
}

pub(crate) enum Outcome {
    Wait,
    /// `is_ready_due` says that a frame has overtaken the client's Ready.
    Rdma {
        ep: EndpointId,
        terms: Terms,
        is_ready_due: bool,
    },
    Tcp {
        terms: Terms,
        reason: FallbackReason,
    },
}

pub(super) fn unexpected() -> Error {
    Error::new(ErrorKind::Protocol, "an unexpected message while choosing rdma ports")
}
