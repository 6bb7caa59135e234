//! The server. One layered service stands behind the tunnel and behind tonic's own server.

#[cfg(target_os = "linux")]
mod addresses;
mod app;
mod builder;
mod caller;
#[cfg(target_os = "linux")]
mod connection;
#[cfg(feature = "ucrpc-axum")]
mod for_axum;
#[cfg(target_os = "linux")]
mod intake;
mod listener;
#[cfg(not(target_os = "linux"))]
mod plain;
#[cfg(target_os = "linux")]
mod port;
#[cfg(feature = "router")]
mod router;
mod settings;
#[cfg(target_os = "linux")]
mod timed;
#[cfg(target_os = "linux")]
mod tls;
#[cfg(target_os = "linux")]
mod tunnel;

pub use builder::Server;
pub use caller::Caller;
pub use listener::{Drained, SharedListener};
#[cfg(not(target_os = "linux"))]
use plain as port;
#[cfg(feature = "router")]
pub use router::Router;
#[cfg(target_os = "linux")]
pub use tunnel::Tunnel;
