#![doc = include_str!("../README.md")]
//!
//! Everything is tonic's own, except for the channel and the server in `transport`, and the additions in `tunnel`.
#![forbid(unsafe_code)]
#![cfg_attr(not(all(feature = "channel", feature = "server")), allow(unused, reason = "both sides share modules"))]
#![cfg_attr(not(target_os = "linux"), allow(unused, reason = "the builders also note the settings of the tunnel"))]

pub use tonic::*;

/// Defines setters that only pass their value to tonic's builder, in the field `grpc`.
#[cfg(any(feature = "channel", feature = "server"))]
macro_rules! forward {
    ($doc:literal: $($name:ident($type:ty)),* $(,)?) => {$(
        #[doc = $doc]
        #[must_use]
        pub fn $name(mut self, value: $type) -> Self {
            self.grpc = self.grpc.$name(value);
            self
        }
    )*};
}

#[cfg(feature = "channel")]
mod calling;
#[cfg(target_os = "linux")]
mod clock;
#[cfg(any(feature = "channel", feature = "server"))]
mod error;
mod offer;
mod options;
#[cfg(target_os = "linux")]
mod outgoing;
mod platform;
#[cfg(target_os = "linux")]
mod secured;
#[cfg(feature = "server")]
mod serving;
#[cfg(target_os = "linux")]
mod stream;
#[cfg(target_os = "linux")]
mod task;
#[cfg(target_os = "linux")]
mod wire;

/// tonic's `transport`, with a channel and a server that have the tunnel.
#[cfg(any(feature = "channel", feature = "server"))]
pub mod transport {
    pub use tonic::transport::*;

    #[cfg(feature = "channel")]
    pub use self::channel::{Channel, Endpoint};
    #[cfg(feature = "server")]
    pub use self::server::Server;

    /// The client.
    #[cfg(feature = "channel")]
    pub mod channel {
        pub use tonic::transport::channel::*;

        pub use crate::calling::{Channel, Endpoint, ResponseFuture};
    }

    /// The server.
    #[cfg(feature = "server")]
    pub mod server {
        pub use tonic::transport::server::*;

        #[cfg(feature = "router")]
        pub use crate::serving::Router;
        pub use crate::serving::Server;
    }
}

/// What this crate adds to tonic.
///
/// # While the tunnel opens
///
/// If RDMA needs more than half of `Endpoint::connect_timeout` to start, or 2.5 s without one, the tunnel opens over TCP and moves later.
/// If the server does not answer at all for 1 s, the first calls take gRPC. So does a call that has waited for half of its timeout.
///
/// # Smaller differences from gRPC
///
/// `docs/tonic.md` in the repository has the main ones.
///
/// - A channel's `remote_addr` changes when it moves from gRPC to the tunnel, as after a reconnect. Shared memory frees a client's TCP
///   port, so another client that gets it shows a substitute port.
/// - The caller's task polls the start of an upload, so that runs in its tracing span.
/// - Responses have no `date` header, and the user agent is `tonic/0.14`.
/// - HTTP/2's own tuning, such as its frame size, has no effect.
/// - A warning that `ucrpc.Tunnel1/Call` has held its dispatcher means that no CPU was free.
///
/// Flow control and keepalives differ further if the channel comes from `Channel::from`, or if you serve a `Tunnel` on your own ucrpc
/// server:
///
/// - A stream's window is the smaller of the client's and the server's settings, so raise it on both sides.
/// - A keepalive does not detect that the peer's tokio runtime is stuck, because ucrpc's I/O thread still answers the pings.
/// - If 1 GiB of messages lies unread on a dispatcher for 2 s, the streams with the most unread data fail with `ResourceExhausted`.
pub mod tunnel {
    /// tonic itself, for a library that accepts only its `Channel`. Such a channel speaks gRPC.
    pub use tonic as upstream;

    #[cfg(feature = "channel")]
    pub use crate::calling::Route;
    pub use crate::platform::{Certificate, ConnectionInfo, Tls, Transport};
    #[cfg(all(feature = "server", target_os = "linux"))]
    pub use crate::serving::Tunnel;
    #[cfg(feature = "server")]
    pub use crate::serving::{Caller, Drained, SharedListener};
}

/// What ucrpc's other crates need from this one. It is not an API: any release may change or remove it.
#[doc(hidden)]
pub mod __private {
    #[cfg(target_os = "linux")]
    pub use crate::wire::check::check_piece;
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;
type BoxFuture<T> = std::pin::Pin<Box<dyn Future<Output = T> + Send>>;
