//! The client. A channel has two paths: the tunnel while the server has it, and otherwise a channel of tonic.

mod channel;
mod dial;
mod endpoint;
mod exchange;
mod paths;
mod probe;

pub use channel::{Channel, ResponseFuture};
pub use endpoint::Endpoint;
pub use probe::Route;
