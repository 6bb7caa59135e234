//! What a program of tonic has set for HTTP/2.

use std::sync::{Arc, atomic::AtomicBool};
use std::time::Duration;

use tokio::runtime::Handle;

use crate::mux::received::{AtLimit, Budget};

/// One side's settings for the connections of tonic's tunnel.
#[derive(Clone)]
pub struct TunnelConfig {
    /// The bytes that a stream may leave unread.
    pub stream_window: u32,
    /// The bytes that a connection may leave unread, whatever the others do.
    pub connection_window: u32,
    /// What connections may leave unread beyond that. Without it, those of a dispatcher share as much as its receive quota.
    pub unread: Option<UnreadLimit>,
    /// How this side tests the peer's runtime.
    pub pings: Option<Pings>,
    /// It is set before those pings end a connection.
    pub has_given_up: Arc<AtomicBool>,
    /// The application's runtime, which sends and answers pings.
    pub runtime: Handle,
}

/// An HTTP/2 keepalive.
#[derive(Debug, Clone, Copy)]
pub struct Pings {
    /// How long the peer's runtime must be silent before a ping.
    pub interval: Duration,
    /// How long an answer may take.
    pub timeout: Duration,
    /// If true, the keepalive also checks idle connections.
    pub while_idle: bool,
}

/// A limit for unread messages, which its clones share.
#[derive(Clone)]
pub struct UnreadLimit(pub(crate) Arc<Budget>);

impl UnreadLimit {
    /// Allows so many bytes.
    pub fn new(bytes: u64) -> Self {
        Self(Budget::new(bytes, AtLimit::Tunnel))
    }
}
