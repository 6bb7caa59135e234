//! Hands a channel's new credentials to the connections that still carry its calls or streams.
//!
//! A server ends a connection when it no longer accepts the credentials with which that has begun. With newer ones of the same
//! identity, it lets the calls go on (`server/auth/recheck.rs`). The server does not answer, and no later call depends on its verdict,
//! because `set_credentials` sends those to a new connection.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use ucrpc_transport::__private::Mutex;

use super::connection::Conn;
use super::credentials::Credentials;
use super::gate::FENCE;
use super::send_queue::Lane;
use super::table::Renewal;
use crate::wire::{MessageBuf, RpcMeta, Signal};

/// The key of a renewal in the send queue, where a newer one replaces it.
const RENEWAL: i64 = FENCE - 1;

/// All connections of a channel. Its subchannels forget those that take no new calls.
#[derive(Default)]
pub(super) struct AllConns(Mutex<Vec<Weak<Conn>>>);

impl AllConns {
    pub(super) fn add(&self, conn: &Arc<Conn>) {
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|conn| conn.strong_count() > 0);
            // The next search then comes only after as many additions as it has entries to look at.
            let len = all.len();
            all.reserve(len);
        }
        all.push(Arc::downgrade(conn));
    }

    /// The open connections that carry a call or a stream.
    pub(super) fn busy(&self) -> Vec<Arc<Conn>> {
        let mut all: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        all.retain(|conn| conn.sender.is_open() && (conn.calls().waiting() > 0 || conn.streams.len() > 0));
        all
    }
}

impl Conn {
    /// Shows credentials to the server, unless it has them. `newest` runs under the table's lock, so that the last of several threads
    /// leaves the newest credentials there.
    pub(super) fn renew(&self, newest: impl Fn() -> Credentials) {
        let mut calls = self.calls();
        let credentials = newest();
        if credentials.token().is_some() && credentials != calls.renewal.credentials {
            calls.renewal = Renewal { credentials, is_due: true };
        }
        drop(calls);
        self.send_renewal();
    }

    /// Leaves a renewal that is due to the reader, if the server is known to be ucrpc. Call this again when it turns out to be.
    pub(super) fn send_renewal(&self) {
        let mut calls = self.calls();
        if !self.is_ucrpc.load(Ordering::Relaxed) || !std::mem::take(&mut calls.renewal.is_due) {
            return;
        }
        let authentication_data = calls.renewal.credentials.token();
        let meta = RpcMeta { signal: Signal::Renew, authentication_data, ..RpcMeta::default() };
        // Credentials above the limits fail each new call, which tells the program.
        let Ok(head) = MessageBuf::with_capacity(0, 0).into_head(&meta, 0, &self.limits) else { return };
        drop(meta);
        calls.queue.push(Lane::Main, RENEWAL, head.bytes.into());
        drop(calls);
        self.streams.wake_task();
    }
}
