//! The results of an opening.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use super::terms::Terms;
use crate::{
    event::poller::Key,
    link::Link,
    log_rate_limit::should_log,
    retry::Route,
    shared::{
        dispatcher,
        info::{ConnectionInfo, Transport},
    },
    tcp::Stream,
    ucx::{EndpointId, Worker},
};

/// The key of a peer that has none, because it speaks another protocol.
pub(super) const NO_PEER: Key = Key { index: 0, generation: 0 };

/// The result of one step of opening.
pub(crate) enum Step {
    Wait,
    Open(Box<Opened>),
    /// The application or another dispatcher gets the socket.
    Raw(Box<RawSocket>),
}

/// A connection that has just opened.
pub(crate) struct Opened {
    pub(crate) link: Link,
    pub(crate) info: ConnectionInfo,
    pub(crate) native: bool,
    pub(crate) peer: Key,
    /// How often the peer expects to hear from us.
    pub(crate) peer_interval: Option<Duration>,
}

/// A socket for the application or another dispatcher.
pub(crate) struct RawSocket {
    pub(crate) stream: Arc<Stream>,
    pub(crate) source: Key,
    /// Bytes that the handshake has read beyond its own.
    pub(crate) ahead: Bytes,
    pub(crate) info: ConnectionInfo,
    /// The dispatcher that gets it. `None` for the application.
    pub(crate) elsewhere: Option<Arc<dispatcher::Shared>>,
}

impl Step {
    /// Only a peer that has sent a hello has `terms`.
    pub(super) fn open(link: Link, info: ConnectionInfo, terms: Option<Terms>) -> Self {
        let (native, peer) = (info.framing.is_none(), terms.map_or(NO_PEER, |terms| terms.key));
        Self::Open(Box::new(Opened { link, info, native, peer, peer_interval: terms.and_then(Terms::interval) }))
    }
}

/// Describes a connection of which nothing else is known.
pub(super) fn info(transport: Transport, max_message: u64, max_head: u32) -> ConnectionInfo {
    ConnectionInfo {
        transport,
        fallback_reason: None,
        route: Route::default(),
        faster_possible: false,
        peer: None,
        origin: None,
        process: None,
        tls: None,
        local: None,
        max_message,
        max_head,
        framing: None,
    }
}

/// The lanes of a connection that opens over `ep`. Logs the cause if they are slower than its card allows.
pub(super) fn lanes(worker: &Worker, ep: EndpointId) -> String {
    let lanes = worker.endpoint_info(ep);
    if let Some(obstacle) = worker.context().devx.why_rc_verbs(&lanes).filter(|obstacle| should_log(obstacle)) {
        log!(info, reason = %obstacle.why(), fix = %obstacle.fix(), "rc_verbs instead of the faster rc_mlx5");
    }
    lanes
}
