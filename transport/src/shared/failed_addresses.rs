//! Addresses whose last connection ended before a byte came. Without a handshake, nothing else tells that a peer cannot serve: a
//! load balancer without servers takes every connection. The next connection begins with another address of the name.

use std::{
    collections::{BTreeSet, VecDeque},
    net::SocketAddr,
    sync::MutexGuard,
};

use crate::lock::Mutex;
use crate::memory::per_process::PerProcess;
use crate::stats::ConnectionCounters;

/// How many to remember.
const MOST: usize = 1024;

static FAILED: PerProcess<Mutex<BTreeSet<SocketAddr>>> = PerProcess::new(Mutex::default);

fn failed() -> MutexGuard<'static, BTreeSet<SocketAddr>> {
    FAILED.get().lock()
}

/// A connection to this address has ended.
pub(crate) fn note(address: Option<SocketAddr>, counters: &ConnectionCounters) {
    let Some(address) = address.filter(|_| counters.frames_sent.get() > 0) else { return };
    let mut failed = failed();
    if counters.frames_received.get() > 0 {
        failed.remove(&address);
    } else if failed.len() < MOST {
        failed.insert(address);
    }
}

/// Puts these addresses behind the others.
pub(crate) fn last(addresses: &mut VecDeque<SocketAddr>) {
    if addresses.len() > 1 {
        let failed = failed();
        addresses.make_contiguous().sort_by_key(|address| failed.contains(address));
    }
}
