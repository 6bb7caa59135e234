//! All ways from an endpoint to a channel. Each decides whether the channel may use the tunnel.

use std::hash::Hash;

use bytes::Bytes;
use http::{Uri, uri::InvalidUri};
use hyper::rt::{Executor, Read, Write};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::mpsc;
use tonic::transport::{self as grpc, Error, channel::Change};
use tower::Service;

use super::Endpoint;
use crate::calling::channel::Channel;
use crate::calling::connector::Connector;
use crate::error::transport_error;
use crate::{BoxError, BoxFuture};

const CONNECTOR: &str = "a connector may lead anywhere: allow it with `tunnel_with_connector`";
const WRAPPED: &str = "the connector's sockets are not tokio's `TcpStream`, and the tunnel would bypass their wrapper";
const BALANCED: &str = "tonic balances the channel: use `Channel::from` with a cluster of ucrpc";
const TLS_WITH_CONNECTOR: &str = "`tls` cannot guard a connector: use `tls_config`";

fn unmet(reason: &str) -> BoxError {
    format!("rdma is required, but the channel has no tunnel: {reason}").into()
}

impl Endpoint {
    /// Connects with gRPC, and then asks for the tunnel. It waits up to 1 s for the server's answer to that. If there is a tunnel, it
    /// also waits for shared memory or RDMA, up to the [`connect_timeout`](Self::connect_timeout).
    ///
    /// # Errors
    ///
    /// If gRPC cannot connect. With [`Self::require_rdma`], it does not use gRPC, and fails if it gets no such tunnel.
    pub async fn connect(&self) -> Result<Channel, Error> {
        self.open(None).await
    }

    /// Returns a channel whose first call asks for the tunnel, and waits as [`Self::connect`] does. It opens a connection for gRPC only
    /// when it needs one.
    pub fn connect_lazy(&self) -> Channel {
        self.open_lazily(None)
    }

    /// Connects through `connector`, which keeps the channel on gRPC without [`Self::tunnel_with_connector`].
    pub async fn connect_with_connector<C>(&self, connector: C) -> Result<Channel, Error>
    where
        C: Service<Uri> + Send + 'static,
        C::Response: Read + Write + Send + Unpin,
        C::Future: Send,
        BoxError: From<C::Error> + Send,
    {
        self.check_connector()?;
        match self.share(connector) {
            Ok(shared) => self.open(Some(shared)).await,
            Err((own, reason)) => {
                self.allow_grpc(reason)?;
                Ok(Channel::only_grpc(self.limited().connect_with_connector(own).await?, reason))
            }
        }
    }

    /// As [`Self::connect_with_connector`], but the first call connects.
    pub fn connect_with_connector_lazy<C>(&self, connector: C) -> Channel
    where
        C: Service<Uri> + Send + 'static,
        C::Response: Read + Write + Send + Unpin,
        C::Future: Send,
        BoxError: From<C::Error> + Send,
    {
        self.open_lazily_with(connector, |own| self.limited().connect_with_connector_lazy(own))
    }

    fn open_lazily_with<C>(&self, connector: C, only_grpc: impl FnOnce(C) -> grpc::Channel) -> Channel
    where
        C: Service<Uri, Error: Into<BoxError>, Future: Send> + Send + 'static,
    {
        if let Some(refusing) = self.refuse_tls(TLS_WITH_CONNECTOR) {
            return Channel::only_grpc(refusing, TLS_WITH_CONNECTOR);
        }
        match self.share(connector) {
            Ok(shared) => self.open_lazily(Some(shared)),
            Err((own, reason)) => self.on_grpc(reason, || only_grpc(own)),
        }
    }

    /// Shares a connector with the tunnel, or gives it back with the reason.
    fn share<C>(&self, connector: C) -> Result<Connector, (C, &'static str)>
    where
        C: Service<Uri, Error: Into<BoxError>, Future: Send> + Send + 'static,
    {
        if !self.tunnels_connector {
            return Err((connector, CONNECTOR));
        }
        match self.obstacle() {
            Some(reason) => Err((connector, reason)),
            None => Connector::new(connector).map_err(|own| (own, WRAPPED)),
        }
    }

    /// tonic's endpoint for a channel without the tunnel, where tonic applies the limits itself.
    pub(super) fn limited(&self) -> grpc::Endpoint {
        let mut grpc = self.grpc.clone();
        if let Some(calls) = self.limits.concurrency {
            grpc = grpc.concurrency_limit(calls);
        }
        if let Some((calls, period)) = self.limits.rate {
            grpc = grpc.rate_limit(calls, period);
        }
        grpc
    }

    /// Fails if the channel, which has no tunnel for this `reason`, must not take gRPC.
    pub(super) fn allow_grpc(&self, reason: &str) -> Result<(), Error> {
        if self.forbids_grpc() { Err(transport_error(tonic::ConnectError(unmet(reason)))) } else { Ok(()) }
    }

    /// Returns a channel that has no tunnel for this `reason`. Its calls take the channel from `open`, or fail if they must not.
    pub(super) fn on_grpc(&self, reason: &'static str, open: impl FnOnce() -> grpc::Channel) -> Channel {
        let refuse =
            move |_| std::future::ready(Err::<TokioIo<tokio::net::TcpStream>, _>(tonic::ConnectError(unmet(reason))));
        let grpc =
            if self.forbids_grpc() { grpc::Channel::new(tower::service_fn(refuse), self.limited()) } else { open() };
        Channel::only_grpc(grpc, reason)
    }

    fn check_connector(&self) -> Result<(), Error> {
        if self.options.tls.is_some() { Err(transport_error(TLS_WITH_CONNECTOR)) } else { Ok(()) }
    }

    fn into_balanced(self) -> grpc::Endpoint {
        if self.options.tls.is_some() {
            crate::platform::log!(error, "`tls` cannot guard a balanced channel, so its calls fail: use `tls_config`");
        } else if self.options.require_rdma == Some(true) {
            crate::platform::log!(error, "a channel's calls fail: {}", unmet(BALANCED));
        } else {
            return self.limited();
        }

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

    /// Returns a lazy channel that uses `connector` as it is. It stays on gRPC without [`Endpoint::tunnel_with_connector`].
    pub fn new<C>(connector: C, endpoint: Endpoint) -> Self
    where
        C: Service<Uri> + Send + 'static,
        C::Error: Into<BoxError> + Send,
        C::Future: Send,
        C::Response: Read + Write + Unpin + Send + 'static,
    {
        endpoint.open_lazily_with(connector, |own| grpc::Channel::new(own, endpoint.limited()))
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
        match endpoint.share(connector) {
            Ok(shared) => endpoint.open(Some(shared)).await,
            Err((own, reason)) => {
                endpoint.allow_grpc(reason)?;
                Ok(Self::only_grpc(grpc::Channel::connect(own, endpoint.limited()).await?, reason))
            }
        }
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
        let (keep, mut kept) = mpsc::unbounded_channel();
        let (grpc, converted) = grpc::Channel::balance_channel_with_executor(capacity, Keep(keep));
        let balancer = kept.try_recv().expect("tonic has started its balancer");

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
struct Keep(mpsc::UnboundedSender<BoxFuture<()>>);

impl Executor<BoxFuture<()>> for Keep {
    fn execute(&self, task: BoxFuture<()>) {
        _ = self.0.send(task);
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
