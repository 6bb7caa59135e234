//! Checks a connection's credentials and certificate again and again, because both can expire or be revoked while it is open.
//!
//! A client may send newer credentials, which replace the former ones at the next check if they prove the same identity. Otherwise a
//! guest's token would keep the streams of a revoked administrator alive.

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

/// Returns the credentials that the authenticator has accepted, and their identity.
type Asking = Pin<Box<dyn Future<Output = Result<(Bytes, Identity), Status>> + Send>>;

/// The checks of one connection.
pub(in crate::server) struct Recheck {
    /// What the authenticator has accepted.
    pub(in crate::server) credentials: Option<Bytes>,
    /// The last credentials that the client has sent to replace those.
    renewal: Option<Bytes>,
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
            renewal: None,
            due: jittered(every),
            alarm: Alarm::default(),
            asking: None,
            dispatcher,
        }))
    }

    /// Keeps new credentials for the next check. So a client can try only one token in each period, however many it sends.
    pub(in crate::server) fn renew(&mut self, credentials: &[u8]) {
        self.renewal = Some(Bytes::copy_from_slice(credentials));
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
                match verdict {
                    Ok((credentials, identity)) => {
                        self.credentials = Some(credentials);
                        return Poll::Ready(Ok(identity));
                    }
                    Err(status) if status.code() == Code::ERPCAUTH => return Poll::Ready(Err(status)),
                    Err(_) => {}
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
                let renewal = self.renewal.clone().filter(|renewal| *renewal != credentials);
                Box::pin(async move {
                    // The former credentials alone decide after any failure of the renewal. A client could choose one on which the
                    // authenticator never decides.
                    if let Some(renewal) = renewal
                        && let Some(identity) = server.confirm(renewal.clone(), &peer, &on).await
                    {
                        return Ok((renewal, identity));
                    }
                    server.identify(credentials.clone(), &peer, &on).await.map(|identity| (credentials, identity))
                })
            });
        }
    }
}
