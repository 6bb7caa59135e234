//! UCX's memory handles, and the ways in which it gets at the memory of an operation.

use std::{
    mem,
    ptr::{self, NonNull},
};

use ucx_sys::{self as sys, Ucx};

use super::status;
use crate::{
    error::Error,
    memory::{Handle, locked::Charge},
    proto::direct::is_host_key,
};

/// How UCX gets at the memory of an operation.
pub(super) enum Access {
    /// As it likes, because it will not register the memory.
    Plain,
    /// By the registration of a region, which also owns the packed key.
    Region { memh: sys::ucp_mem_h, key: Option<NonNull<[u8]>>, _region: Handle },
    /// By a handle for this operation.
    Single(Box<Mapping>),
    /// As that access says, but UCX pins the memory once more, which the charge pays for.
    PinnedTwice(Box<(Self, Charge)>),
    /// By copying, with this datatype.
    Copying(sys::ucp_datatype_t),
}

/// Makes the memory handles of a context.
pub(super) struct Mapper {
    ucx: &'static Ucx,
    context: sys::ucp_context_h,
    copying: sys::ucp_datatype_t,
}

// SAFETY: the context is made with `mt_workers_shared`, so UCX locks it for registrations.
unsafe impl Send for Mapper {}
// SAFETY: as above.
unsafe impl Sync for Mapper {}

impl Mapper {
    /// `context` must not be destroyed once memory has been mapped.
    pub(super) fn new(ucx: &'static Ucx, context: sys::ucp_context_h, copying: sys::ucp_datatype_t) -> Self {
        Self { ucx, context, copying }
    }

    pub(super) fn copying(&self) -> Access {
        Access::Copying(self.copying)
    }

    /// Registers memory with all devices of the context. The mapping keeps `charge` for as long as the memory is pinned.
    pub(super) fn map(&'static self, memory: NonNull<[u8]>, charge: Option<Charge>) -> Result<Mapping, Error> {
        // SAFETY: integers and pointers: zero is valid.
        let mut params: sys::ucp_mem_map_params_t = unsafe { mem::zeroed() };
        params.field_mask = u64::from(
            sys::UCP_MEM_MAP_PARAM_FIELD_ADDRESS
                | sys::UCP_MEM_MAP_PARAM_FIELD_LENGTH
                | sys::UCP_MEM_MAP_PARAM_FIELD_MEMORY_TYPE,
        );
        params.address = memory.as_ptr().cast();
        params.length = memory.len();
        params.memory_type = sys::UCS_MEMORY_TYPE_HOST;

        let mut memh = ptr::null_mut();
        // SAFETY: the memory stays in place until the mapping is dropped: the owner of a region promises that, and an operation
        // drops its access before its buffer.
        let status = unsafe { self.ucx.ucp_mem_map(self.context, &params, &mut memh) };
        status::check(self.ucx, "registering memory", status)?;

        Ok(Mapping { mapper: self, memh, key: None, _charge: charge })
    }
}

/// Memory that is registered with a context.
pub(super) struct Mapping {
    mapper: &'static Mapper,
    pub(super) memh: sys::ucp_mem_h,
    /// What a peer needs for direct reads.
    key: Option<Vec<u8>>,
    _charge: Option<Charge>,
}

// SAFETY: the context's locks cover registration (`mt_workers_shared`); the handle itself is only passed along.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Call this before dispatchers share the mapping. On NVIDIA's cards, UCX may make a second key when it first packs one, and
    /// takes no lock for that.
    pub(super) fn make_keys(&mut self) {
        let ucx = self.mapper.ucx;
        let mut packed = ptr::null_mut();
        let mut len = 0;
        // SAFETY: a live mapping of this context, and places to write to. The buffer has `len` bytes, and is released once, after the copy.
        unsafe {
            if ucx.ucp_rkey_pack(self.mapper.context, self.memh, &mut packed, &mut len) == sys::ucs_status_t::UCS_OK {
                let key = std::slice::from_raw_parts(packed.cast::<u8>(), len);
                self.key = is_host_key(key).then(|| key.to_vec());
                ucx.ucp_rkey_buffer_release(packed);
            }
        }
    }

    /// The fields of an [`Access::Region`]. They stay valid if the mapping moves.
    pub(super) fn handles(&self) -> (sys::ucp_mem_h, Option<NonNull<[u8]>>) {
        (self.memh, self.key.as_deref().map(NonNull::from))
    }

    pub(super) fn is_of(&self, mapper: &Mapper) -> bool {
        ptr::eq(self.mapper, mapper)
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: mapped in `map`, unmapped once; operations that used it are over, because they own it or its region.
        let status = unsafe { self.mapper.ucx.ucp_mem_unmap(self.mapper.context, self.memh) };
        if status != sys::ucs_status_t::UCS_OK {
            log!(warn, status = status.0, "ucx did not unmap memory");
        }
    }
}
