//! The server: services on addresses.

// A request comes from `prpc`, or through `calls` from another protocol. `dispatch` finds its method, asks `admission`, and runs the
// `interceptors`. Its handler is then `running` where `execution` puts it. A call that does not end at once waits in a `slot`, and every call
// passes through `ending`, which feeds the `metrics`.

mod admission;
mod age;
mod auth;
mod bind;
mod builder;
mod calls;
mod dispatch;
mod ending;
mod execution;
mod handle;
mod impatient;
mod interceptors;
mod method_id;
pub(crate) mod metrics;
pub(crate) mod protocol;
mod prpc;
mod running;
pub(crate) mod shared;
mod slot;
mod traced;

pub use self::builder::{ServeError, ServerBuilder};
pub use self::calls::{Calls, Delivery, HeldBytes, NewCall};
pub use self::handle::Server;
pub use self::metrics::activity::{Activity, ClientActivity};
pub use self::metrics::histogram::Histogram;
pub use self::metrics::latency::{ErrorCounts, MethodLatency};
pub use self::metrics::monitor::Monitor;
pub use self::metrics::stats::ServerStats;
pub use crate::call::shutdown::Stopping;
