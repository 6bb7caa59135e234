//! The service that generated clients call.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{HeaderValue, Request, Response};
use tokio::runtime::Handle;
use tonic::{body::Body, transport::Error};
use tower::limit::{ConcurrencyLimitLayer, RateLimitLayer};
use tower::{Service, ServiceBuilder, buffer::Buffer};

#[cfg(target_os = "linux")]
use super::exchange::Exchanges;
#[cfg(target_os = "linux")]
use super::paths::{Choice, Paths};
use super::route::Route;
use crate::error::transport_error;
use crate::offer::OFFER;
use crate::options::{AGENT, Options};
use crate::{BoxError, BoxFuture};

type Outcome = Result<Response<Body>, Error>;

/// tonic's default for the calls that wait for a limit.
const BUFFER_SIZE: usize = 1024;

/// Replaces [`tonic::transport::Channel`]. It calls through the tunnel if its server has one, and otherwise with gRPC.
///
/// A call moves from a broken tunnel to gRPC only if it has certainly not run. Clones are cheap, and share the connections.
#[derive(Clone)]
pub struct Channel(Kind);

#[derive(Clone)]
enum Kind {
    #[cfg(target_os = "linux")]
    Direct(Arc<Paths>),
    /// Calls wait in a queue for limits that count both paths together.
    #[cfg(target_os = "linux")]
    Limited(Arc<Paths>, Buffer<Request<Body>, BoxFuture<Outcome>>),
    /// There will never be a tunnel, for this reason.
    Grpc(tonic::transport::Channel, &'static str),
}

#[derive(Clone, Copy, Default)]
pub(super) struct Limits {
    pub(super) concurrency: Option<usize>,
    pub(super) rate: Option<(u64, Duration)>,
    pub(super) buffer_size: Option<usize>,
}

impl Channel {
    /// Says what carries new calls, and the reason if that is gRPC. tonic has no such method.
    ///
    /// A channel that was made from a cluster describes one of its connections.
    pub fn transport(&self) -> Route {
        match &self.0 {
            #[cfg(target_os = "linux")]
            Kind::Direct(paths) | Kind::Limited(paths, _) => paths.route(),
            Kind::Grpc(_, reason) => Route::Grpc((*reason).to_owned()),
        }
    }

    #[cfg(target_os = "linux")]
    pub(super) fn with_paths(paths: Paths, limits: Limits) -> Self {
        let paths = Arc::new(paths);
        if limits.concurrency.is_none() && limits.rate.is_none() {
            return Self(Kind::Direct(paths));
        }

        let called = paths.clone();
        let limited = ServiceBuilder::new()
            .boxed()
            .option_layer(limits.concurrency.map(ConcurrencyLimitLayer::new))
            .option_layer(limits.rate.map(|(calls, period)| RateLimitLayer::new(calls, period)))
            .service_fn(move |request| called.call(request));
        Self(Kind::Limited(paths, Buffer::new(limited, limits.buffer_size.unwrap_or(BUFFER_SIZE))))
    }

    pub(super) fn only_grpc(grpc: tonic::transport::Channel, reason: &'static str) -> Self {
        crate::platform::log!(info, "a channel's calls take gRPC ({reason})");
        Self(Kind::Grpc(grpc, reason))
    }
}

/// Sends all calls through the tunnel on a channel of ucrpc, such as a cluster. It never falls back to gRPC.
///
/// That channel's settings apply. Give it `timeout(None)`, or else responses must begin within 5 s, and raise `max_streams` if a
/// connection may have more than 10,000 streams. Handlers see the authority `localhost`. Streams have ucrpc's flow control, so they fail
/// if too many messages lie unread.
///
/// Such a channel sends all requests at once, because data that came later would escape its timeout and retries, and could exceed the
/// limit for unread messages. Wrap it in tower's `ConcurrencyLimit`. Otherwise only ucrpc's limits for running calls bound its
/// requests.
///
/// # Panics
///
/// Outside of a tokio runtime.
#[cfg(target_os = "linux")]
impl From<ucrpc_rpc::Channel> for Channel {
    fn from(tunnel: ucrpc_rpc::Channel) -> Self {
        let exchanges = Exchanges {
            origin: "http://localhost".to_owned(),
            agent: HeaderValue::from_static(AGENT),
            options: Options::default(),
            runtime: Handle::current(),
        };
        Self::with_paths(Paths::new(exchanges, Choice::Tunnel(tunnel)), Limits::default())
    }
}

/// Wraps a channel that a library has made with tonic itself. Its calls take gRPC.
impl From<tonic::transport::Channel> for Channel {
    fn from(grpc: tonic::transport::Channel) -> Self {
        Self::only_grpc(grpc, "tonic itself has made the channel")
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        match &mut self.0 {
            #[cfg(target_os = "linux")]
            Kind::Direct(_) => Poll::Ready(Ok(())),
            #[cfg(target_os = "linux")]
            Kind::Limited(_, queue) => queue.poll_ready(cx).map_err(unbox),
            Kind::Grpc(grpc, _) => grpc.poll_ready(cx),
        }
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        ResponseFuture(match &mut self.0 {
            #[cfg(target_os = "linux")]
            Kind::Direct(paths) => paths.call(request),
            #[cfg(target_os = "linux")]
            Kind::Limited(_, queue) => {
                let call = queue.call(request);
                Box::pin(async { call.await.map_err(unbox) })
            }
            Kind::Grpc(grpc, _) => {
                let call = grpc.call(request);
                Box::pin(async {
                    let mut response = call.await?;
                    response.headers_mut().remove(&OFFER);
                    Ok(response)
                })
            }
        })
    }
}

fn unbox(error: BoxError) -> Error {
    error.downcast().map_or_else(transport_error, |error| *error)
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel").finish()
    }
}

/// The response to a call of a [`Channel`]. Dropping it cancels the call.
pub struct ResponseFuture(BoxFuture<Outcome>);

impl Future for ResponseFuture {
    type Output = Result<Response<Body>, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(cx)
    }
}

impl fmt::Debug for ResponseFuture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResponseFuture").finish()
    }
}
