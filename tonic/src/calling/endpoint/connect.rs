//! All ways from an endpoint to a channel. Each decides whether the channel may use the tunnel.

use std::hash::Hash;
use std::sync::Arc;

use bytes::Bytes;
use http::{Uri, uri::InvalidUri};
use hyper::rt::{Executor, Read, Write};
use hyper_util::rt::TokioExecutor;
use tokio::{runtime::Handle, sync::mpsc};
use tonic::transport::{self as grpc, Error, channel::Change};
use tower::Service;
use ucrpc_transport::lock::Mutex;

use super::Endpoint;
use crate::calling::channel::Channel;
use crate::calling::dial::Dialler;
use crate::calling::exchange::Exchanges;
use crate::calling::paths::{Choice, Paths};
use crate::calling::probe::Prober;
use crate::error::transport_error;
use crate::{BoxError, BoxFuture};

const CONNECTOR: &str = "a connector may lead anywhere";
const BALANCED: &str = "tonic balances the channel: use `Channel::from` with a cluster of ucrpc";
const TLS_WITH_CONNECTOR: &str = "`tls` cannot guard a connector: use `tls_config`";

impl Endpoint {
    /// Connects with gRPC, and then asks for the tunnel. It waits up to 1 s for the server's answer to that. If there is a tunnel, it
    /// also waits for shared memory or RDMA, up to the [`connect_timeout`](Self::connect_timeout).
    ///
    /// # Errors
    ///
    /// Only if gRPC cannot connect.
    pub async fn connect(&self) -> Result<Channel, Error> {
        if let Some(reason) = self.obstacle() {
            return Ok(Channel::only_grpc(self.open(self.limited()).await?, reason));
        }

        let grpc = self.open(self.grpc.clone()).await?;
        let prober = Prober::new(self.dialler());
        prober.tunnel().await;
        Ok(self.with_tunnel(prober, grpc))
    }

    /// Returns a channel whose first call asks for the tunnel, and waits as [`Self::connect`] does. It opens a connection for gRPC only
    /// when it needs one.
    pub fn connect_lazy(&self) -> Channel {
        match self.obstacle() {
            Some(reason) => Channel::only_grpc(self.open_lazily(self.limited()), reason),
            None => self.with_tunnel(Prober::new(self.dialler()), self.open_lazily(self.grpc.clone())),
        }
    }

    /// Connects through `connector`, which keeps the channel on gRPC.
    pub async fn connect_with_connector<C>(&self, connector: C) -> Result<Channel, Error>
    where
        C: Service<Uri> + Send + 'static,
        C::Response: Read + Write + Send + Unpin,
        C::Future: Send,
        BoxError: From<C::Error> + Send,
    {
        self.check_connector()?;
        Ok(Channel::only_grpc(self.limited().connect_with_connector(connector).await?, CONNECTOR))
    }

    /// As [`Self::connect_with_connector`], but the first call connects.
    pub fn connect_with_connector_lazy<C>(&self, connector: C) -> Channel
    where
        C: Service<Uri> + Send + 'static,
        C::Response: Read + Write + Send + Unpin,
        C::Future: Send,
        BoxError: From<C::Error> + Send,
    {
        let grpc = self.refuse_connector().unwrap_or_else(|| self.limited().connect_with_connector_lazy(connector));
        Channel::only_grpc(grpc, CONNECTOR)
    }

    /// Why the channel must stay on gRPC.
    fn obstacle(&self) -> Option<&'static str> {
        if let Some(reason) = self.options.obstacle() {
            Some(reason)
        } else if self.is_unix {
            Some("the address is a Unix socket")
        } else if self.uri().scheme().is_none() || self.origin.scheme().is_none() {
            Some("the URI has no scheme")
        } else if self.uri().scheme_str() == Some("https") && self.options.tls.is_none() {
            Some("the tunnel needs `tls` for an https:// address")
        } else if self.has_executor {
            Some("the endpoint has its own executor")
        } else if !self.get_tcp_nodelay() {
            Some("`tcp_nodelay` is off")
        } else {
            None
        }
    }

    fn with_tunnel(&self, prober: Arc<Prober>, grpc: grpc::Channel) -> Channel {
        let scheme = self.origin.scheme_str().unwrap_or_default();
        let authority = self.origin.authority().map_or("", |authority| authority.as_str());
        let exchanges = Exchanges {
            origin: format!("{scheme}://{authority}"),
            agent: self.agent.clone(),
            options: self.options.clone(),
            runtime: Handle::current(),
        };
        Channel::with_paths(Paths { exchanges, choice: Choice::Either(prober, grpc) }, self.limits)
    }

    /// tonic's endpoint for a channel without the tunnel, where tonic applies the limits itself.
    fn limited(&self) -> grpc::Endpoint {
        let mut grpc = self.grpc.clone();
        if let Some(calls) = self.limits.concurrency {
            grpc = grpc.concurrency_limit(calls);
        }
        if let Some((calls, period)) = self.limits.rate {
            grpc = grpc.rate_limit(calls, period);
        }
        grpc
    }

    async fn open(&self, grpc: grpc::Endpoint) -> Result<grpc::Channel, Error> {
        if self.options.tls.is_some() {
            grpc::Channel::connect(self.dialler(), grpc).await
        } else {
            grpc.connect().await
        }
    }

    fn open_lazily(&self, grpc: grpc::Endpoint) -> grpc::Channel {
        if self.options.tls.is_some() { grpc::Channel::new(self.dialler(), grpc) } else { grpc.connect_lazy() }
    }

    fn dialler(&self) -> Dialler {
        let dialler = Dialler::new(&self.grpc, self.options.clone(), self.local_address);
        if self.options.has_tonic_tls {
            dialler.refusing("the endpoint has both `tls` and `tls_config`: remove one")
        } else if self.is_unix {
            dialler.refusing("`tls` cannot guard a `unix:` address")
        } else {
            dialler
        }
    }

    fn check_connector(&self) -> Result<(), Error> {
        if self.options.tls.is_some() { Err(transport_error(TLS_WITH_CONNECTOR)) } else { Ok(()) }
    }

    /// Returns a channel whose calls all fail, if a connector would bypass the endpoint's TLS.
    fn refuse_connector(&self) -> Option<grpc::Channel> {
        self.check_connector().err()?;
        Some(grpc::Channel::new(self.dialler().refusing(TLS_WITH_CONNECTOR), self.limited()))
    }

    fn into_balanced(self) -> grpc::Endpoint {
        if self.options.tls.is_none() {
            return self.limited();
        }

        ucrpc_transport::log!(error, "`tls` cannot guard a balanced channel, so its calls fail: use `tls_config`");
        // It has no host, so tonic fails each call without a connection.
        grpc::Endpoint::from_static("/")
    }
}

