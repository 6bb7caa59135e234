//! Facts about a connection that the application can ask for.

use std::{fmt, net::SocketAddr, os::fd::AsFd, sync::Arc};

use crate::{FallbackReason, proto::window::Distance, retry::Route, shm, tls::TlsInfo};

/// The transport that a connection uses.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Transport {
    /// UCX. The text names the lanes that UCX chose, for instance `posix`, `tcp/lo` or `rc_verbs/rxe0:1`.
    Ucx(String),
    /// A TCP socket.
    Tcp,
    /// A Unix socket.
    Unix,
    /// Memory that this process shares with another one on the same host.
    SharedMemory,
    /// Memory of this process (`mem://`).
    Mem,
}

impl Transport {
    /// The name that metrics have: `ucx`, `tcp`, `unix`, `shm` or `mem`.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Ucx(_) => "ucx",
            Self::Tcp => "tcp",
            Self::Unix => "unix",
            Self::SharedMemory => "shm",
            Self::Mem => "mem",
        }
    }
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ucx(lanes) => write!(f, "ucx ({lanes})"),
            Self::Tcp => f.write_str("tcp"),
            Self::Unix => f.write_str("unix"),
            Self::SharedMemory => f.write_str("shared memory"),
            Self::Mem => f.write_str("mem"),
        }
    }
}

/// Why a connection does not move data that is waiting: see [`Sender::stalled`](crate::Sender::stalled).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u8)]
pub enum Stall {
    /// This side's application does not take the frames that have arrived.
    Application = 1,
    /// The peer's application does not take the frames that were sent, so there is no credit left; or its process is paused.
    PeerApplication,
    /// This side's buffer pool has no quota left for a body that the peer announced.
    Pool,
    /// There is credit, but the socket or UCX accepts no data.
    Path,
}

impl Stall {
    pub(crate) const ALL: [Self; 4] = [Self::Application, Self::PeerApplication, Self::Pool, Self::Path];
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Application => "this side's application does not receive",
            Self::PeerApplication => "the peer's application does not receive",
            Self::Pool => "unread and arriving frames fill this side's `PoolConfig::receive_quota`",
            Self::Path => "the peer reads nothing, or the network accepts no data",
        })
    }
}

/// What a connection runs over, why it is not faster, and its addresses.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ConnectionInfo {
    /// The transport that the connection uses.
    pub transport: Transport,
    /// Why the connection uses TCP, if the address allowed something faster.
    pub fallback_reason: Option<FallbackReason>,
    /// A new connection would be faster, because this one uses TCP on account of
    /// [`tcp_first`](crate::ConnectionConfig::tcp_first). If there is a [reason](Self::fallback_reason), a resource was missing, and a
    /// new one may be faster in a while.
    pub faster_possible: bool,
    /// The peer's socket address, if it has one.
    pub peer: Option<SocketAddr>,
    /// The peer's process, over shared memory and Unix sockets.
    pub process: Option<PeerProcess>,
    /// This side's socket address, if it has one.
    pub local: Option<SocketAddr>,
    /// Largest frame that the peer accepts, bytes.
    pub max_message: u64,
    /// Largest head that the peer accepts, bytes.
    pub max_head: u32,
    /// Name of the foreign protocol, if the connection does not use ucrpc's own frame format.
    pub framing: Option<&'static str>,
    /// The TLS session in which the connection was opened, with the peer's certificate.
    pub tls: Option<Arc<TlsInfo>>,
    pub(crate) route: Route,
    /// On a server: the TCP connection that has led to shared memory.
    pub(crate) origin: Option<Box<TcpAddresses>>,
}

/// The two ends of a TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TcpAddresses {
    /// The other side's address.
    pub peer: SocketAddr,
    /// This side's address.
    pub local: SocketAddr,
}

impl ConnectionInfo {
    /// `None` unless the connection runs over TCP.
    pub(crate) fn distance(&self) -> Option<Distance> {
        let peer = self.peer.filter(|_| matches!(self.transport, Transport::Tcp))?.ip();
        let is_here = peer.to_canonical().is_loopback() || self.local.is_some_and(|local| local.ip() == peer);
        Some(if is_here { Distance::SameHost } else { Distance::Network })
    }

    /// Names the peer for a log or a page: by its address, or else by its process.
    pub fn remote(&self) -> String {
        match (self.peer, self.process.and_then(|process| process.pid)) {
            (Some(address), _) => address.to_string(),
            (None, Some(pid)) => format!("process {pid}"),
            (None, None) => "this host".to_owned(),
        }
    }
}

/// A process on this host, as the kernel saw it when it connected or began to listen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerProcess {
    /// Its id. `None` if this process cannot see it, as in another container.
    pub pid: Option<u32>,
    /// Its effective user.
    pub uid: u32,
}

impl PeerProcess {
    /// The process at the other end of a socket. `None` unless it is a Unix socket.
    pub(crate) fn at(socket: &impl AsFd) -> Option<Self> {
        shm::Peer::at(socket.as_fd()).ok().filter(|peer| peer.uid != u32::MAX).map(Self::of)
    }

    pub(crate) fn of(peer: shm::Peer) -> Self {
        Self { pid: u32::try_from(peer.pid).ok().filter(|pid| *pid > 0), uid: peer.uid }
    }
}
