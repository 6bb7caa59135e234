//! What the requests of one connection share, in HTTP/1 and in HTTP/2.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response};
use ucrpc_rpc::{__private::workers_respond, server::Monitor};
use ucrpc_transport::{Connection, lock::Mutex};

use crate::{
    Http,
    metrics::FRESH,
    pages::{self, Visitor},
};

pub(crate) struct Visit {
    pub(crate) server: Monitor,
    visitor: Visitor,
    alive: Arc<Alive>,
    #[cfg(any(feature = "grpc", feature = "json"))]
    pub(crate) calls: ucrpc_rpc::server::Calls,
    #[cfg(feature = "grpc")]
    pub(crate) reflection: Option<Arc<crate::grpc::Reflection>>,
    #[cfg(feature = "json")]
    json: crate::json::Json,
}

impl Visit {
    pub(crate) fn new(http: &Http, connection: &Connection, server: Monitor) -> Self {
        #[cfg_attr(not(feature = "json"), allow(unused_mut))]
        let mut visitor = Visitor::new(connection.info(), http.has_pages, http.latest.clone(), http.channels.clone());
        #[cfg(feature = "json")]
        {
            visitor.has_json = http.json.is_on;
        }
        Self {
            visitor,
            alive: http.alive.clone(),
            #[cfg(any(feature = "grpc", feature = "json"))]
            calls: server.calls(&connection.sender()),
            #[cfg(feature = "grpc")]
            reflection: http.reflection.clone(),
            #[cfg(feature = "json")]
            json: http.json.clone(),
            server,
        }
    }

    /// Who answers a request whose path names a method.
    #[cfg(feature = "json")]
    pub(crate) fn json_for<B>(&self, request: &Request<B>) -> Option<&crate::json::Json> {
        let (service, _) = crate::call::names(request.uri().path())?;
        (self.json.is_on && service != "vars").then(|| self.json.prepared(&self.server))
    }

    pub(crate) async fn page(&self, request: Request<()>) -> Response<Full<Bytes>> {
        if request.uri().path() == "/livez" {
            self.alive.wait_for(&self.server).await;
        }
        pages::answer(&request, &self.visitor, &self.server)
    }
}

/// When all dispatchers were last seen working. Clients share this, so that many of them do not keep the dispatchers busy.
#[derive(Default)]
pub(crate) struct Alive(Mutex<Option<Instant>>);

impl Alive {
    /// Waits until each dispatcher works, and one worker if the server has a pool, unless all did so a moment ago.
    async fn wait_for(&self, server: &Monitor) {
        let seen = || self.0.lock();
        if seen().is_some_and(|at| at.elapsed() < FRESH) {
            return;
        }
        for dispatcher in server.dispatchers() {
            // This does not end while a handler blocks the dispatcher.
            dispatcher.sleep_until(Instant::now() + Duration::from_millis(1)).await;
        }
        workers_respond(server).await;
        *seen() = Some(Instant::now());
    }
}
