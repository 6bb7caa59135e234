//! What a service needs from its connection if it carries the calls of another protocol.

use std::any::Any;
use std::sync::{Arc, OnceLock, Weak};

pub use super::latency::CallTimer;
use super::latency::Tunnelled;
use crate::call::{CallContext, Peer};
use crate::mux::Streams;
use crate::server::shared::ServerInner;
use crate::streaming::ByteStream;
use crate::{Code, Status};

/// The part of a session that handlers reach through their [`Peer`]. It keeps neither the connection nor the server alive.
pub(crate) struct SessionHandle {
    streams: Weak<Streams>,
    latencies: Option<Arc<Tunnelled>>,
    state: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl SessionHandle {
    pub(crate) fn new(server: &ServerInner, streams: &Arc<Streams>) -> Self {
        let latencies = server.latencies.as_ref().map(|latencies| latencies.tunnelled.clone());
        Self { streams: Arc::downgrade(streams), latencies, state: OnceLock::new() }
    }
}

/// Opens a stream that follows the response of an ordinary call, whose client has used [`offer`](crate::tunnel::offer).
///
/// The reply must have this `context`. Writes wait until it has been sent. If it fails or is dropped, the stream ends.
///
/// # Errors
///
/// [`Code::ELIMIT`] if the connection has too many streams, and [`Code::ECLOSE`] if it has ended. [`Code::EREQUEST`] if the call has a
/// stream already, or has come in another protocol.
pub fn accept(context: &mut CallContext) -> Result<ByteStream, Status> {
    let Some(session) = context.peer().session::<SessionHandle>() else {
        return Err(Status::new(Code::EREQUEST, "only ucrpc's channels can take a stream after the response"));
    };
    let streams = session.streams.upgrade().ok_or(Code::ECLOSE)?;
    context.push_stream(&streams).map(ByteStream::new)
}

/// The value that all calls of a connection share, which the first one makes. It must not contain a [`Peer`].
///
/// `None` if the call has come in another protocol, or the connection has a value of another type.
pub fn connection_state<T: Any + Send + Sync>(peer: &Peer, make: impl FnOnce() -> T) -> Option<&T> {
    peer.session::<SessionHandle>()?.state.get_or_init(|| Box::new(make())).downcast_ref()
}

/// Begins to time a call to `path`, such as `/kv.Store/Get`, that travels inside the call of `context`. The server's statistics show
/// such calls in place of that service's own. `None` unless the server measures latency.
pub fn time_call(context: &CallContext, path: &str) -> Option<CallTimer> {
    let latencies = context.peer().session::<SessionHandle>()?.latencies.as_ref()?;
    Some(latencies.begin(&context.method().service, path))
}
