//! What the requests of one connection share, in HTTP/1 and in HTTP/2.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response};
use ucrpc_rpc::{Status, server::Monitor};
use ucrpc_transport::Connection;

use crate::{
    config::Http,
    elsewhere,
    pages::{self, Alive, Visitor},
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

    /// Makes a page on the background dispatcher.
    pub(crate) async fn page(self: &Arc<Self>, request: Request<()>) -> Result<Response<Full<Bytes>>, Status> {
        let visit = self.clone();
        let making = async move {
            if request.uri().path() == "/livez" {
                visit.alive.wait_for(&visit.server).await;
            }
            Ok(pages::answer(&request, &visit.visitor, &visit.server))
        };
        elsewhere::on(&self.server.background()?, making).await
    }
}
