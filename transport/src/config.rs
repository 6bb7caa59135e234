//! Configuration: every limit, with its default and the reason for it.

use std::{fmt, sync::Arc, time::Duration};

use ucrpc_proto::__private::{connection::Settings, header::Credit, validation_timeout::Timeouts};
pub use ucrpc_proto::{Keepalive, Lanes};

use crate::{ClusterKey, framing::Framer, memory::PoolConfig, plan::Planner, retry::Retry, tls::Tls};

/// How a dispatcher waits when it has nothing to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitPolicy {
    /// Never sleeps. This gives the lowest latency and keeps one core fully busy.
    Busy,
    /// Spins for `spin` after the last traffic, then sleeps. This is the default, with 50 us: longer than a round trip
    /// on one host, and shorter than the time it takes to wake another core. While that finds no work, as on a core that
    /// the peer needs, it sleeps at once and only tries now and then. While an RDMA card moves its bytes, it spins for
    /// up to 100 us longer. While calls follow each other closely, it also tries eight times its `spin` now and then, to outlast a
    /// peer's slow wake-up. A `spin` of zero turns both off.
    ///
    /// It does not spin while the process has more dispatchers awake than half of its cores. That rule leaves out dispatchers that
    /// are [pinned](DispatcherConfig::pin), that run on a thread of the program, or that have the policy `Event`. One may always spin.
    Adaptive {
        /// How long to spin. At most 4 s.
        spin: Duration,
    },
    /// Sleeps as soon as there is nothing to do. This uses the least CPU time.
    Event,
}

impl Default for WaitPolicy {
    fn default() -> Self {
        Self::Adaptive { spin: Duration::from_micros(50) }
    }
}

/// Makes a TCP socket that is not connected yet, for the server at this address. It runs on the dispatcher, and may be called
/// several times for one connection.
pub type MakeSocket = dyn Fn(std::net::SocketAddr) -> std::io::Result<std::os::fd::OwnedFd> + Send + Sync;

/// Configures a dispatcher: how it waits, its CPU, its memory, and whether it may use UCX.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DispatcherConfig {
    /// Name of the dispatcher's thread, also used in logs. Default: `ucrpc`.
    pub name: String,
    /// How the dispatcher waits for work. Can be changed while it runs.
    pub wait: WaitPolicy,
    /// The CPU to pin the thread to. Where the system pins no threads, as on macOS, it only logs a warning. Default: none.
    pub pin: Option<usize>,
    /// The niceness of the thread, 0 to 19. With a higher one, it gives way to other threads. Default: 0, which changes
    /// nothing. If the system refuses, as macOS does, the thread keeps the niceness of the process.
    pub nice: i32,
    /// The stack of the dispatcher's thread, on which handlers run, bytes. Only what they use takes memory. Default: 8 MiB,
    /// like a main thread, or the variable `RUST_MIN_STACK` if that is more. A [`LocalDispatcher`](crate::LocalDispatcher)
    /// has the stack of its thread.
    pub stack_size: usize,
    /// Whether the dispatcher may use UCX. Default: yes. The UCX library is loaded when the first connection needs it.
    pub ucx: bool,
    /// Whether `auto://` may use shared memory with processes of the same user on this host. Default: yes. It does not
    /// concern `shm://`.
    pub shared_memory: bool,
    /// The UCX transports that `auto://` may use. Default: [`Lanes::Rdma`]. With [`Lanes::All`], peers that have the
    /// cluster key can also use UCX's shared memory and TCP, and UCX opens ports of its own, as on `ucx://`.
    pub lanes: Lanes,
    /// Gives the dispatcher short queues on RDMA cards, with which it pins about 10 MiB for each port. Default: no, which takes UCX's
    /// long queues if the process can afford them. Sizes that are set in UCX's own variables win.
    ///
    /// This is for hosts with many small clients. A short queue holds 256 messages of up to 8 KiB from all connections together. If
    /// more arrive before the dispatcher takes them, none is lost, but their senders wait for a millisecond or longer. The
    /// card tells them *receiver not ready*. When 64 servers on the simulated card sent 768 answers to a busy client, that happened to
    /// two thirds of the answers with short queues, and to none with long ones, which hold 4,096 messages.
    ///
    /// Other dispatchers keep their queues. Memory that dispatchers of both kinds transfer counts twice against `ulimit -l`.
    pub short_rdma_queues: bool,
    /// The cluster key. On `auto://`, only peers that have the same key may use UCX. Default: none, which reads the key
    /// from the file that `UCRPC_KEY_FILE` names, or from `~/.config/ucrpc/key`. On machines with an RDMA device, the
    /// latter is created on first use.
    pub key: Option<ClusterKey>,
    /// The buffer pool.
    pub pool: PoolConfig,
    /// Bytes that one connection may read or write per turn, before the dispatcher serves the others. Default: 1 MiB and
    /// 64 KiB. That is large enough to move a large frame in a few turns, and small enough to be fair at 1 GB/s. With
    /// exactly 1 MiB, the end of many messages would need another turn. Stream connections with large messages share what
    /// they may read.
    pub turn_bytes: usize,
    /// Frames that one connection may send per turn. Default: 256.
    pub turn_frames: usize,
    /// Longest sleep. Default: 100 ms. It only exists to detect lost wake-ups, which are defects: they are counted in
    /// `wake_detector_hits`.
    pub detector: Duration,
    /// How many connections and handshakes may exist at once. Default: 65 536. At the limit, a new one replaces a
    /// client that has sent nothing for a second, or is refused if there is none. The side connections of calls do not count.
    pub max_connections: usize,
    /// Lets callers that wait for an answer run the loop on their own threads. For the default dispatchers of channels.
    #[doc(hidden)]
    pub lends: bool,
}

