//! Limits on what clients take, and the state that connections share to enforce them.
//!
//! The limits on the length of one message are in `wire`, which checks them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::sleep;

use super::orphans::{Connection, Orphans};

/// Each connection has two file descriptors and a read buffer. Clients with multi-conn open about one for each core.
pub const MAX_CONNECTIONS: usize = 128;
/// The options of one handshake. Common clients send fewer than ten.
pub const MAX_OPTIONS: usize = 64;
/// The time for the whole handshake, so that a silent client gives up its place.
pub const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// The requests of one connection that are running or whose replies are unsent. Further ones wait in the socket.
pub const MAX_REQUESTS: u32 = 256;
/// The payload of those requests. The largest request can arrive while another one runs.
pub const MAX_BYTES: u32 = 64 << 20;
/// The requests of all connections. One connection can take only a quarter, so it cannot stop the others.
pub const MAX_TOTAL_REQUESTS: u32 = 4 * MAX_REQUESTS;
/// The payload of all connections.
pub const MAX_TOTAL_BYTES: u32 = MAX_TOTAL_REQUESTS * MIN_COST;
/// Every request counts as at least this many bytes, so that one semaphore limits both requests and bytes.
const MIN_COST: u32 = MAX_BYTES / MAX_REQUESTS;
/// The time to send one payload or to read one batch of replies. It applies only while the total budget is used up
/// or others wait for the connection's requests, because a virtual machine whose process was suspended should
/// not lose its disk unless others suffer.
pub const STALL_TIME: Duration = Duration::from_secs(30);
/// How long, in sum, a stopping server waits for one client to read replies.
pub const STOP_TIME: Duration = Duration::from_secs(5);
/// How long the server waits for the client to close after the last reply. Closing a TCP socket with unread input
/// resets the connection, which discards the replies that are still in the kernel.
pub const LINGER_TIME: Duration = Duration::from_secs(1);

/// The state of one server.
pub struct Shared {
    total: Arc<Semaphore>,
    stop: watch::Sender<bool>,
    pub orphans: Orphans,
}

impl Shared {
    pub fn new() -> Self {
        Self {
            total: Arc::new(Semaphore::new(MAX_TOTAL_BYTES as usize)),
            stop: watch::Sender::new(false),
            orphans: Orphans::default(),
        }
    }

    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    pub fn is_stopped(&self) -> bool {
        *self.stop.borrow()
    }

    pub async fn stopped(&self) {
        _ = self.stop.subscribe().wait_for(|stopped| *stopped).await;
    }

    /// Returns when a transfer that begins now has been too slow, as [`STALL_TIME`] defines it.
    pub async fn stalled(&self, connection: &Connection) {
        sleep(STALL_TIME).await;
        // The semaphore gives free permits to its first waiter, so none are available while anyone waits.
        while self.total.available_permits() > 0 && !self.orphans.has(connection) {
            sleep(Duration::from_secs(1)).await;
        }
    }
}

/// One request's part of its connection's budget and of the total.
pub type Share = [OwnedSemaphorePermit; 2];

/// The budget of one connection.
pub struct Budget {
    own: Arc<Semaphore>,
    total: Arc<Semaphore>,
}

impl Budget {
    pub fn new(shared: &Shared) -> Self {
        Self { own: Arc::new(Semaphore::new(MAX_BYTES as usize)), total: shared.total.clone() }
    }

    /// Waits for room for a request. Connections are served in the order in which they began to wait.
    pub async fn take(&self, bytes: u32) -> Share {
        let take = |from: &Arc<Semaphore>| from.clone().acquire_many_owned(bytes.max(MIN_COST));
        // In this order, a connection at its own limit holds nothing more of the total.
        [take(&self.own).await, take(&self.total).await].map(|permit| permit.expect("nothing closes the semaphores"))
    }

    /// Waits until every share has been dropped.
    pub async fn returned(&self) {
        _ = self.own.acquire_many(MAX_BYTES).await;
    }
}
