//! The handle through which a program calls its servers.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use prost::Message;
use ucrpc_transport::{__private::gate::Change, ConnectionInfo};

use super::call::{RawCall, RawCaller};
use super::channel_call::ChannelCall;
use super::credentials::Credentials;
use super::inner::ChannelInner;
use super::stats::ChannelStats;
use crate::call::Response;
use crate::{Deadline, Status};

/// How a channel uses connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionType {
    /// All calls share this many connections to each address. Default: one.
    Shared(usize),
    /// Each call has a connection to itself, with at most this many to each address. Calls wait for one in the order
    /// in which they came. A waiting call that nobody polls holds up those behind it. While a connection opens, later calls may
    /// pass a stream that waits for it, and in a cluster also any other call.
    Pooled(usize),
}

/// Carries calls to a server, or to several replicas of it. Clones share the connections, and any thread may use them.
///
/// Calls may be awaited on any executor. On the channel's own dispatcher (in
/// [`ucrpc_transport::LocalDispatcher::block_on`], local tasks and handlers) a call involves no other thread. The
/// connections close after the last clone and the last call are dropped.
///
/// # Examples
///
/// Generated clients make their calls through a channel. [`Channel::builder`] has its settings.
///
/// ```
/// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
/// # use api::*;
/// # use ucrpc_rpc::Channel;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = start(GreeterServer::new(Hello));
/// # let address = server.address();
/// let channel = Channel::connect(address).await?; // For example, "auto://node7:8000".
///
/// // Both clients use the same connection.
/// for name in ["Ada", "Grace"] {
///     let client = GreeterClient::new(channel.clone());
///     client.greet(HelloRequest { name: name.into() }).await?;
/// }
/// assert_eq!((channel.stats().calls, channel.connection_infos().len()), (2, 1));
/// # Ok(()) }
/// ```
///
/// # Callers read their own answers
///
/// With the default dispatchers, a task that awaits a call or the next message of a stream runs the event loop of its channel on its
/// own thread.
///
/// - A waiting task spins for at most the `spin` time of the wait policy, and for up to 100 us more during a transfer over RDMA.
///   In that further time, and if it makes one call after another, it yields to the other tasks of its thread every 25 us.
/// - While it spins, it offers its core to other threads. If answers take longer than the spin, or another thread often keeps the
///   core, the dispatcher's thread reads the next answers and wakes their tasks.
/// - If a task blocks its thread, the dispatcher's thread takes the loop back within 2 ms. The other calls of that dispatcher can
///   be delayed by that long. If this happens often, the dispatcher's thread keeps the loop for a while.
/// - Once a task has made calls back to back for 2 ms, it alone reads for the streams and the slow calls of that dispatcher. What
///   arrives for those right after its last call can wait for up to 2 ms.
/// - Callers do not run the loop if the channel uses dispatchers of your own (`ChannelBuilder::on`), or if the policy is
///   `WaitPolicy::Event` or `Busy`.
#[derive(Clone)]
pub struct Channel {
    pub(super) inner: Arc<ChannelInner>,
}

impl Channel {
    /// Waits until a connection is open that uses the fastest transport of both sides, within the channel's timeout. If RDMA
    /// does not work or its server is too busy, that is TCP for now. The channel moves later, and keeps the order of its calls.
    ///
    /// A channel with several connections may open the others later, and their first calls may take TCP.
    ///
    /// # Errors
    ///
    /// The reason why none could be opened. If either side does not answer in time, that is `ERPCTIMEDOUT`, although calls may
    /// already work over TCP. The channel goes on connecting, so you can wait again.
    pub async fn connected(&self) -> Result<(), Status> {
        self.inner.open(Deadline::NEVER, true).await
    }

    /// Replaces the credentials of this channel and its clones, for example before a token expires.
    ///
    /// Later calls use new connections, while running calls and open streams stay on the old ones. Nothing happens if the credentials
    /// are the same as before.
    ///
    /// A call keeps the credentials of its start, also while it waits for a connection and when it is repeated. It fails with
    /// [`ERPCAUTH`](crate::Code::ERPCAUTH) if they expire before it has a connection, so renew them at least one timeout ahead.
    ///
    /// A server of ucrpc lets those calls and streams outlive their former credentials, if its authenticator returns
    /// [the same identity](crate::server::ServerBuilder::reauthenticate) for the new ones. They must reach it before the former expire.
    pub fn set_credentials(&self, credentials: impl Into<Bytes>) {
        let inner = &self.inner;
        if inner.credentials.set(credentials.into()) {
            let newest = inner.credentials.get();
            let conns = inner.conns().into_iter().chain(inner.closing());
            conns
                .filter(|conn| conn.calls().has_other_than(&newest))
                .for_each(|conn| conn.dismiss(Change::Credentials));
            inner.renew(&inner.all_conns.busy(), || inner.credentials.get());
        }
    }

    /// Returns true if a connection carries a call or a stream.
    #[doc(hidden)]
    pub fn is_busy(&self) -> bool {
        !self.inner.all_conns.busy().is_empty()
    }

    /// Shows new credentials to the servers of running calls and open streams. Later calls keep the channel's own, so a thread in the
    /// background can do this without changing the identity of a call that another thread is about to start.
    #[doc(hidden)]
    pub fn renew_running_calls(&self, token: Bytes) {
        let credentials = Credentials::new(token);
        self.inner.renew(&self.inner.all_conns.busy(), || credentials.clone());
    }

    /// The channel's counters.
    pub fn stats(&self) -> ChannelStats {
        let in_flight = self.inner.conns().iter().map(|conn| conn.calls().waiting() as u64).sum();
        ChannelStats { calls: self.inner.calls.sum(), in_flight, ..self.inner.counters.snapshot() }
    }

    /// Describes each open connection: its transport, and the reason if that is TCP.
    pub fn connection_infos(&self) -> Vec<ConnectionInfo> {
        self.inner.conns().iter().filter_map(|conn| conn.sender.info().cloned()).collect()
    }

    /// The transports of the open connections, named as in an address.
    pub fn transports(&self) -> Vec<&'static str> {
        self.inner.conns().iter().map(|conn| conn.transport).collect()
    }
}

impl RawCaller for Channel {
    type Future = ChannelCall;

    #[inline]
    fn call(&self, call: RawCall) -> ChannelCall {
        self.clone().into_call(call)
    }

    #[inline]
    fn into_call(self, call: RawCall) -> ChannelCall {
        ChannelCall::start(self.inner, call, None)
    }

    #[inline(always)]
    fn poll_decoded<M: Message + Default>(
        call: &mut ChannelCall,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Response<M>, Status>> {
        call.poll_decoded(cx)
    }

    #[inline(never)]
    fn poll_landed<M: Message + Default>(
        call: &mut Result<ChannelCall, Status>,
        cx: &mut Context<'_>,
        land: impl FnOnce(&mut Bytes) -> Result<(), Status>,
    ) -> Poll<Result<Response<M>, Status>> {
        call.as_mut().map_err(|status| status.clone())?.poll_landed(cx, land)
    }

    /// Runs a future to its end, and parks this thread between polls.
    ///
    /// # Panics
    ///
    /// On a thread that runs one of the channel's dispatchers, because it would wait for itself.
    fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.inner.place.block_on(future)
    }
}

debug!(Channel, |this| addresses: this.health().iter().map(|server| server.address.to_string()).collect::<Vec<_>>());
