//! The protocols that a server speaks next to brpc's.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use ucrpc_transport::{Connection, framing::Framer, log};

use super::age::{Age, AgeTimer};
use super::auth::recheck::{Checked, Recheck};
use super::metrics::monitor::{Monitor, Stay};
use crate::call::Peer;
use crate::call::shutdown::{ServerPhase, Ticket};

/// Protocols by the names of their framers.
pub(super) type Protocols = Vec<(&'static str, Arc<dyn Protocol>)>;

/// Another protocol on a server's ports: see [`ServerBuilder::protocol`](crate::server::ServerBuilder::protocol). The
/// first bytes that a client sends decide which protocol serves it.
pub trait Protocol: Send + Sync + 'static {
    /// Recognises the protocol, and finds the ends of its frames. Its name identifies the protocol.
    fn framer(&self) -> Arc<dyn Framer>;

    /// All framers of a protocol that has several forms, such as HTTP/1 and HTTP/2. Default: [`Self::framer`] alone.
    /// [`ConnectionInfo::framing`](ucrpc_transport::ConnectionInfo::framing) names the one that has recognised a client.
    fn framers(&self) -> Vec<Arc<dyn Framer>> {
        vec![self.framer()]
    }

    /// Serves a connection, as a local task of its dispatcher. The future should end soon after
    /// [`Monitor::stopping`] is ready, because the server stops, the connection has reached its maximum age, or its client's
    /// certificate is no longer trusted. At the end of the grace period, the server drops it.
    /// [`Monitor::calls`] lets it call services.
    fn serve(&self, connection: Connection, server: Monitor) -> Pin<Box<dyn Future<Output = ()>>>;
}

/// Serves a connection of another protocol until it ends, its age or its certificate has expired, or the server has stopped.
pub(crate) async fn serve(protocol: Arc<dyn Protocol>, mut ticket: Ticket, connection: Connection, server: Monitor) {
    ticket.observe(&connection.sender());
    let inner = server.server.clone();
    let dispatcher = connection.dispatcher();
    let mut timer = inner.max_age.start(&dispatcher);
    // Credentials come with each call of these protocols, so only the certificate belongs to the connection.
    let peer = Arc::new(Peer::new(&inner.life, &connection.sender(), inner.limits.max_body_size));
    let mut recheck = peer.certificate().and_then(|_| Recheck::start(&inner, &peer, dispatcher.clone()));
    let own = (timer.is_some() || recheck.is_some()).then(Arc::<Stay>::default);
    let mut serving = protocol.serve(connection, Monitor { connection: own.clone(), ..server });

    let mut staying = own.clone().map(Staying);
    poll_fn(|cx| {
        ticket.note(cx);
        let phase = inner.life.phase();
        if let Some(Poll::Ready(Checked::Refused(status))) =
            recheck.as_mut().map(|recheck| recheck.poll(&inner, &peer, cx))
        {
            log!(info, peer = peer.remote(), %status, "a connected client is no longer admitted");
            own.iter().for_each(|own| _ = own.refusal.set(status.clone()));
            recheck = None;
            timer = Some(AgeTimer::old(inner.rechecks.grace, dispatcher.clone()));
        }
        let age = timer.as_mut().map_or(Age::Young, |timer| timer.poll(cx));
        if phase == ServerPhase::Stopped {
            return Poll::Ready(());
        }
        if age == Age::Expired {
            // HTTP/2 uses this poll to tell an idle client which of its calls was the last.
            own.iter().for_each(|own| own.life.advance(ServerPhase::Stopped));
            _ = serving.as_mut().poll(cx);
            return Poll::Ready(());
        }

        if phase == ServerPhase::Draining || age == Age::Old {
            drop(staying.take());
        }
        serving.as_mut().poll(cx)
    })
    .await;
}

impl Monitor {
    /// See [`crate::__private::has_expired`].
    pub(crate) fn has_expired(&self) -> bool {
        self.connection.as_ref().is_some_and(|own| own.life.phase() == ServerPhase::Stopped)
    }
}

/// Dropping this makes [`Monitor::stopping`] ready for one connection, also in tasks that outlive it.
struct Staying(Arc<Stay>);

impl Drop for Staying {
    fn drop(&mut self) {
        self.0.life.advance(ServerPhase::Draining);
    }
}
