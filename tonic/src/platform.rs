//! The types of ucrpc that appear in this crate's API. Outside Linux they exist so that programs compile, and never have a value.

#[cfg(target_os = "linux")]
pub(crate) use ucrpc_transport::log;
#[cfg(target_os = "linux")]
pub use ucrpc_transport::{Certificate, ConnectionInfo, Tls, Transport};

#[cfg(not(target_os = "linux"))]
mod absent;
#[cfg(not(target_os = "linux"))]
pub(crate) use absent::log;
#[cfg(not(target_os = "linux"))]
pub use absent::{Certificate, ConnectionInfo, Tls, Transport};
