//! Opens channels outside Linux, where there is only gRPC.

use tonic::transport::{self as grpc, Error};

use super::Endpoint;
use crate::calling::channel::Channel;
use crate::calling::connector::Connector;

const REASON: &str = "the tunnel needs Linux";

impl Endpoint {
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        Some(REASON)
    }

    /// There is an obstacle, so no connector gets here.
    pub(super) async fn open(&self, _: Option<Connector>) -> Result<Channel, Error> {
        self.allow_grpc(REASON)?;
        Ok(Channel::only_grpc(self.limited().connect().await?, REASON))
    }

    pub(super) fn open_lazily(&self, _: Option<Connector>) -> Channel {
        self.on_grpc(REASON, || self.limited().connect_lazy())
    }

    pub(super) fn forbids_grpc(&self) -> bool {
        self.options.require_rdma == Some(true)
    }

    pub(super) fn refuse_tls(&self, _: &'static str) -> Option<grpc::Channel> {
        self.options.tls.clone().map(|tls| match tls {})
    }
}
