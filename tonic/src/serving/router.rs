//! A server with its services.

use std::net::SocketAddr;

use axum::response::IntoResponse;
use bytes::Bytes;
use futures_core::Stream;
use http::{Request, Response};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::{Error, server::Connected};
use tonic::{body::Body, server::NamedService, service::Routes};
use tower::{Layer, Service, layer::util::Identity};

use super::builder::Server;
use crate::BoxError;

/// Replaces [`tonic::transport::server::Router`].
#[derive(Clone, Debug)]
pub struct Router<L = Identity> {
    server: Server<L>,
    routes: Routes,
}

impl<L: Clone> Server<L> {
    /// Returns a router with this service.
    pub fn add_service<S>(&mut self, service: S) -> Router<L>
    where
        S: Service<Request<Body>, Error = !> + NamedService + Clone + Send + Sync + 'static,
        S::Response: IntoResponse,
        S::Future: Send + 'static,
    {
        self.add_routes(Routes::new(service))
    }

    /// Returns a router with this service, or an empty one.
    pub fn add_optional_service<S>(&mut self, service: Option<S>) -> Router<L>
    where
        S: Service<Request<Body>, Error = !> + NamedService + Clone + Send + Sync + 'static,
        S::Response: IntoResponse,
        S::Future: Send + 'static,
    {
        self.add_routes(Routes::default()).add_optional_service(service)
    }

    /// Returns a router with these routes.
    pub fn add_routes(&mut self, routes: Routes) -> Router<L> {
        Router { server: self.clone(), routes }
    }
}

impl<L> Router<L> {
    /// Adds a service.
    pub fn add_service<S>(self, service: S) -> Self
    where
        S: Service<Request<Body>, Error = !> + NamedService + Clone + Send + Sync + 'static,
        S::Response: IntoResponse,
        S::Future: Send + 'static,
    {
        Self { routes: self.routes.add_service(service), ..self }
    }

    /// Adds a service, if there is one.
    pub fn add_optional_service<S>(self, service: Option<S>) -> Self
    where
        S: Service<Request<Body>, Error = !> + NamedService + Clone + Send + Sync + 'static,
        S::Response: IntoResponse,
        S::Future: Send + 'static,
    {
        match service {
            Some(service) => self.add_service(service),
            None => self,
        }
    }

    /// Serves the routes: see [`Server::serve`].
    pub async fn serve<B>(self, address: SocketAddr) -> Result<(), Error>
    where
        L: Layer<Routes>,
        L::Service: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        <L::Service as Service<Request<Body>>>::Future: Send,
        <L::Service as Service<Request<Body>>>::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        self.server.serve(address, self.routes.prepare()).await
    }

    /// Serves the routes: see [`Server::serve_with_shutdown`].
    pub async fn serve_with_shutdown<F, B>(self, address: SocketAddr, signal: F) -> Result<(), Error>
    where
        L: Layer<Routes>,
        L::Service: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        <L::Service as Service<Request<Body>>>::Future: Send,
        <L::Service as Service<Request<Body>>>::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
        F: Future<Output = ()>,
    {
        self.server.serve_with_shutdown(address, self.routes.prepare(), signal).await
    }

    /// Serves the routes: see [`Server::serve_with_incoming`].
    pub async fn serve_with_incoming<I, Io, E, B>(self, incoming: I) -> Result<(), Error>
    where
        L: Layer<Routes>,
        L::Service: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        <L::Service as Service<Request<Body>>>::Future: Send,
        <L::Service as Service<Request<Body>>>::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
        I: Stream<Item = Result<Io, E>>,
        Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
        E: Into<BoxError>,
    {
        self.server.serve_with_incoming(self.routes.prepare(), incoming).await
    }

    /// Serves the routes: see [`Server::serve_with_incoming_shutdown`].
    pub async fn serve_with_incoming_shutdown<I, Io, E, F, B>(self, incoming: I, signal: F) -> Result<(), Error>
    where
        L: Layer<Routes>,
        L::Service: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        <L::Service as Service<Request<Body>>>::Future: Send,
        <L::Service as Service<Request<Body>>>::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
        I: Stream<Item = Result<Io, E>>,
        Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
        E: Into<BoxError>,
        F: Future<Output = ()>,
    {
        self.server.serve_with_incoming_shutdown(self.routes.prepare(), incoming, signal).await
    }
}
