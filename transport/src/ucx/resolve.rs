//! Has the kernel find the link-layer address of a peer's RoCE port before UCX needs it.
//!
//! UCX calls `ibv_create_ah` when it makes an endpoint, and when a peer's request arrives. Without a route or an answer to ARP, that
//! blocks the dispatcher for a second and then fails. So another thread makes the same call first, which fills the kernel's table of
//! neighbours.

use std::{io, net::Ipv6Addr, sync::OnceLock};

use super::{
    gids::{GidKind, PortAddress},
    verbs::{AhAttr, GlobalRoute, Object, Verbs},
};

/// The UDP port that UCX puts in place of a LID on RoCE.
const UDP_SOURCE_PORT: u16 = 0xc000;

/// A protection domain. Like the UCX context that it serves, it is never destroyed.
struct Domain {
    verbs: Verbs,
    handle: Object,
}

// SAFETY: libibverbs lets any threads use a protection domain at once.
unsafe impl Send for Domain {}
// SAFETY: as above.
unsafe impl Sync for Domain {}

impl Domain {
    fn open(name: &str) -> Option<Self> {
        let verbs = Verbs::find()?;
        let context = verbs.open(name)?;

        // SAFETY: the device is open.
        let Some(handle) = (unsafe { (verbs.alloc_pd)(context) }) else {
            // SAFETY: nothing else knows it.
            unsafe { (verbs.close_device)(context) };
            return None;
        };
        Some(Self { verbs, handle })
    }
}

/// Resolves addresses from one port.
pub(super) struct Resolver {
    port: PortAddress,
    /// `None` if the device cannot be opened, or UCX has a libibverbs with another name. UCX then resolves addresses alone.
    domain: OnceLock<Option<Domain>>,
}

impl Resolver {
    pub(super) fn new(port: PortAddress) -> Self {
        Self { port, domain: OnceLock::new() }
    }

    /// Blocks for up to a second.
    pub(super) fn resolve(&self, peer: Ipv6Addr) -> io::Result<()> {
        if self.port.kind == GidKind::InfiniBand {
            return Ok(());
        }

        let (device, number) = self.port.name.split_once(':').unwrap_or_default();
        let Some(Domain { verbs, handle }) = self.domain.get_or_init(|| Domain::open(device)) else { return Ok(()) };

        let grh =
            GlobalRoute { dgid: peer.octets(), sgid_index: self.port.index, hop_limit: u8::MAX, ..Default::default() };
        let port_num = number.parse().unwrap_or(1);
        let mut attributes = AhAttr { grh, dlid: UDP_SOURCE_PORT, is_global: 1, port_num, ..Default::default() };

        // SAFETY: a live protection domain, and attributes with the layout of libibverbs.
        let address = unsafe { (verbs.create_ah)(*handle, &mut attributes) }.ok_or_else(io::Error::last_os_error)?;
        // SAFETY: it was just made, and nothing uses it.
        unsafe { (verbs.destroy_ah)(address) };
        Ok(())
    }
}
