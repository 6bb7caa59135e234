//! The protocols that a server speaks next to brpc's.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use ucrpc_transport::{Connection, framing::Framer};

use super::age::Age;
use super::metrics::monitor::Monitor;
use crate::call::shutdown::{Life, ServerPhase, Ticket};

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
    /// [`Monitor::stopping`] is ready, because the server stops or the connection has reached its maximum age. At the end of the
    /// grace period, the server drops it. [`Monitor::calls`] lets it call services.
    fn serve(&self, connection: Connection, server: Monitor) -> Pin<Box<dyn Future<Output = ()>>>;
}

/// Serves a connection of another protocol until it ends, its age has expired, or the server has stopped.
pub(crate) async fn serve(protocol: Arc<dyn Protocol>, mut ticket: Ticket, connection: Connection, server: Monitor) {
    ticket.observe(&connection.sender());
    let life = server.server.life.clone();
    let mut timer = server.server.max_age.start(&connection.dispatcher());
    let own = timer.is_some().then(Arc::<Life>::default);
    let mut serving = protocol.serve(connection, Monitor { connection: own.clone(), ..server });

    let mut staying = own.clone().map(Staying);
    poll_fn(|cx| {
        ticket.note(cx);
        let phase = life.phase();
        let age = timer.as_mut().map_or(Age::Young, |timer| timer.poll(cx));
        if phase == ServerPhase::Stopped {
            return Poll::Ready(());
        }
        if age == Age::Expired {
            // HTTP/2 uses this poll to tell an idle client which of its calls was the last.
            own.iter().for_each(|own| own.advance(ServerPhase::Stopped));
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
        self.connection.as_ref().is_some_and(|own| own.phase() == ServerPhase::Stopped)
    }
}

/// Dropping this makes [`Monitor::stopping`] ready for one connection, also in tasks that outlive it.
struct Staying(Arc<Life>);

impl Drop for Staying {
    fn drop(&mut self) {
        self.0.advance(ServerPhase::Draining);
    }
}