impl Default for DispatcherConfig {
    fn default() -> Self {
        Self {
            name: "ucrpc".to_owned(),
            wait: WaitPolicy::default(),
            pin: None,
            nice: 0,
            stack_size: default_stack(),
            ucx: true,
            shared_memory: true,
            lanes: Lanes::default(),
            short_rdma_queues: false,
            key: None,
            pool: PoolConfig::default(),
            turn_bytes: (1 << 20) + (64 << 10),
            turn_frames: 256,
            detector: Duration::from_millis(100),
            max_connections: 65_536,
            lends: false,
        }
    }
}

fn default_stack() -> usize {
    let asked = std::env::var("RUST_MIN_STACK").ok().and_then(|bytes| bytes.parse().ok());
    asked.unwrap_or(0).max(8 << 20)
}

/// The [`ConnectionConfig::pause_timeout`] of channels and servers. It allows for a breakpoint in a debugger, and for the
/// migration of a virtual machine.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(600);

/// Which of the fields a program has set whose defaults differ for channels and servers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Chosen {
    pub(crate) keepalive: bool,
    pub(crate) frame_timeout: bool,
    pub(crate) connect_timeout: bool,
    pub(crate) window: bool,
}

pub(crate) const DEFAULT_WINDOW: Credit = Credit { messages: 1024, bytes: 16 << 20 };

