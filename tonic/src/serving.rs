//! The server. One layered service stands behind the tunnel and behind tonic's own server.

mod app;
mod builder;
mod caller;
mod connection;
mod port;
#[cfg(feature = "router")]
mod router;
mod settings;
mod timed;
mod tls;
mod tunnel;

pub use builder::Server;
pub use caller::Caller;
#[cfg(feature = "router")]
pub use router::Router;
pub use tunnel::Tunnel;
