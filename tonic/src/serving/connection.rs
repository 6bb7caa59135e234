//! Does for a connection of the tunnel what tonic's server does around the application's service, in the same order.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use http::{Request, Response};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::transport::server::TcpConnectInfo;
use tonic::{Status, TimeoutExpired, body::Body};
use tower::{Service, load_shed::error::Overloaded};
use tracing::{Instrument, Span};
use ucrpc_rpc::__private::tunnel::tcp_addresses;
use ucrpc_rpc::call::Peer;
use ucrpc_transport::{__private::Mutex, log};

use super::addresses::{Addresses, Lease};
use super::app::App;
use super::caller::Caller;
use super::settings::Settings;
use crate::BoxError;
use crate::wire::Reset;

pub(super) enum Readiness {
    Ready(App, Option<OwnedSemaphorePermit>),
    Overloaded,
    Failed(BoxError),
}

pub(super) struct Connection {
    pub(super) settings: Arc<Settings>,
    /// Each call takes a clone. A layer need not be `Sync`.
    app: Mutex<App>,
    addresses: Lease,
    caller: Caller,
    /// For the calls that have no response yet.
    calls: Option<Arc<Semaphore>>,
    /// For the calls whose bodies have not ended.
    streams: Option<Arc<Semaphore>>,
}

impl Connection {
    pub(super) fn new(
        peer: &Peer,
        app: App,
        settings: Arc<Settings>,
        live: &Addresses,
    ) -> Result<Arc<Self>, ucrpc_rpc::Status> {
        let addresses = tcp_addresses(peer);
        if addresses.is_none() && settings.needs_socket {
            return Err(ucrpc_rpc::Status::permission_denied("this server takes only the clients of its TCP port"));
        }
        if let Some(info) = peer.connection() {
            settings.options.check_pings(info)?;
        }

        Ok(Arc::new(Self {
            app: Mutex::new(app),
            addresses: live.lease(TcpConnectInfo {
                local_addr: addresses.map(|addresses| addresses.local),
                remote_addr: addresses.map(|addresses| addresses.peer),
            }),
            caller: Caller { connection: peer.connection().cloned().map(Arc::new), is_tunnelled: true },
            calls: settings.max_calls.map(|max| Arc::new(Semaphore::new(max))),
            streams: settings.max_streams.map(|max| Arc::new(Semaphore::new(max as usize))),
            settings,
        }))
    }

    /// Waits until `max_concurrent_streams` allows another call.
    pub(super) async fn admit(&self) -> Option<OwnedSemaphorePermit> {
        self.streams.clone()?.acquire_owned().await.ok()
    }

    /// Waits for the concurrency limit and for the layers.
    pub(super) async fn ready(&self) -> Readiness {
        let sheds_load = self.settings.sheds_load;
        let permit = match self.calls.clone() {
            Some(calls) if sheds_load => match calls.try_acquire_owned() {
                Ok(permit) => Some(permit),
                Err(_) => return Readiness::Overloaded,
            },
            Some(calls) => calls.acquire_owned().await.ok(),
            None => None,
        };

        let mut app = self.app.lock().clone();
        let polled = poll_fn(|cx| match app.poll_ready(cx) {
            Poll::Pending if !sheds_load => Poll::Pending,
            polled => Poll::Ready(polled),
        });
        match polled.await {
            Poll::Ready(Ok(())) => Readiness::Ready(app, permit),
            Poll::Ready(Err(error)) => Readiness::Failed(error),
            Poll::Pending => Readiness::Overloaded,
        }
    }

    pub(super) async fn respond(&self, readiness: Readiness, request: Request<Body>) -> Result<Response<Body>, Reset> {
        let status = match readiness {
            Readiness::Ready(app, _permit) => match self.call(app, request).await {
                Ok(response) => return Ok(response),
                Err(error) => Status::try_from_error(error),
            },
            Readiness::Overloaded => Status::try_from_error(Overloaded::new().into()),
            // tonic looks for a status only in the error of a call.
            Readiness::Failed(error) => Err(error),
        };

        status.map(Status::into_http).map_err(|error| {
            log!(debug, "a service has failed: {error}");
            Reset::Failed
        })
    }

    async fn call(&self, mut app: App, mut request: Request<Body>) -> Result<Response<Body>, BoxError> {
        request.extensions_mut().insert(self.addresses.info.clone());
        request.extensions_mut().insert(self.caller.clone());

        let mut span = Span::none();
        if let Some(trace) = &self.settings.trace {
            let (head, body) = request.into_parts();
            let bare = Request::from_parts(head, ());
            span = trace(&bare);
            request = bare.map(|()| body);
        }

        let limit = self.settings.options.time_limit(request.headers());
        let call = app.call(request).instrument(span);
        match limit {
            Some(limit) => tokio::time::timeout(limit, call).await.map_err(|_| TimeoutExpired(()))?,
            None => call.await,
        }
    }
}