/// Configuration of a connection. Each side has its own. The two sides agree on common values in the handshake.
///
/// Unlike the connections of a channel, one that you open yourself to an `auto://` address uses the fastest transport at once,
/// unless [`tcp_first`](Self::tcp_first) is set.
#[derive(Clone)]
#[non_exhaustive]
pub struct ConnectionConfig {
    /// Largest frame (head and body) that this side sends or accepts, bytes. Default: 64 MiB, like brpc's
    /// `max_body_size`.
    ///
    /// Over shared memory, a connection's buffers for one direction take at most twice this or its window, whichever is
    /// larger. On `ucx+cm://`, a frame that exceeds both this and a quarter of the `receive_quota` ends the connection.
    pub max_message: u64,
    /// Largest head that this side accepts, bytes. Default: 4 MiB, because an RPC message without an attachment
    /// consists of a head only.
    pub max_head: u32,
    /// Frames that may wait to be sent. Beyond that, `try_send` returns `Full`. Default: 1024.
    pub send_queue_frames: u32,
    /// Bytes that may wait to be sent. From then on, `try_send` returns `Full`. Below that, the queue accepts a frame of
    /// any length, so it may exceed this limit by one frame. Default: 16 MiB.
    pub send_queue_bytes: u64,
    /// Frames that the peer may send before this application has taken any. Default: 1024.
    pub recv_window_frames: u32,
    /// Bytes that the peer may send before this application has taken any. A larger frame may be sent on its own.
    /// Default: 16 MiB.
    ///
    /// For full throughput, it must be at least the bandwidth times the round-trip time. `credit_stalls` in the peer's
    /// statistics counts how often it had to wait.
    ///
    /// Unless this or `recv_window_frames` is set, both grow up to fourfold over TCP while the application keeps up with a long link.
    pub recv_window_bytes: u64,
    /// Time limit for opening a connection, over all addresses of the name and including the handshake. Also applies to
    /// the handshakes of accepted connections. It does not include the name lookup. Default: 5 s. Unless it is set,
    /// channels and servers wait up to [`pause_timeout`](Self::pause_timeout) for a peer whose host has taken the handshake so far.
    pub connect_timeout: Duration,
    /// How long UCX may take to prove that its path works, before `auto://` falls back to TCP. Part of
    /// `connect_timeout`. Default: 2 s. Over RDMA, `auto://` allows this for each of the three steps that prove a path. The time in
    /// which the server does not answer on the socket either does not count.
    pub prove_timeout: Duration,
    /// How to detect a peer that has stopped answering. With `None`, only the end of the socket reveals it.
    ///
    /// Unless it is set, servers and channels to a single address stop pinging on a connection that has had no call or stream for
    /// some seconds, until the next one begins.
    ///
    /// Unless it is set, their streams also wait for up to 30 s for a host that cannot be reached.
    ///
    /// The clusters' connections and those with an open stream keep pinging. On a network, a server's process also
    /// keeps its heartbeat on 64 idle connections, and pings the others every 45 s. On those, the client's next calls
    /// wait for the answer to a ping, and take a new connection if none arrives within 1.7 s.
    pub keepalive: Option<Keepalive>,
    /// With a value, a peer stays connected beyond the keepalive's deadline if it is only paused or busy: its host answers,
    /// and its process does not. It is given up if frames wait for it in this side's memory for so long. A lost host and a
    /// cut UCX path still end the connection at the deadline, unless a channel waits through outages. It has no effect on `ucx+cm://`, and on protocols without a
    /// heartbeat, which always wait for a paused peer.
    ///
    /// Default: none. Channels and servers use 10 minutes instead, unless [`keepalive`](Self::keepalive) was set.
    ///
    /// A host that is lost during a pause must miss TCP's probes for 3 s. If its socket is full, the probes back off,
    /// and it takes up to three times as long as the pause has lasted, but at most about 4 minutes.
    ///
    /// UCX's transport `ud` has its own timeout, usually 30 s. On `ucx://`, the connection to a paused peer can also end
    /// early when another peer dies or disconnects. That takes 2 s over UCX's shared memory, and 20 s over its TCP.
    ///
    /// Over RDMA, a silent peer costs other connections neither RDMA nor their calls. That does not hold in these cases:
    ///
    /// - The transport is UD or DC, or you size the send queues yourself, as with `UCX_RC_TX_QUEUE_LEN`.
    /// - A UCX worker takes more connections than it has shares of its send buffers, and logs a warning. `ucx://` does that where
    ///   `auto://` takes TCP, and a listener on `ucx+cm://` keeps one worker.
    /// - The data of silent peers exceeds their own receive quota. They are then disconnected if others need the memory.
    /// - During the first three keepalive intervals of a peer's silence, its data may still count against the ordinary quota.
    pub pause_timeout: Option<Duration>,
    /// How long the peer may pause in the middle of a frame. Within this time, the frame must end or
    /// [`frame_progress`](Self::frame_progress) more bytes of it must arrive; otherwise the connection ends. The whole
    /// frame may take as long as it needs. Applies to TCP and Unix sockets, and only while this side reads.
    /// Default: 10 s, which is longer than TCP needs to recover on a lossy link. Unless it is set, channels and servers use
    /// [`pause_timeout`](Self::pause_timeout) if that is longer.
    pub frame_timeout: Duration,
    /// Bytes that count as progress within `frame_timeout`. Default: 16 KiB, so that 1.6 kB/s suffice. Every link in
    /// use today is faster.
    pub frame_progress: u64,
    /// How long a graceful close may take to send what is queued. Default: 5 s.
    pub linger: Duration,
    /// Decides where bodies go. Default: none, which puts every body into the pool. Not used on `ucx+cm://`: there the
    /// length of the head is unknown until the whole message has arrived.
    pub planner: Option<Arc<dyn Planner>>,
    /// Makes the TCP sockets of a client, for options and a local address of your own. Default: none.
    pub sockets: Option<Arc<MakeSocket>>,
    /// Other protocols with their own frame formats. An accepted connection uses the first one that recognises its
    /// first bytes, or ucrpc's format.
    ///
    /// `tcp://` and `unix://` connections that this side dials use the first in the list. On `ucx+cm://`, that one
    /// splits each message into frames; without one, each message arrives as one frame with a head only, of up to
    /// `max_message` bytes.
    pub framers: Vec<Arc<dyn Framer>>,
    /// Carry a stream of bytes instead of frames: see [`Connection::into_bytes`](crate::Connection::into_bytes). Both
    /// sides must set it. On `tcp://` and `unix://` addresses the peer may also be a program that does not use ucrpc,
    /// and on `auto://` addresses such a client may connect. `framers` are not used then. Default: no.
    pub byte_stream: bool,
    /// With an `auto://` address, open over TCP even if something faster is possible. That saves the time to start UCX.
    /// [`ConnectionInfo::faster_possible`](crate::ConnectionInfo::faster_possible) then says whether to open another
    /// connection without this. Default: no.
    pub tcp_first: bool,
    /// Makes a dial fail with [`ErrorKind::NoUcx`](crate::ErrorKind::NoUcx) and the reason for the fallback, instead of opening over
    /// TCP. RDMA and shared memory satisfy it, and so does an address that never leaves the host. `tcp_first` then has no effect.
    /// Default: `None`, with which the variable `UCRPC_REQUIRE=rdma` demands it for `auto://` addresses. Listeners ignore both.
    pub require_rdma: Option<bool>,
    /// Over UCX, send bodies of at least this many bytes by rendezvous. Default: `None`, which chooses by UCX
    /// transport.
    ///
    /// The defaults are 16 KiB for RDMA, 32 KiB for `cma`, `xpmem` and `knem`, and 256 KiB for other shared memory and
    /// for TCP. Over RDMA, the default also sends a body of up to 32 KiB eagerly while the connection has only one such body at a time.
    /// A threshold that you set has no such exception.
    pub rendezvous_from: Option<u64>,
    /// Encrypts the socket, and checks the peer's certificate. `shm://` and `ucx+cm://` cannot have it. With `byte_stream`,
    /// both sides must use ucrpc. Default: none.
    pub tls: Option<Tls>,
    /// How long the server may take to begin its answer to the hello.
    pub(crate) answer_timeout: Option<Duration>,
    /// How long opening may take if the peer's host answers.
    pub(crate) paused_connect_timeout: Option<Duration>,
    /// A listener admits only clients that prove the cluster key, and a client always sends a hello: see `open/negotiation/admit.rs`.
    pub(crate) needs_key: bool,
    /// The connection that this side dials is a side connection: see `open/mark.rs`.
    pub(crate) is_side: bool,
    /// What the channel that dials has met so far.
    pub(crate) retry: Option<Arc<Retry>>,
    /// That channel's timeout.
    pub(crate) channel_timeout: Option<Duration>,
    /// The connection may rest, and a shutdown need not wait for its silent peer: see `driver/conn/idle.rs`.
    pub(crate) adapts_to_idleness: bool,
    /// The kernel's keepalive allows at least this, and a byte stream over UCX waits so long if its peer does.
    pub(crate) outage_timeout: Duration,
    /// The fields whose setters were called, even with the default.
    pub(crate) by_setter: Chosen,
}

