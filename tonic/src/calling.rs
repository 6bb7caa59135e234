//! The client. A channel has two paths: the tunnel while the server has it, and otherwise a channel of tonic.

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
