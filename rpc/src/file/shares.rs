//! Limits the blocks of files that have been read and not yet sent, and shares that memory between connections.
//!
//! A read waits only while its own connection holds blocks, and only until one of those has left. So a paused client never holds up another
//! one, and there is no queue between clients. In exchange, the process may exceed [`TOTAL`] by [`LEAST`] or one block for each connection.
//!
//! A connection has a share for each disk, so its reads from a disk that hangs do not hold up its others.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;
use ucrpc_transport::__private::{Mutex, PerProcess};
use ucrpc_transport::{Observer, Transport};

use super::jobs::Disk;

/// What all connections share, bytes.
const TOTAL: u64 = 64 << 20;

/// What a connection may hold whatever the others do. It fills a stream's default window.
const LEAST: u64 = 2 << 20;

/// A shorter block counts as this much, so that one client cannot fill the threads' queue with small reads.
const SMALLEST: u64 = 64 << 10;

static SHARES: PerProcess<Shares> = PerProcess::new(Shares::default);

#[derive(Default)]
struct Shares {
    held: AtomicU64,
    /// The connections that hold blocks or are about to read some, by their ids and the disk.
    accounts: Mutex<FxHashMap<(usize, Disk), Weak<Account>>>,
}

/// The bytes that count against the shares of this process.
pub fn file_bytes_held() -> u64 {
    SHARES.get().held.load(Relaxed)
}

/// Returns true if a client that holds `own` bytes may take `len` more. `clients` is the number of clients, and `all` is what they hold together.
fn may_take(len: u64, own: u64, all: u64, clients: usize) -> bool {
    // A lone client leaves room for the next one.
    let share = TOTAL / clients.max(2) as u64;
    own == 0 || own + len <= LEAST || (own + len <= share && all + len <= TOTAL)
}

struct Account {
    shares: &'static Shares,
    /// Keeps the connection's id from being used again.
    connection: Observer,
    disk: Disk,
    held: AtomicU64,
    /// Lets the connection's reads take turns in the order of their arrival, so that short ones do not starve a long one.
    turn: tokio::sync::Mutex<()>,
    freed: Notify,
}

impl Drop for Account {
    fn drop(&mut self) {
        let (mut accounts, id) = (self.shares.accounts.lock(), (self.connection.id(), self.disk));
        // The connection may have a new account already.
        if accounts.get(&id).is_some_and(|account| account.strong_count() == 0) {
            accounts.remove(&id);
        }
    }
}

/// A connection for which files are read.
#[derive(Clone)]
pub(crate) struct Client(Observer);

impl Client {
    /// `None` on `mem://`, which hands the buffers themselves to a receiver that may keep them.
    pub(crate) fn of(connection: &Observer) -> Option<Self> {
        connection.info().is_none_or(|info| info.transport != Transport::Mem).then(|| Self(connection.clone()))
    }

    pub(super) fn share(self, disk: Disk) -> Share {
        let shares = SHARES.get();
        let mut accounts = shares.accounts.lock();
        let known = accounts.entry((self.0.id(), disk)).or_default();
        Share(known.upgrade().unwrap_or_else(|| {
            let (held, turn, freed) = Default::default();
            let account = Arc::new(Account { shares, connection: self.0, disk, held, turn, freed });
            *known = Arc::downgrade(&account);
            account
        }))
    }
}

/// What one connection may hold of the blocks of one disk.
#[derive(Clone)]
pub(crate) struct Share(Arc<Account>);

impl Share {
    /// Waits until this client may hold a block of `len` bytes.
    pub(crate) async fn charge(self, len: u64) -> Charge {
        let (Account { shares, held, turn, freed, .. }, bytes) = (&*self.0, len.max(SMALLEST));
        let _turn = turn.lock().await;
        while !may_take(bytes, held.load(Relaxed), shares.held.load(Relaxed), { shares.accounts.lock().len() }) {
            freed.notified().await;
        }
        held.fetch_add(bytes, Relaxed);
        shares.held.fetch_add(bytes, Relaxed);
        Charge { account: self.0.clone(), bytes }
    }
}

/// Counts a block until it is dropped.
pub(crate) struct Charge {
    account: Arc<Account>,
    bytes: u64,
}

impl Charge {
    /// Returns the same bytes, which count until their last clone is dropped.
    pub(crate) fn attach_to(self, block: Bytes) -> Bytes {
        Bytes::from_owner(Charged { block, _charge: self })
    }
}

struct Charged {
    block: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.block
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.account.held.fetch_sub(self.bytes, Relaxed);
        self.account.shares.held.fetch_sub(self.bytes, Relaxed);
        self.account.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What each client holds if they arrive one after the other, take all that they may, and never send a block.
    fn paused_in_turn(clients: usize, block: u64) -> Vec<u64> {
        let mut held = Vec::new();
        for count in 1..=clients {
            let (before, mut own) = (held.iter().sum::<u64>(), 0);
            while may_take(block, own, before + own, count) {
                own += block;
            }
            held.push(own);
        }
        held
    }

    #[test]
    fn paused_clients_stay_within_the_limit_and_leave_each_other_client_its_minimum() {
        for block in [SMALLEST, 1 << 20, 8 << 20, 100 << 20] {
            let held = paused_in_turn(1000, block);
            assert!(held.iter().all(|own| *own >= LEAST.max(block)));
            assert!(held.iter().sum::<u64>() <= TOTAL + 1000 * LEAST.max(block));
        }
        assert_eq!(paused_in_turn(4, 1 << 20), [32 << 20, 32 << 20, LEAST, LEAST]);
    }

    #[test]
    fn an_early_client_gets_no_more_than_an_equal_share_when_others_have_come() {
        assert!(may_take(1 << 20, 7 << 20, 7 << 20, 8));
        assert!(!may_take(1 << 20, 8 << 20, 8 << 20, 8));
    }
}