impl ConnectionConfig {
    /// Gives up a server that has not begun to answer the hello by then: it may know none. The rest of the handshake may
    /// take as long as ever.
    #[doc(hidden)]
    #[must_use]
    pub fn answer_timeout(mut self, timeout: Duration) -> Self {
        self.answer_timeout = Some(timeout);
        self
    }

    /// Applies the defaults of channels and servers, which wait for a paused peer. What the program has set stays.
    #[doc(hidden)]
    #[must_use]
    pub fn for_calls(mut self) -> Self {
        let chosen = self.chosen();
        self.adapts_to_idleness = !chosen.keepalive;
        if !chosen.keepalive {
            self.pause_timeout.get_or_insert(PAUSE_TIMEOUT);
        }
        let Some(pause) = self.pause_timeout else { return self };
        if !chosen.frame_timeout {
            self.frame_timeout = self.frame_timeout.max(pause);
        }
        if !chosen.connect_timeout {
            self.paused_connect_timeout = Some(pause);
        }
        self
    }

    /// Keeps the other timeouts from ending a connection that waits through an outage of this length.
    pub(crate) fn for_outages(mut self, timeout: Duration) -> Self {
        self.outage_timeout = timeout;
        if !self.chosen().frame_timeout {
            self.frame_timeout = self.frame_timeout.max(timeout);
        }
        self
    }

