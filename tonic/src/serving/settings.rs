//! The settings of a server that the tunnel must apply itself.

use std::sync::Arc;
use std::time::Duration;

use crate::options::Options;

pub(super) type TraceFn = Arc<dyn Fn(&http::Request<()>) -> tracing::Span + Send + Sync>;

#[derive(Clone, Default)]
pub(super) struct Settings {
    pub(super) options: Options,
    pub(super) trace: Option<TraceFn>,
    pub(super) max_calls: Option<usize>,
    pub(super) max_streams: Option<u32>,
    pub(super) sheds_load: bool,
    pub(super) max_age: Option<Duration>,
    pub(super) max_age_grace: Option<Duration>,
    /// The server has bound its own port without `tcp_nodelay`.
    pub(super) delays: bool,
    /// Each client must have come through an accepted TCP socket, which the application may have checked.
    pub(super) needs_socket: bool,
}
