//! Opens channels that take the tunnel unless something stands in its way.

use std::sync::Arc;

use tokio::runtime::Handle;
use tonic::transport::{self as grpc, Error};

use super::Endpoint;
use crate::calling::channel::Channel;
use crate::calling::connector::Connector;
use crate::calling::dial::Dialler;
use crate::calling::exchange::Exchanges;
use crate::calling::fallback::Fallback;
use crate::calling::paths::{Choice, Paths};
use crate::calling::probe::Prober;
use crate::options::Options;

impl Endpoint {
    pub(super) async fn open(&self, connector: Option<Connector>) -> Result<Channel, Error> {
        if let Some(reason) = self.obstacle() {
            self.allow_grpc(reason)?;
            return Ok(Channel::only_grpc(self.open_grpc(self.limited(), connector).await?, reason));
        }
        if self.options.requires_rdma() {
            let prober = self.prober(None, connector);
            return if prober.tunnel().await.is_some() { Ok(self.with_tunnel(prober)) } else { Err(prober.refusal()) };
        }

        let grpc = self.open_grpc(self.grpc.clone(), connector.clone()).await?;
        let prober = self.prober(Some(grpc), connector);
        prober.tunnel().await;
        Ok(self.with_tunnel(prober))
    }

    pub(super) fn open_lazily(&self, connector: Option<Connector>) -> Channel {
        match self.obstacle() {
            Some(reason) => self.on_grpc(reason, || self.open_grpc_lazily(self.limited(), connector)),
            None => self.with_tunnel(self.prober(None, connector)),
        }
    }

    /// Returns a channel whose calls all fail with `mistake`, if the endpoint has ucrpc's TLS.
    pub(super) fn refuse_tls(&self, mistake: &'static str) -> Option<grpc::Channel> {
        self.options.tls.as_ref()?;
        Some(grpc::Channel::new(self.dialler().refusing(mistake), self.limited()))
    }

    /// Returns true if a channel without the tunnel must fail. `UCRPC_REQUIRE` spares one that the program itself keeps on gRPC.
    pub(super) fn forbids_grpc(&self) -> bool {
        self.options.require_rdma.unwrap_or_else(|| Options::switched_off().is_some() && self.options.requires_rdma())
    }

    /// Why the channel must stay on gRPC.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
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

    fn with_tunnel(&self, prober: Arc<Prober>) -> Channel {
        let scheme = self.origin.scheme_str().unwrap_or_default();
        let authority = self.origin.authority().map_or("", |authority| authority.as_str());
        let exchanges = Exchanges {
            origin: format!("{scheme}://{authority}"),
            agent: self.agent.clone(),
            options: self.options.clone(),
            runtime: Handle::current(),
        };
        Channel::with_paths(Paths::new(exchanges, Choice::Either(prober)), self.limits)
    }

    fn prober(&self, grpc: Option<grpc::Channel>, connector: Option<Connector>) -> Arc<Prober> {
        let dialler = self.dialler().through(connector.clone());
        let this = self.clone();
        let fallback = Fallback::new(grpc, move || this.open_grpc_lazily(this.grpc.clone(), connector.clone()));
        Prober::new(dialler, (!self.options.requires_rdma()).then_some(fallback))
    }

    async fn open_grpc(&self, grpc: grpc::Endpoint, connector: Option<Connector>) -> Result<grpc::Channel, Error> {
        match connector {
            Some(connector) => grpc.connect_with_connector(connector).await,
            None if self.options.tls.is_some() => grpc::Channel::connect(self.dialler(), grpc).await,
            None => grpc.connect().await,
        }
    }

    fn open_grpc_lazily(&self, grpc: grpc::Endpoint, connector: Option<Connector>) -> grpc::Channel {
        match connector {
            Some(connector) => grpc.connect_with_connector_lazy(connector),
            None if self.options.tls.is_some() => grpc::Channel::new(self.dialler(), grpc),
            None => grpc.connect_lazy(),
        }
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
}