    /// Returns true if a dial to an `auto://` address must not open over TCP.
    pub(crate) fn requires_rdma(&self) -> Result<bool, crate::Error> {
        self.require_rdma.map_or_else(crate::address::is_rdma_required, Ok)
    }

    pub(crate) fn has_own_keepalive(&self) -> bool {
        self.chosen().keepalive
    }

    pub(crate) fn has_own_window(&self) -> bool {
        self.chosen().window
    }

    pub(crate) fn waits_as_socket(&self) -> bool {
        self.byte_stream && !self.outage_timeout.is_zero()
    }

    /// What the program has set. The fields are public, so it may also have assigned them, which shows only in another value than
    /// the default.
    fn chosen(&self) -> Chosen {
        let (by_setter, default) = (self.by_setter, Self::default());
        Chosen {
            keepalive: by_setter.keepalive || self.keepalive != default.keepalive,
            frame_timeout: by_setter.frame_timeout || self.frame_timeout != default.frame_timeout,
            connect_timeout: by_setter.connect_timeout || self.connect_timeout != default.connect_timeout,
            window: by_setter.window
                || self.recv_window_frames != default.recv_window_frames
                || self.recv_window_bytes != default.recv_window_bytes,
        }
    }

    pub(crate) fn handshake_timeouts(&self) -> Timeouts {
        Timeouts { prove: self.prove_timeout, connect: self.connect_timeout }
    }

    pub(crate) fn protocol_settings(&self) -> Settings {
        let Self { recv_window_frames, keepalive, pause_timeout, linger, .. } = *self;
        Settings { recv_window_frames, keepalive, pause_timeout, linger }
    }

    /// Whether the planner must be asked about short bodies, too.
    #[inline]
    pub(crate) fn has_plans(&self) -> bool {
        self.planner.as_ref().is_some_and(|planner| !planner.is_idle())
    }
}

