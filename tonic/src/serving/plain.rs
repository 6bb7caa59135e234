//! Serves outside Linux, where there is only gRPC.

use std::net::SocketAddr;

use futures_core::Stream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::{net::TcpStream, task::JoinHandle};
use tonic::transport::{self as grpc, Error, server::Connected};

use super::app::App;
use super::settings::Settings;
use crate::BoxError;

pub(super) async fn serve<Io, E>(
    grpc: grpc::Server,
    _: Settings,
    app: App,
    incoming: impl Stream<Item = Result<Io, E>>,
    signal: Option<impl Future<Output = ()>>,
) -> Result<(), Error>
where
    Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    E: Into<BoxError>,
{
    match signal {
        Some(signal) => grpc.serve_with_incoming_shutdown(app, incoming, signal).await,
        None => grpc.serve_with_incoming(app, incoming).await,
    }
}

/// No socket needs sorting, so this has no value.
pub(super) struct Sorter(!);

impl Sorter {
    pub(super) fn start(_: Settings, _: App) -> Option<(Self, JoinHandle<()>)> {
        None
    }

    pub(super) fn sort(&mut self, _: TcpStream) {
        match self.0 {}
    }

    pub(super) async fn next(&mut self) -> Option<(TcpStream, SocketAddr)> {
        match self.0 {}
    }
}
