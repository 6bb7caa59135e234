//! Notices a connection that has gone silent. TCP's keepalive cannot, if a proxy answers its probes.
//!
//! gRPC's servers end a connection at its third ping without a response in between. So unless the application has asked for
//! keepalive, a connection sends at most one such ping, and silence never fails a running call.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Waker},
    time::{Duration, Instant},
};

use h2::{Ping, PingPong};
use ucrpc_transport::Sender;

/// A connection is suspect after two such periods without input, if a call has begun before the second.
const PERIOD: Duration = Duration::from_secs(3);
/// How long a suspect connection may take to answer its ping.
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// What [`GrpcChannelBuilder::keepalive`](crate::GrpcChannelBuilder::keepalive) sets.
#[derive(Clone, Copy)]
pub(super) struct Keepalive {
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
}

/// What the calls of a connection tell its [`Liveness`].
#[derive(Default)]
pub(super) struct Traffic {
    /// Each open call holds a clone.
    open: Arc<()>,
    /// True if a call has begun since the server was last heard.
    has_asked: AtomicBool,
    /// True if the server has sent no response since the last ping.
    has_pinged: AtomicBool,
    has_response: AtomicBool,
}

/// Counts a call as open until it is dropped.
pub(super) struct OpenCall {
    _open: Arc<()>,
}

impl Traffic {
    pub(super) fn begin_call(&self) -> OpenCall {
        self.has_asked.store(true, Relaxed);
        OpenCall { _open: self.open.clone() }
    }

    pub(super) fn note_response(&self) {
        self.has_pinged.store(false, Relaxed);
        self.has_response.store(true, Relaxed);
    }

    /// Returns true if any call has got the server's headers.
    pub(super) fn has_response(&self) -> bool {
        self.has_response.load(Relaxed)
    }
}

pub(super) struct Liveness {
    pub(super) connection: Sender,
    pub(super) pings: PingPong,
    pub(super) traffic: Arc<Traffic>,
}

impl Liveness {
    /// Waits until the server has ignored a call, and a ping if one was allowed.
    pub(super) async fn until_suspect(&mut self) {
        loop {
            if self.hears_within(PERIOD).await || !self.traffic.has_asked.load(Relaxed) {
                continue;
            }
            if self.hears_within(PERIOD).await {
                continue;
            }
            if self.traffic.has_pinged.swap(true, Relaxed) || !self.answers_within(PING_TIMEOUT).await {
                return;
            }
        }
    }

    /// Pings while calls are open and the server is silent, until it does not answer.
    pub(super) async fn until_dead(&mut self, Keepalive { interval, timeout }: Keepalive) {
        loop {
            let is_silent = !self.hears_within(interval).await;
            let is_used = self.traffic.has_asked.load(Relaxed) || Arc::strong_count(&self.traffic.open) > 1;
            if is_silent && is_used && !self.answers_within(timeout).await {
                return;
            }
        }
    }

    /// Sends a ping. Any input counts as the answer, because the real one may wait behind much data.
    async fn answers_within(&mut self, time: Duration) -> bool {
        // h2 allows one ping at a time, and the last one is over only when its answer has been taken.
        let _ = self.pings.poll_pong(&mut Context::from_waker(Waker::noop()));
        let _ = self.pings.send_ping(Ping::opaque());
        self.hears_within(time).await
    }

    /// Waits for the whole time, and returns true if anything has arrived meanwhile.
    async fn hears_within(&self, time: Duration) -> bool {
        let (before, due) = (self.connection.stats().bytes_received, Instant::now().checked_add(time));
        if let Some(due) = due {
            self.connection.dispatcher().sleep_until(due).await;
        }
        if due.is_none_or(|due| Instant::now() < due) {
            // The time is endless, or the dispatcher stops and no timer waits any more.
            std::future::pending::<()>().await;
        }
        let has_heard = self.connection.stats().bytes_received != before;
        if has_heard {
            self.traffic.has_asked.store(false, Relaxed);
        }
        has_heard
    }
}