impl Default for ConnectionConfig {
    fn default() -> Self {
        Self {
            max_message: 64 << 20,
            max_head: 4 << 20,
            send_queue_frames: 1024,
            send_queue_bytes: 16 << 20,
            recv_window_frames: DEFAULT_WINDOW.messages,
            recv_window_bytes: DEFAULT_WINDOW.bytes,
            connect_timeout: Timeouts::DEFAULT.connect,
            prove_timeout: Timeouts::DEFAULT.prove,
            keepalive: Some(Keepalive::default()),
            pause_timeout: None,
            frame_timeout: Duration::from_secs(10),
            frame_progress: 16 << 10,
            linger: Duration::from_secs(5),
            planner: None,
            sockets: None,
            framers: Vec::new(),
            byte_stream: false,
            tcp_first: false,
            require_rdma: None,
            rendezvous_from: None,
            tls: None,
            answer_timeout: None,
            needs_key: false,
            is_side: false,
            retry: None,
            channel_timeout: None,
            adapts_to_idleness: false,
            outage_timeout: Duration::ZERO,
            paused_connect_timeout: None,
            by_setter: Chosen::default(),
        }
    }
}

impl fmt::Debug for ConnectionConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionConfig")
            .field("max_message", &self.max_message)
            .field("max_head", &self.max_head)
            .field("send_queue", &(self.send_queue_frames, self.send_queue_bytes))
            .field("recv_window", &(self.recv_window_frames, self.recv_window_bytes))
            .field("connect_timeout", &self.connect_timeout)
            .field("prove_timeout", &self.prove_timeout)
            .field("keepalive", &self.keepalive)
            .field("pause_timeout", &self.pause_timeout)
            .field("frame_progress", &(self.frame_progress, self.frame_timeout))
            .field("linger", &self.linger)
            .field("planner", &self.planner.is_some())
            .field("framers", &self.framers.iter().map(|f| f.name()).collect::<Vec<_>>())
            .field("byte_stream", &self.byte_stream)
            .field("tcp_first", &self.tcp_first)
            .field("require_rdma", &self.require_rdma)
            .field("rendezvous_from", &self.rendezvous_from)
            .field("tls", &self.tls)
            .finish()
    }
}

/// Configuration of a listener.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ListenConfig {
    /// Configuration of the connections that the listener accepts.
    pub connection: ConnectionConfig,
    /// Length of the system's queue of connections that are not accepted yet. Default: 1024.
    pub backlog: u32,
    /// How many open connections may wait for the application to call `accept`. At the limit, the listener stops
    /// accepting. Default: 1024.
    pub accept_queue: usize,
    /// How many handshakes may be in progress. Default: 1024. At the limit, a new client replaces the oldest handshake
    /// that has taken more than a second; if there is none, the listener stops accepting. With
    /// [`framers`](ConnectionConfig::framers), clients that have sent nothing do not count, since they may make their first call
    /// whenever they like.
    pub max_handshakes: usize,
    /// Whether clients may negotiate UCX on this listener. Default: yes.
    pub ucx: bool,
    /// Binds a TCP socket with `SO_REUSEPORT`, so that other listeners of this user can share its port. Closing such a
    /// socket resets the connections in its accept queue. It is off by default.
    pub reuse_port: bool,
}

impl Default for ListenConfig {
    fn default() -> Self {
        Self {
            connection: ConnectionConfig::default(),
            backlog: 1024,
            accept_queue: 1024,
            max_handshakes: 1024,
            ucx: true,
            reuse_port: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_wait_for_a_paused_peer_unless_the_program_has_chosen_otherwise() {
        let times = |config: ConnectionConfig| {
            let config = config.for_calls();
            [config.pause_timeout, Some(config.frame_timeout), config.paused_connect_timeout]
                .map(|time| time.map(|time| time.as_secs()))
        };
        let (config, secs) = (ConnectionConfig::default, Duration::from_secs);
        assert_eq!(times(config()), [Some(600); 3]);
        assert_eq!(times(config().keepalive(Keepalive::default())), [None, Some(10), None]);
        assert_eq!(times(ConnectionConfig { keepalive: None, ..config() }), [None, Some(10), None]);
        assert_eq!(times(config().frame_timeout(secs(10)).connect_timeout(secs(5))), [Some(600), Some(10), None]);
        assert_eq!(times(config().keepalive(Keepalive::default()).pause_timeout(secs(60))), [Some(60); 3]);
    }
}
