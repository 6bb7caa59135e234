//! Checks a connection's credentials and certificate again and again, because both can expire or be revoked while it is open.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use ucrpc_transport::{__private::check_client, Dispatcher};

use crate::alarm::Alarm;
use crate::call::{Identity, Peer};
use crate::server::age::jittered;
use crate::server::shared::ServerInner;
use crate::{Code, Status};

type Asking = Pin<Box<dyn Future<Output = Result<Identity, Status>> + Send>>;

/// The checks of one connection.
pub(in crate::server) struct Recheck {
    /// What the authenticator has accepted.
    pub(in crate::server) credentials: Option<Bytes>,
    due: Option<Instant>,
    alarm: Alarm,
    asking: Option<Asking>,
    dispatcher: Dispatcher,
}

impl Recheck {
    /// `None` if there is nothing to check.
    pub(in crate::server) fn start(server: &ServerInner, peer: &Peer, dispatcher: Dispatcher) -> Option<Box<Self>> {
        let every = server.rechecks.every.filter(|_| server.authenticator.is_some() || peer.certificate().is_some())?;
        Some(Box::new(Self {
            credentials: None,
            due: jittered(every),
            alarm: Alarm::default(),
            asking: None,
            dispatcher,
        }))
    }

    /// Ready with the client's new identity, or with the reason why it is refused now.
    pub(in crate::server) fn poll(
        &mut self,
        server: &Arc<ServerInner>,
        peer: &Arc<Peer>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Identity, Status>> {
        loop {
            if let Some(asking) = &mut self.asking {
                let verdict = ready!(asking.as_mut().poll(cx));
                self.asking = None;
                if !verdict.as_ref().is_err_and(|status| status.code() != Code::ERPCAUTH) {
                    return Poll::Ready(verdict);
                }
            }
            ready!(self.alarm.poll(&self.dispatcher, self.due, cx));
            // The timers of a dispatcher that has stopped fire at once.
            self.due = server.rechecks.every.filter(|_| self.due <= Some(Instant::now())).and_then(jittered);

            if let Some((tls, certificate)) = server.tls.as_ref().zip(peer.certificate()) {
                check_client(tls, certificate).map_err(|error| Status::unauthenticated(error.to_string()))?;
            }
            self.asking = self.credentials.clone().map(|credentials| -> Asking {
                let server = server.clone();
                let peer = peer.clone();
                let on = self.dispatcher.clone();
                Box::pin(async move { server.identify(credentials, &peer, &on).await })
            });
        }
    }
}
