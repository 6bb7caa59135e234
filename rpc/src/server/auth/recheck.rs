//! Checks a connection's credentials and certificate again and again, because both can expire or be revoked while it is open.
//!
//! A client may send newer credentials, which replace the former ones at the next check if they prove the same identity. Otherwise a
//! guest's token would keep the streams of a revoked administrator alive.
//!
//! A renewal travels behind the connection's other frames, and so may come after the former credentials were refused. So the grace period
//! ends with one more check, in which only a renewal counts.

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

/// The result of a check.
pub(in crate::server) enum Checked {
    Accepted(Identity),
    /// The grace period begins.
    Refused(Status),
    /// The grace period is over, and no renewal has saved the connection.
    Expired,
}

/// The checks of one connection.
pub(in crate::server) struct Recheck {
    /// What the authenticator has accepted.
    pub(in crate::server) credentials: Option<Bytes>,
    /// The last credentials that the client has sent to replace those.
    renewal: Option<Bytes>,
    /// The next check ends the grace period.
    is_refused: bool,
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
            is_refused: false,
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

    /// Ready with the result of the next check.
    pub(in crate::server) fn poll(
        &mut self,
        server: &Arc<ServerInner>,
        peer: &Arc<Peer>,
        cx: &mut Context<'_>,
    ) -> Poll<Checked> {
        loop {
            if let Some(asking) = &mut self.asking {
                let verdict = ready!(asking.as_mut().poll(cx));
                self.asking = None;
                match verdict {
                    Ok((credentials, identity)) => {
                        (self.credentials, self.is_refused) = (Some(credentials), false);
                        return Poll::Ready(Checked::Accepted(identity));
                    }
                    Err(status) if status.code() == Code::ERPCAUTH => return Poll::Ready(self.refuse(server, status)),
                    Err(_) => {}
                }
            }
            ready!(self.alarm.poll(&self.dispatcher, self.due, cx));
            // The timers of a dispatcher that has stopped fire at once.
            self.due = server.rechecks.every.filter(|_| self.due <= Some(Instant::now())).and_then(jittered);

            if let Some((tls, certificate)) = server.tls.as_ref().zip(peer.certificate())
                && let Err(error) = check_client(tls, certificate)
            {
                return Poll::Ready(self.refuse(server, Status::unauthenticated(error.to_string())));
            }
            match self.credentials.clone() {
                Some(credentials) => self.asking = Some(self.ask(credentials, server.clone(), peer.clone())),
                None if self.is_refused => return Poll::Ready(Checked::Expired),
                None => {}
            }
        }
    }

    fn refuse(&mut self, server: &ServerInner, status: Status) -> Checked {
        if std::mem::replace(&mut self.is_refused, true) {
            return Checked::Expired;
        }
        self.due = Instant::now().checked_add(server.rechecks.grace);
        Checked::Refused(status)
    }

    fn ask(&self, credentials: Bytes, server: Arc<ServerInner>, peer: Arc<Peer>) -> Asking {
        let (on, is_last_chance) = (self.dispatcher.clone(), self.is_refused);
        let renewal = self.renewal.clone().filter(|renewal| *renewal != credentials);
        Box::pin(async move {
            if let Some(renewal) = &renewal
                && let Some(identity) = server.confirm(renewal.clone(), &peer, &on).await
            {
                return Ok((renewal.clone(), identity));
            }
            if is_last_chance {
                return Err(Code::ERPCAUTH.into());
            }

            // The former credentials alone decide after any failure of the renewal. A client could choose one on which the
            // authenticator never decides.
            let verdict = server.identify(credentials.clone(), &peer, &on).await;
            let is_ignored = renewal.is_some() && peer.any_identity().is_some_and(|known| !server.can_compare(known));
            verdict.map(|identity| (credentials, identity)).map_err(|status| explain(status, is_ignored))
        })
    }
}

/// Adds the remedy to a refusal if the server has ignored a renewal.
fn explain(status: Status, has_ignored_renewal: bool) -> Status {
    if !has_ignored_renewal {
        return status;
    }
    let remedy =
        "to accept renewed credentials, the server needs `ServerBuilder::same_identity` for its type of identity";
    Status::new(status.code(), format!("{} ({remedy})", status.message()))
}