impl Channel {
    /// Configures a channel to `uri`.
    pub fn builder(uri: Uri) -> Endpoint {
        uri.into()
    }

    /// As [`Self::builder`]. It panics if the URI is invalid.
    pub fn from_static(uri: &'static str) -> Endpoint {
        Uri::from_static(uri).into()
    }

    /// As [`Self::builder`], for a URI that may be invalid.
    pub fn from_shared(uri: impl Into<Bytes>) -> Result<Endpoint, InvalidUri> {
        Uri::from_maybe_shared(uri.into()).map(Endpoint::from)
    }

    /// Returns a lazy channel that uses `connector` as it is, and stays on gRPC.
    pub fn new<C>(connector: C, endpoint: Endpoint) -> Self
    where
        C: Service<Uri> + Send + 'static,
        C::Error: Into<BoxError> + Send,
        C::Future: Send,
        C::Response: Read + Write + Unpin + Send + 'static,
    {
        let grpc = endpoint.refuse_connector().unwrap_or_else(|| grpc::Channel::new(connector, endpoint.limited()));
        Self::only_grpc(grpc, CONNECTOR)
    }

    /// As [`Self::new`], but it connects at once.
    pub async fn connect<C>(connector: C, endpoint: Endpoint) -> Result<Self, Error>
    where
        C: Service<Uri> + Send + 'static,
        C::Error: Into<BoxError> + Send,
        C::Future: Unpin + Send,
        C::Response: Read + Write + Unpin + Send + 'static,
    {
        endpoint.check_connector()?;
        Ok(Self::only_grpc(grpc::Channel::connect(connector, endpoint.limited()).await?, CONNECTOR))
    }

    /// Balances calls over these endpoints, with gRPC. For the tunnel, make the channel from a cluster of ucrpc.
    pub fn balance_list(list: impl Iterator<Item = Endpoint>) -> Self {
        Self::only_grpc(grpc::Channel::balance_list(list.map(Endpoint::into_balanced)), BALANCED)
    }

    /// As [`Self::balance_list`], with endpoints that come and go.
    pub fn balance_channel<K>(capacity: usize) -> (Self, mpsc::Sender<Change<K, Endpoint>>)
    where
        K: Hash + Eq + Send + Clone + 'static,
    {
        Self::balance_channel_with_executor(capacity, TokioExecutor::new())
    }

    /// As [`Self::balance_channel`], with its tasks on `executor`.
    pub fn balance_channel_with_executor<K, E>(
        capacity: usize,
        executor: E,
    ) -> (Self, mpsc::Sender<Change<K, Endpoint>>)
    where
        K: Hash + Eq + Send + Clone + 'static,
        E: Executor<BoxFuture<()>> + Send + Sync + 'static,
    {
        // tonic gives its executor one task, the balancer.
        let balancer = Arc::new(Mutex::new(None));
        let (grpc, converted) = grpc::Channel::balance_channel_with_executor(capacity, Keep(balancer.clone()));
        let balancer = balancer.lock().take().expect("tonic has started its balancer");

        // The changes go first in that same task, so that a call does not overtake them.
        let (sender, changes) = mpsc::channel(capacity);
        executor.execute(Box::pin(async {
            tokio::select! {
                biased;
                () = convert(changes, converted) => {}
                () = balancer => {}
            }
        }));
        (Self::only_grpc(grpc, BALANCED), sender)
    }
}

/// An executor that only keeps its task.
struct Keep(Arc<Mutex<Option<BoxFuture<()>>>>);

impl Executor<BoxFuture<()>> for Keep {
    fn execute(&self, task: BoxFuture<()>) {
        *self.0.lock() = Some(task);
    }
}

/// Never ends, because the balancer outlives the sender of the changes.
async fn convert<K>(mut from: mpsc::Receiver<Change<K, Endpoint>>, to: mpsc::Sender<Change<K, grpc::Endpoint>>) {
    while let Some(change) = from.recv().await {
        let change = match change {
            Change::Insert(key, endpoint) => Change::Insert(key, endpoint.into_balanced()),
            Change::Remove(key) => Change::Remove(key),
        };
        _ = to.send(change).await;
    }
    std::future::pending().await
}
