//! The client. A channel has two paths: the tunnel while the server has it, and otherwise a channel of tonic.
//!
//! A call passes through `paths` and `exchange`, and on the server through `serving/tunnel.rs` and `serving/connection.rs`. `probe` and
//! `serving/port.rs` choose between the tunnel and gRPC.

mod channel;
mod connector;
#[cfg(target_os = "linux")]
mod dial;
mod endpoint;
#[cfg(target_os = "linux")]
mod exchange;
#[cfg(target_os = "linux")]
mod fallback;
#[cfg(target_os = "linux")]
mod paths;
#[cfg(target_os = "linux")]
mod probe;
mod route;
#[cfg(target_os = "linux")]
mod supply;

pub use channel::{Channel, ResponseFuture};
pub use endpoint::Endpoint;
pub use route::Route;
