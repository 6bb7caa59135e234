//! Replaces the connection to a paused server if another process answers at its address.
//!
//! Behind a TCP proxy, a lost host looks like a paused server, and only a new connection tells them apart. Behind a balancer, another
//! process also answers during a short pause. So the search begins only when a call has timed out during that pause.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::outage::{Trouble, Verdict};
use ucrpc_transport::__private::{gate::Change, peer, route};
use ucrpc_transport::{Connection, Transport};

use super::State;
use super::connect::Dial;
use crate::alarm::until;
use crate::client::connection::Conn;
use crate::client::inner::ChannelInner;

/// The shortest time between two probes. A balancer may send several in a row to the lost host.
const MIN_PERIOD: Duration = Duration::from_secs(2);

/// After a probe that has failed or has reached the same process, the period is an eighth of the time that the search has taken, up to
/// this.
const MAX_PERIOD: Duration = Duration::from_secs(30);

/// How long the first probe waits for an answer. The time doubles, because each closed probe stays in the backlog of a server that is
/// only paused.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(30);

impl ChannelInner {
    /// A call has timed out on `conn`. The first timeout of a pause starts the search for another process.
    #[cold]
    pub(crate) fn note_timeout(self: &Arc<Self>, conn: &Arc<Conn>) {
        conn.suspect_stall();
        let changes = conn.pause_changes.load(Ordering::Relaxed);
        let is_paused = changes % 2 == 1;
        let waits_anyway = self.outage_timeout.is_some_and(|timeout| !timeout.is_zero());
        if is_paused && !waits_anyway && conn.searched_pause.swap(changes, Ordering::Relaxed) != changes {
            let (channel, paused) = (Arc::downgrade(self), conn.clone());
            conn.dispatcher.spawn_task(move || async move { _ = search(channel, paused, changes).await });
        }
    }
}

/// Dials until another process takes over, or the pause ends, which changes [`Conn::pause_changes`] from `changes`.
async fn search(channel: Weak<ChannelInner>, conn: Arc<Conn>, changes: u32) -> Option<()> {
    // A proxy hides no loss from the other transports. On `tcp://`, no handshake names the process.
    let server = conn.sender.info().filter(|info| matches!(info.transport, Transport::Tcp)).map(route)?.server?;
    let is_other = |new: &Connection| new.info().and_then(|info| route(info).server).is_some_and(|it| it != server);
    let is_needed = |conn: &Conn| conn.takes_calls() || conn.calls().gate.is_closing();
    let is_paused = |conn: &Conn| is_needed(conn) && conn.pause_changes.load(Ordering::Relaxed) == changes;
    let (dispatcher, subchannel) = (conn.dispatcher.clone(), conn.subchannel.clone());
    // A connection that has ended keeps its descriptor for as long as somebody holds it.
    let weak = Arc::downgrade(&conn);
    drop(conn);

    let began = Instant::now();
    let mut timeout = FIRST_PROBE_TIMEOUT;
    loop {
        weak.upgrade().filter(|conn| is_paused(conn))?;
        let (config, buffers) = channel.upgrade()?.new_config(&subchannel, true);
        let connection = dispatcher.connect(&subchannel.endpoint.address, config).into_connection();
        let dialled = Instant::now();
        let due = dialled + (began.elapsed() / 8).clamp(MIN_PERIOD, MAX_PERIOD);
        while until(&dispatcher, Some(Instant::now() + MIN_PERIOD), pin!(connection.opened())).await.is_none() {
            weak.upgrade().filter(|conn| is_paused(conn))?;
            if dialled.elapsed() >= timeout {
                timeout *= 2;
                break;
            }
        }

        let conn = weak.upgrade().filter(|conn| is_paused(conn))?;
        if is_other(&connection) && peer(&conn.sender).cause().is_none() && give_way(&conn) {
            let address = &subchannel.endpoint.address;
            log!(info, %address, "the server is silent, and another process answers there: new calls go to that one");
            channel.upgrade()?.start_dialler(&subchannel, Dial::new(connection, buffers), true);
            return Some(());
        }
        drop((conn, connection));
        dispatcher.sleep_until(due).await;
    }
}

/// Retires `conn` if the order of calls allows that. Returns true if its subchannel now waits for the caller's dialler.
fn give_way(conn: &Arc<Conn>) -> bool {
    let mut calls = conn.calls();
    if conn.judge(&mut calls, Trouble::Superseded) != Verdict::Redial {
        return false;
    }
    calls.gate.request(Change::Redial);
    drop(calls);

    let core = conn.subchannel.lock();
    let is_current = core.state.has(conn);
    if is_current {
        conn.subchannel.enter(core, State::Connecting(None));
    }
    conn.streams.wake_task();
    is_current
}
