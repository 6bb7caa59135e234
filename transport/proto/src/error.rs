//! Errors, with a kind that a program can match on and a text that a person can read.

use std::{borrow::Cow, fmt, io, net::SocketAddr, time::Duration};

use crate::channel::retry::Shortfall;

/// Why an operation or a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Nobody listens at the address, the peer declined, or it closed the connection before anything of ours arrived.
    Refused,
    /// The host name, the route, the device or a UCX lane to the peer is missing.
    Unreachable,
    /// The peer's process ended or crashed: its socket was reset, or closed without a goodbye.
    Reset,
    /// A timeout expired: for connecting, keepalive, closing, or one that the caller set.
    TimedOut,
    /// The peer violated the protocol. Only its connection ends.
    Protocol,
    /// The peer speaks a protocol version, or needs a feature, that this side does not support.
    Version,
    /// The operation would exceed a limit of this side or of the peer.
    Limit,
    /// The peer closed the connection gracefully.
    PeerClosed,
    /// This side closed the connection.
    Closed,
    /// The address or the configuration is not valid.
    Invalid,
    /// The address asks for UCX (`ucx://`), and UCX is not available. The text says why.
    NoUcx,
    /// The dispatcher has stopped.
    Stopped,
    /// The operating system refused: descriptors, memory, permissions.
    System,
    /// The memory that was asked for is in use at the moment. As a `Status`, this is `ELIMIT`.
    Busy,
}

impl ErrorKind {
    /// A short lower-case phrase.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Unreachable => "unreachable",
            Self::Reset => "reset by peer",
            Self::TimedOut => "timed out",
            Self::Protocol => "protocol violation",
            Self::Version => "incompatible version",
            Self::Limit => "limit exceeded",
            Self::PeerClosed => "closed by peer",
            Self::Closed => "closed",
            Self::Invalid => "invalid argument",
            Self::NoUcx => "ucx not available",
            Self::Stopped => "dispatcher stopped",
            Self::System => "system error",
            Self::Busy => "busy",
        }
    }
}

/// An error: its kind, a text, and the system's or UCX's error code if it has one.
///
/// Cloning is cheap, because everyone who waits on a connection gets the error that ended it.
///
/// Its text contains the cause, and it has no `source()`, because most programs log only that text.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub struct Error {
    /// Boxed, so that a `Result<()>` fits into a register.
    details: Box<Details>,
}

#[derive(Clone, PartialEq, Eq)]
struct Details {
    kind: ErrorKind,
    text: Cow<'static, str>,
    os: Option<i32>,
    ucx: Option<i8>,
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Details { kind, text, os, ucx } = &*self.details;
        f.debug_struct("Error").field("kind", kind).field("text", text).field("os", os).field("ucx", ucx).finish()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The system's own words are in the text. To a reader, a port in use is no invalid argument.
        if self.details.kind != ErrorKind::Invalid || self.details.os.is_none() {
            write!(f, "{}: ", self.details.kind.as_str())?;
        }
        f.write_str(&self.details.text)
    }
}

impl Error {
    /// An error of `kind`, with a text that says what happened and, where it can, what to do.
    #[cold]
    pub fn new(kind: ErrorKind, text: impl Into<Cow<'static, str>>) -> Self {
        let details = Details { kind, text: text.into(), os: None, ucx: None };
        Self { details: Box::new(details) }
    }

    /// Wraps an I/O error. `doing` names the operation that failed.
    #[cold]
    pub fn from_io(doing: &str, error: &io::Error) -> Self {
        let kind = match error.kind() {
            io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => ErrorKind::Refused,
            io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable
            | io::ErrorKind::NetworkDown
            | io::ErrorKind::AddrNotAvailable => ErrorKind::Unreachable,
            io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::BrokenPipe
            | io::ErrorKind::UnexpectedEof
            | io::ErrorKind::NotConnected => ErrorKind::Reset,
            io::ErrorKind::TimedOut => ErrorKind::TimedOut,
            io::ErrorKind::InvalidInput => ErrorKind::Invalid,
            _ => ErrorKind::System,
        };
        let details = Details { kind, text: format!("{doing}: {error}").into(), os: error.raw_os_error(), ucx: None };
        Self { details: Box::new(details) }
    }

