//! The receiver's side of a [direct read](crate::proto::direct): `ucp_get_nbx`, and the cache of the peer's keys.
//!
//! Each announcement brings its key, and the cache only saves unpacking the same bytes again. So it cannot supply a stale key.

use std::{collections::VecDeque, ptr, rc::Rc};

use ucx_sys::{self as sys, Ucx};

use super::{copying::Span, ids::EndpointId, lent::Rendezvous, status};
use crate::{
    error::{Error, ErrorKind},
    proto::direct::PackedKey,
};

/// How many keys an endpoint keeps. A miss costs a few hundred instructions.
const KEPT_KEYS: usize = 32;

/// Where a payload lies in the peer's memory.
pub(crate) struct Location {
    pub(crate) ep: EndpointId,
    pub(crate) address: u64,
    pub(crate) len: u32,
    pub(crate) key: PackedKey,
    /// The peer's memory domain to read through, which [chooses the port](crate::proto::direct::Spread).
    pub(crate) domain: Option<u8>,
}

/// A payload that is still at the peer.
pub(crate) enum Source {
    Rendezvous(Rendezvous),
    /// UCX tells the sender nothing, so the connection must.
    Direct(Location),
}

impl Source {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Rendezvous(rndv) => rndv.len(),
            Self::Direct(location) => location.len as usize,
        }
    }
}

impl From<Rendezvous> for Source {
    fn from(rndv: Rendezvous) -> Self {
        Self::Rendezvous(rndv)
    }
}

/// An unpacked key. It must be dropped before its worker is destroyed.
pub(super) struct Key {
    ucx: &'static Ucx,
    pub(super) handle: sys::ucp_rkey_h,
    packed: PackedKey,
    domain: Option<u8>,
}

impl Drop for Key {
    fn drop(&mut self) {
        // SAFETY: each read holds its key, so none uses this one. UCX only returns it to a pool of the worker, which still exists.
        unsafe { self.ucx.ucp_rkey_destroy(self.handle) };
    }
}

/// The keys of one endpoint, newest first.
#[derive(Default)]
pub(super) struct Keys(VecDeque<Rc<Key>>);

impl Keys {
    /// # Safety
    /// `ep` is the live endpoint of these keys.
    #[inline]
    pub(super) unsafe fn get(
        &mut self,
        ucx: &'static Ucx,
        ep: sys::ucp_ep_h,
        &Location { key: ref packed, domain, .. }: &Location,
    ) -> Result<Rc<Key>, Error> {
        if let Some(key) = self.0.iter().find(|key| key.domain == domain && key.packed == *packed) {
            return Ok(key.clone());
        }

        let chosen = domain.and_then(|domain| packed.of_domain(domain)).unwrap_or(*packed);
        let Some(bytes) = chosen.checked() else {
            return Err(Error::new(ErrorKind::Protocol, "the peer has announced a body with an invalid key"));
        };

        let mut handle = ptr::null_mut();
        // SAFETY: a live endpoint, and a key whose fields are all within the buffer. This call runs no callback.
        let status = unsafe { ucx.ucp_ep_rkey_unpack(ep, bytes.as_ptr().cast(), &mut handle) };
        status::check(ucx, "unpacking the peer's key", status)?;

        let key = Rc::new(Key { ucx, handle, packed: *packed, domain });
        self.0.truncate(KEPT_KEYS - 1);
        self.0.push_front(key.clone());
        Ok(key)
    }
}

/// A direct read in progress.
pub(super) struct Get {
    pub(super) ep: EndpointId,
    pub(super) key: Rc<Key>,
    /// What has not been requested yet: its address at the peer, and the memory for it.
    pub(super) address: u64,
    pub(super) rest: Span,
    /// The most that one request may have.
    pub(super) step: usize,
}

impl Get {
    /// Returns the address and the memory of the next request.
    #[inline]
    pub(super) fn advance(&mut self) -> (u64, Span) {
        let (start, len) = (self.rest.cast::<u8>(), self.rest.len().min(self.step));
        self.rest = ptr::slice_from_raw_parts_mut(start.wrapping_add(len), self.rest.len() - len);
        self.address += len as u64;
        (self.address - len as u64, ptr::slice_from_raw_parts_mut(start, len))
    }
}
