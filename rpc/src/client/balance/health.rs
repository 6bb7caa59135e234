//! The health of a channel's servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ucrpc_transport::{Address, ConnectionInfo, Transport};

use super::choice::Outcome;
use crate::{Code, Status};

/// The state of a connection to a server. Only open ones get calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServerState {
    /// It takes calls.
    Open,
    /// It could not be opened. The channel keeps trying.
    Down,
    /// It is being opened.
    Connecting,
    /// It ends after its last call, because the server is stopping or the list has dropped it.
    Leaving,
    /// There is none. The next call opens one.
    Idle,
}

impl ServerState {
    pub(crate) fn wants_connection(self) -> bool {
        matches!(self, Self::Idle | Self::Leaving)
    }
}

impl std::fmt::Display for ServerState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Open => "open",
            Self::Down => "down",
            Self::Connecting => "connecting",
            Self::Leaving => "leaving",
            Self::Idle => "idle",
        })
    }
}

/// Why a server is near, if it is. Plain TCP to this host is not, because a proxy may listen there.
pub(crate) fn nearness(address: &Address, open: Option<&ConnectionInfo>) -> Option<&'static str> {
    const THIS_HOST: &str = "an address of this host";
    let Some(info) = open else {
        let is_here = address.host_port().is_none_or(|at| at.literal().is_some_and(|at| at.ip().is_loopback()));
        return is_here.then_some(THIS_HOST);
    };
    match info.transport {
        Transport::Mem => Some("in this process"),
        Transport::Unix => Some("a unix socket"),
        Transport::SharedMemory => Some("shared memory"),
        Transport::Tcp if !info.faster_possible => None,
        _ => (info.peer?.ip() == info.local?.ip()).then_some(THIS_HOST),
    }
}

/// The health of a server, as the calls over one connection found it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ServerHealth {
    /// The server's address.
    pub address: Address,
    /// Whether the connection is open and takes calls.
    pub is_open: bool,
    /// True if the server's host is reachable, but its process is stopped or too busy to answer keepalive pings.
    pub is_paused: bool,
    /// True if the balancer has ejected the server after repeated failures, such as timeouts or `unavailable`.
    pub is_ejected: bool,
    /// Attempts in a row without an answer in time, or with `EINTERNAL` or `ERESPONSE`. Refusals do not count. A stream counts
    /// when it ends.
    pub failures: u32,
    /// How long answers take: a moving average over about eight of them. `None` before the first. While many calls are in
    /// flight, only every eighth answer counts. If only the server streams, the first message is the answer.
    pub latency: Option<Duration>,
    /// The latency by which the server is chosen. Failures raise it, and without answers it moves to the median of all
    /// servers. `None` before the first answer, and on a channel to one address.
    pub rating: Option<Duration>,
    /// The server's tag in the list.
    pub tag: Arc<str>,
    /// The server's weight in the list.
    pub weight: u32,
    /// The state of the connection.
    pub state: ServerState,
    /// When the connection got into this state.
    pub since: Instant,
    /// What the connection runs over, while it is open.
    pub transport: Option<&'static str>,
    /// Whether the server is preferred as a near one.
    pub is_near: bool,
    /// Attempts for which the server was chosen, over all its connections.
    pub calls: u64,
    /// Attempts that wait for its answer. Open streams are not among them.
    pub in_flight: u64,
    /// For people: why it is not open, is passed over, is near, or is on TCP. May be empty.
    pub why: String,
}

/// Failures and latency, as attempts update them. If two answers come at the same moment, one may not count. Exact
/// numbers would cost each call an atomic addition.
#[derive(Debug, Default)]
pub(crate) struct Health {
    failures: AtomicU32,
    /// Nanoseconds; 0 before the first answer.
    latency: AtomicU64,
}

impl Health {
    /// Notes how an attempt has ended, and how long it took if it is a sample.
    #[inline]
    pub(crate) fn note(&self, outcome: Outcome, nanos: Option<u64>) {
        match outcome {
            Outcome::Cancelled | Outcome::Refused => {}
            Outcome::Failed => _ = self.failures.fetch_add(1, Ordering::Relaxed),
            Outcome::Answered | Outcome::Rejected | Outcome::Unavailable => {
                if self.failures.load(Ordering::Relaxed) != 0 {
                    self.failures.store(0, Ordering::Relaxed);
                }
                nanos.into_iter().for_each(|nanos| self.note_latency(nanos));
            }
        }
    }

    /// Adds a sample to the moving average of the latency.
    #[inline]
    pub(crate) fn note_latency(&self, nanos: u64) {
        let latest = nanos | 1;
        let average = match self.latency.load(Ordering::Relaxed) {
            0 => latest,
            before => before - before / 8 + latest / 8,
        };
        self.latency.store(average, Ordering::Relaxed);
    }

    /// The failures in a row, and how long answers take.
    pub(crate) fn read(&self) -> (u32, Option<Duration>) {
        let latency = self.latency.load(Ordering::Relaxed);
        (self.failures.load(Ordering::Relaxed), (latency > 0).then(|| Duration::from_nanos(latency)))
    }
}

/// What an attempt's error says about its server. `is_response` is false if the server sent nothing.
pub(crate) fn outcome_of(status: &Status, is_response: bool) -> Outcome {
    match status.code() {
        _ if !is_response => Outcome::Failed,
        // The server may notice the deadline first. That is not an answer in time either.
        Code::ERPCTIMEDOUT | Code::ERESPONSE => Outcome::Failed,
        // With that entry, it stands for a code of gRPC that we lack, such as `Aborted`.
        Code::EINTERNAL if status.kept_kind().is_none() => Outcome::Failed,
        Code::EAGAIN | Code::ENOSERVICE | Code::ENOMETHOD => Outcome::Unavailable,
        _ if status.is_refusal() => Outcome::Refused,
        _ => Outcome::Rejected,
    }
}
