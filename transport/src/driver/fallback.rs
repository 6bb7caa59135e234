//! Logs when connections use TCP instead of UCX. It warns once for each peer that could use UCX, until UCX works again.
//! The same reason for the same host appears once a minute, except at the level `debug`.

use std::{collections::BTreeMap, net::IpAddr};

use crate::{
    FallbackReason,
    lock::Mutex,
    log_rate_limit::should_log,
    memory::per_process::PerProcess,
    shared::{
        info::{ConnectionInfo, Transport},
        without_ucx::FORKED,
    },
};

/// Peers to remember. Strangers can add to them.
const PEERS: usize = 4096;

/// The peers that used UCX last (`true`), and those of which a warning says that they do not.
static KNOWN: PerProcess<Mutex<BTreeMap<IpAddr, bool>>> = PerProcess::new(Mutex::default);

/// Notes what a new connection runs over.
pub(crate) fn note(info: &ConnectionInfo) {
    let Some(peer) = info.peer else { return };
    match &info.fallback_reason {
        Some(reason) if info.route.is_rdma_required => {
            if should_log((peer.ip(), reason.to_string(), "required")) {
                log!(warn, %peer, %reason, "a client requires rdma, and does not get it");
            }
        }
        Some(reason) if !should_log((peer.ip(), reason.to_string())) => {
            log!(debug, %peer, %reason, "tcp instead of ucx")
        }
        Some(reason) if is_loss(peer.ip(), reason) => log!(warn, %peer, %reason, "tcp instead of ucx"),
        Some(reason) => log!(info, %peer, %reason, "tcp instead of ucx"),
        None if matches!(info.transport, Transport::Ucx(_)) => _ = remember(peer.ip(), true),
        None => {}
    }
}

/// Returns true the first time that a peer unexpectedly falls back to TCP. A fallback is unexpected if both sides support RDMA, if the
/// peer has used RDMA before, or if a fork has disabled it in this process.
fn is_loss(peer: IpAddr, reason: &FallbackReason) -> bool {
    use FallbackReason::{Disabled, NoDevice, NoLibrary, NoSharedMemory, PeerHasNone};
    let is_expected = matches!(reason, Disabled(_) | NoLibrary(_) | NoDevice(_) | NoSharedMemory(_) | PeerHasNone(_));
    let before = KNOWN.get().lock().get(&peer).copied();
    before.unwrap_or(!is_expected || *reason == FORKED) && remember(peer, false)
}

/// Returns whether there is room for the peer.
fn remember(peer: IpAddr, uses_ucx: bool) -> bool {
    let mut known = KNOWN.get().lock();
    let fits = known.len() < PEERS || known.contains_key(&peer);
    if fits {
        known.insert(peer, uses_ucx);
    }
    fits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_reported_once_until_ucx_works_again() {
        let (peer, laptop) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
        let (failed, none) = (FallbackReason::ProofTimedOut(2000), FallbackReason::NoDevice("no device".into()));
        assert!(!is_loss(laptop, &none), "it never had any");
        assert_eq!([0; 3].map(|_| is_loss(peer, &failed)), [true, false, false]);
        assert!(remember(peer, true));
        assert_eq!([0; 3].map(|_| is_loss(peer, &none)), [true, false, false]);
    }
}
