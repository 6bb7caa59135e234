//! Chooses between the tunnel and gRPC for each call.

use std::error::Error as _;
use std::sync::Arc;

use http::{Request, Response, request};
use tonic::{ConnectError, body::Body, transport::Error};
use tower::ServiceExt;

use super::exchange::{Exchanges, Failure};
use super::probe::{Prober, Route};
use crate::BoxFuture;
use crate::error::transport_error;
use crate::outgoing::Outgoing;
use crate::stream::broken;
use crate::task::Task;
use crate::wire::OFFER;

pub(super) type Outcome = Result<Response<Body>, Error>;

pub(super) struct Paths {
    pub(super) exchanges: Exchanges,
    pub(super) choice: Choice,
}

pub(super) enum Choice {
    /// A channel that the application has built.
    Tunnel(ucrpc_rpc::Channel),
    Either(Arc<Prober>, tonic::transport::Channel),
}

impl Paths {
    pub(super) fn route(&self) -> Route {
        match &self.choice {
            Choice::Tunnel(tunnel) => Route::through(tunnel),
            Choice::Either(prober, _) => prober.route(),
        }
    }

    pub(super) fn call(self: &Arc<Self>, request: Request<Body>) -> BoxFuture<Outcome> {
        let (head, body) = request.into_parts();
        let body = Outgoing::new(body);
        if body.is_whole() {
            return Box::pin(self.clone().send(head, body));
        }

        // A caller may feed its requests before it polls for the response again.
        let task = Task::new(self.exchanges.runtime.spawn(self.clone().send(head, body)));
        Box::pin(async { task.await.map_err(transport_error)? })
    }

    async fn send(self: Arc<Self>, head: request::Parts, mut body: Outgoing) -> Outcome {
        let (prober, grpc) = match &self.choice {
            Choice::Either(prober, grpc) => (prober, grpc),
            Choice::Tunnel(tunnel) => {
                return self.exchanges.call(tunnel, &head, body).await.map_err(|failure| match failure {
                    Failure::NotRun(cause, _) => transport_error(broken(cause)),
                    Failure::Final(error) => transport_error(error),
                });
            }
        };

        // If the tunnel has ended, the next server may have one too.
        for _ in 0..2 {
            let Some(tunnel) = prober.tunnel().await else { break };
            match self.exchanges.call(&tunnel, &head, body).await {
                Ok(response) => return Ok(response),
                Err(Failure::Final(error)) => return Err(transport_error(error)),
                Err(Failure::NotRun(cause, unsent)) => {
                    body = *unsent;
                    // tonic has none of ucrpc's limits, so only this call moves.
                    if cause.code() == ucrpc_rpc::Code::ELIMIT {
                        break;
                    }
                    prober.on_break(&tunnel, &cause);
                }
            }
        }
        // The box keeps this future small for calls through the tunnel, which copy it.
        Box::pin(over_grpc(prober, grpc, Request::from_parts(head, Body::new(body)))).await
    }
}

async fn over_grpc(prober: &Arc<Prober>, grpc: &tonic::transport::Channel, request: Request<Body>) -> Outcome {
    let mut outcome = grpc.clone().oneshot(request).await;
    match &mut outcome {
        Ok(response) => {
            if response.headers_mut().remove(&OFFER).is_some() {
                prober.on_offer();
            }
        }
        Err(error) => {
            if error.source().is_some_and(|source| source.is::<ConnectError>()) {
                prober.on_server_down();
            }
        }
    }
    outcome
}
