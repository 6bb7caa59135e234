//! Chooses between the tunnel and gRPC for each call.

use std::error::Error as _;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, request};
use tokio::sync::Semaphore;
use tokio::time::Timeout;
use tonic::{ConnectError, TimeoutExpired, body::Body, transport::Error};
use tower::ServiceExt;

use super::exchange::{Exchanges, Failure};
use super::probe::{Known, Prober};
use super::route::Route;
use crate::BoxFuture;
use crate::error::transport_error;
use crate::offer::OFFER;
use crate::outgoing::Outgoing;
use crate::stream::broken;
use crate::task::Task;

type Outcome = Result<Response<Body>, Error>;

/// How many bytes of unanswered unary requests a channel sends with their heads. A server holds those while they wait for its
/// concurrency limits. Further requests send their data when it has admitted them, which costs a round trip.
const MAX_UNANSWERED: usize = 16 << 20;

/// A shorter request is not counted, because a waiting call takes about as much memory by itself.
const COUNTED_FROM: usize = 4 << 10;

pub(super) struct Paths {
    pub(super) exchanges: Exchanges,
    pub(super) choice: Choice,
    /// What is left of [`MAX_UNANSWERED`].
    unanswered: Arc<Semaphore>,
}

pub(super) enum Choice {
    /// A channel that the application has built.
    Tunnel(ucrpc_rpc::Channel),
    Either(Arc<Prober>),
}

impl Paths {
    pub(super) fn new(exchanges: Exchanges, choice: Choice) -> Self {
        Self { exchanges, choice, unanswered: Arc::new(Semaphore::new(MAX_UNANSWERED)) }
    }

    pub(super) fn route(&self) -> Route {
        match &self.choice {
            Choice::Tunnel(tunnel) => Route::through(tunnel),
            Choice::Either(prober) => prober.route(),
        }
    }

    pub(super) fn call(self: &Arc<Self>, request: Request<Body>) -> BoxFuture<Outcome> {
        let (head, body) = request.into_parts();
        let mut body = Outgoing::new(body);
        if body.unary_len() >= COUNTED_FROM && self.may_hold_back() {
            if let Ok(permit) = self.unanswered.clone().try_acquire_many_owned(body.unary_len() as u32) {
                let this = self.clone();
                return Box::pin(async move {
                    let _permit = permit;
                    this.send(head, body).await
                });
            }
            body.is_excess = true;
        } else if body.is_whole() {
            return Box::pin(self.clone().send(head, body));
        }

        // The handler must get the body even if the caller does not poll for the response meanwhile.
        let task = Task::new(self.exchanges.runtime.spawn(self.clone().send(head, body)));
        Box::pin(async { task.await.map_err(transport_error)? })
    }

    fn may_hold_back(&self) -> bool {
        matches!(&self.choice, Choice::Either(prober) if !matches!(prober.known(), Known::Grpc))
    }

    async fn send(self: Arc<Self>, head: request::Parts, body: Outgoing) -> Outcome {
        let open = match &self.choice {
            Choice::Either(prober) => match prober.known() {
                Known::Tunnel(tunnel) => Some(tunnel),
                // tonic has its own timer.
                Known::Grpc => return Box::pin(over_grpc(prober, head, body)).await,
                Known::Nothing => None,
            },
            Choice::Tunnel(_) => None,
        };

        let Some(limit) = self.exchanges.options.time_limit(&head.headers) else {
            return self.attempt(open, head, body).await;
        };
        self.timeout(limit, self.attempt(open, head, body)).await.map_err(|_| transport_error(TimeoutExpired(())))?
    }

    /// Tries the paths in turn, beginning with a tunnel that is `open`.
    async fn attempt(
        &self,
        mut open: Option<Arc<ucrpc_rpc::Channel>>,
        head: request::Parts,
        mut body: Outgoing,
    ) -> Outcome {
        let prober = match &self.choice {
            Choice::Either(prober) => prober,
            Choice::Tunnel(tunnel) => {
                return self.exchanges.call(tunnel, &head, body).await.map_err(|failure| match failure {
                    Failure::NotRun(cause, _) => transport_error(broken(cause)),
                    Failure::Final(error) => transport_error(error),
                });
            }
        };

        // If the tunnel has ended, the next server may have one too.
        for is_last in [false, true] {
            if open.is_none() {
                open = Box::pin(self.await_tunnel(prober, &head)).await;
            }
            let Some(tunnel) = open.take() else { break };
            match self.exchanges.call(&tunnel, &head, body).await {
                Ok(response) => return Ok(response),
                Err(Failure::Final(error)) => return Err(transport_error(error)),
                Err(Failure::NotRun(cause, unsent)) => {
                    body = *unsent;
                    // tonic has none of ucrpc's limits, so only this call moves.
                    let is_limit = cause.code() == ucrpc_rpc::Code::ELIMIT;
                    if !is_limit {
                        prober.on_break(&tunnel, &cause);
                    }
                    if prober.fallback.is_none() && (is_limit || is_last) {
                        return Err(transport_error(broken(cause)));
                    } else if is_limit {
                        break;
                    }
                }
            }
        }
        // The boxes keep this future small for calls through the tunnel, which copy it.
        Box::pin(over_grpc(prober, head, body)).await
    }

    /// Leaves half of the call's time for gRPC, so that it does not fail because RDMA is slow to start.
    async fn await_tunnel(&self, prober: &Arc<Prober>, head: &request::Parts) -> Option<Arc<ucrpc_rpc::Channel>> {
        match self.exchanges.options.time_limit(&head.headers).filter(|_| prober.fallback.is_some()) {
            Some(limit) => self.timeout(limit / 2, prober.tunnel()).await.ok()?,
            None => prober.tunnel().await,
        }
    }

    fn timeout<F: Future>(&self, limit: Duration, work: F) -> Pin<Box<Timeout<F>>> {
        let _timers = self.exchanges.runtime.enter();
        Box::pin(tokio::time::timeout(limit, work))
    }
}

async fn over_grpc(prober: &Arc<Prober>, head: request::Parts, body: Outgoing) -> Outcome {
    let Some(fallback) = &prober.fallback else { return Err(prober.refusal()) };
    let mut outcome = fallback.channel().oneshot(Request::from_parts(head, Body::new(body))).await;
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