    /// Adds the UCX status that caused the error.
    #[must_use]
    pub fn with_ucx(mut self, status: i8) -> Self {
        self.details.ucx = Some(status);
        self
    }

    /// The kind of error, for programs to match on.
    pub fn kind(&self) -> ErrorKind {
        self.details.kind
    }

    /// The text, without the kind.
    pub fn text(&self) -> &str {
        &self.details.text
    }

    /// The `errno` that caused the error, if the operating system reported one.
    pub fn os_error(&self) -> Option<i32> {
        self.details.os
    }

    /// The `ucs_status_t` that caused the error, if UCX reported one.
    pub fn ucx_status(&self) -> Option<i8> {
        self.details.ucx
    }
}

/// For conversions that cannot fail, such as that of an `Address` into itself.
impl From<!> for Error {
    fn from(never: !) -> Self {
        match never {}
    }
}

/// The result of a transport operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a connection to an `auto://` address uses TCP.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FallbackReason {
    /// Both processes run on this host and could not share memory.
    #[error("no shared memory: {0}")]
    NoSharedMemory(Cow<'static, str>),
    /// UCX is switched off here (`UCRPC_UCX_LIBRARY=none`, `UCRPC_TRANSPORT=tcp` or the dispatcher's configuration).
    #[error("ucx is switched off on this side ({0})")]
    Disabled(Cow<'static, str>),
    /// The UCX library can't be loaded or started on this side.
    #[error("no ucx library on this side: {0}")]
    NoLibrary(Cow<'static, str>),
    /// `auto://` uses UCX for RDMA only, and this machine has no RDMA device, or none that this process and its UCX can use.
    #[error("no rdma on this side: {0}")]
    NoDevice(Cow<'static, str>),
    /// The two sides have no cluster key in common, so this side does not let the peer reach UCX.
    #[error("no common cluster key: {0}")]
    Untrusted(Cow<'static, str>),
    /// The peer has no UCX, or its policy forbids it.
    #[error("the peer has no ucx: {0}")]
    PeerHasNone(Cow<'static, str>),
    /// The two UCX versions are not known to work together.
    #[error("ucx versions differ: {ours} here, {theirs} there; choose one for both with UCRPC_UCX_LIBRARY")]
    VersionMismatch {
        /// Our `major.minor.patch`.
        ours: String,
        /// The peer's `major.minor.patch`.
        theirs: String,
    },
    /// Settings that both sides must share differ (shared-memory segment sizes, error handling).
    #[error("ucx settings differ: {ours} here, {theirs} there")]
    SettingsMismatch {
        /// Our settings, as text.
        ours: String,
        /// The peer's settings, as text.
        theirs: String,
    },
    /// UCX found no transport that reaches the peer.
    #[error("ucx can't reach the peer: {0}")]
    Unreachable(Cow<'static, str>),
    /// The messages that test the UCX path did not arrive in time.
    #[error("ucx did not answer within {0} ms")]
    ProofTimedOut(u64),
    /// UCX reported an error while connecting.
    #[error("ucx failed while connecting: {0}")]
    Failed(Cow<'static, str>),
}

// Neither the variants nor the handshake's codes tell these reasons apart, so their texts begin with these words.
const PORT_DOWN: &str = "the rdma port ";
const STILL_STARTING: &str = "ucx is still starting";
const TOO_BUSY: &str = "a side was too busy";

impl FallbackReason {
    /// A short name for metrics, without details.
    pub fn name(&self) -> &'static str {
        match self {
            Self::NoSharedMemory(_) => "no_shared_memory",
            Self::Disabled(_) => "disabled",
            Self::NoLibrary(_) => "no_library",
            Self::NoDevice(_) => "no_device",
            Self::Untrusted(_) => "untrusted",
            Self::PeerHasNone(_) => "peer_has_none",
            Self::VersionMismatch { .. } => "versions",
            Self::SettingsMismatch { .. } => "settings",
            Self::Unreachable(_) => "unreachable",
            Self::ProofTimedOut(_) => "proof_timed_out",
            Self::Failed(_) => "failed",
        }
    }
}

/// The methods of [`ErrorKind`] that are not public.
pub trait ErrorKindExt {
    /// Returns true for a deliberate close by either side.
    fn is_orderly(&self) -> bool;
}

impl ErrorKindExt for ErrorKind {
    fn is_orderly(&self) -> bool {
        matches!(self, Self::Closed | Self::PeerClosed)
    }
}

/// The methods of [`Error`] that are not public.
pub trait ErrorExt {
    /// Adds the `errno` of the I/O error that caused the error.
    #[must_use]
    fn with_os(self, error: &io::Error) -> Self;

    /// Adds the address that the error is about.
    #[must_use]
    fn at(self, address: Option<SocketAddr>) -> Self;

    /// Adds that the connection ran over RDMA, if the error is one that a broken link may cause.
    #[must_use]
    fn over_rdma(self) -> Self;

    fn timed_out(what: &str, after: Duration) -> Self;
}

impl ErrorExt for Error {
    fn with_os(mut self, error: &io::Error) -> Self {
        self.details.os = error.raw_os_error();
        self
    }

    fn at(mut self, address: Option<SocketAddr>) -> Self {
        if let Some(address) = address.map(|address| address.to_string()).filter(|at| !self.details.text.contains(at)) {
            self.details.text = format!("{} ({address})", self.details.text).into();
        }
        self
    }

    fn over_rdma(mut self) -> Self {
        let is_break = matches!(self.kind(), ErrorKind::TimedOut | ErrorKind::Reset | ErrorKind::Unreachable);
        if is_break && !self.details.text.contains("rdma") {
            self.details.text = format!("{} (over rdma)", self.details.text).into();
        }
        self
    }

    #[cold]
    fn timed_out(what: &str, after: Duration) -> Self {
        Self::new(ErrorKind::TimedOut, format!("{what} took longer than {} ms", after.as_millis()))
    }
}

/// The methods of [`FallbackReason`] that are not public.
pub trait FallbackReasonExt {
    fn still_starting() -> Self;

    fn too_busy() -> Self;

    fn port_down(port: &str, state: &str) -> Self;

    /// A handshake puts this into its route. No later decision reads the text.
    fn shortfall(&self) -> Option<Shortfall>;
}

impl FallbackReasonExt for FallbackReason {
    fn still_starting() -> Self {
        Self::Failed(format!("{STILL_STARTING}: later connections will use it").into())
    }

    fn too_busy() -> Self {
        Self::Failed(format!("{TOO_BUSY} to prove a path within the timeout").into())
    }

    fn port_down(port: &str, state: &str) -> Self {
        Self::Unreachable(format!("{PORT_DOWN}{port} is {state}").into())
    }

    fn shortfall(&self) -> Option<Shortfall> {
        match self {
            Self::Unreachable(text) if text.starts_with(PORT_DOWN) => Some(Shortfall::PortsDown),
            Self::Failed(text) if text.starts_with(STILL_STARTING) || text.starts_with(TOO_BUSY) => {
                Some(Shortfall::Busy)
            }
            Self::Unreachable(_) | Self::ProofTimedOut(_) | Self::Failed(_) => Some(Shortfall::Lasting(Duration::ZERO)),
            _ => None,
        }
    }
}

/// For code that treats the connection like a socket.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let by_system = error.os_error().map(|code| Self::from_raw_os_error(code).kind());
        let kind = by_system.unwrap_or(match error.kind() {
            ErrorKind::Refused => io::ErrorKind::ConnectionRefused,
            ErrorKind::Unreachable => io::ErrorKind::HostUnreachable,
            ErrorKind::Reset => io::ErrorKind::ConnectionReset,
            ErrorKind::TimedOut => io::ErrorKind::TimedOut,
            ErrorKind::Protocol | ErrorKind::Version => io::ErrorKind::InvalidData,
            ErrorKind::PeerClosed | ErrorKind::Closed => io::ErrorKind::BrokenPipe,
            ErrorKind::Invalid => io::ErrorKind::InvalidInput,
            ErrorKind::NoUcx => io::ErrorKind::Unsupported,
            ErrorKind::Stopped => io::ErrorKind::ConnectionAborted,
            ErrorKind::Busy => io::ErrorKind::ResourceBusy,
            ErrorKind::Limit | ErrorKind::System => io::ErrorKind::Other,
        });
        Self::new(kind, error)
    }
}
