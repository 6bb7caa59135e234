//! Functions and structures that are newer than UCX 1.13, declared by hand. Never pass them to a library older than the
//! stated version: it silently ignores unknown flags and mask bits. Check with [`Ucx::at_least`](crate::Ucx::at_least).

use core::ffi::{c_char, c_uint};

/// UCX 1.14: `ucp_am_send_nbx` copies the header, so the caller may free it after the call.
///
/// UCX 1.13 silently ignores the flag, and then may read a header that was already freed.
pub const UCP_AM_SEND_FLAG_COPY_HEADER: c_uint = 1 << 3;

/// UCX 1.14: `ucp_mem_map` imports a memory handle that another process exported.
pub const UCP_MEM_MAP_PARAM_FIELD_EXPORTED_MEMH_BUFFER: u64 = 1 << 5;

/// UCX 1.14: `ucp_memh_pack` packs for a peer to import, not for remote access.
pub const UCP_MEMH_PACK_FLAG_EXPORT: u64 = 1;

/// UCX 1.14: `ucp_memh_pack_params_t::flags` is valid.
pub const UCP_MEMH_PACK_PARAM_FIELD_FLAGS: u64 = 1;

/// The parameters of `ucp_memh_pack`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
#[allow(non_camel_case_types)]
pub struct ucp_memh_pack_params_t {
    /// Which of the other fields are valid.
    pub field_mask: u64,
    /// `UCP_MEMH_PACK_FLAG_*`.
    pub flags: u64,
}

/// The parameters of `ucp_memh_buffer_release`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
#[allow(non_camel_case_types)]
pub struct ucp_memh_buffer_release_params_t {
    /// No bit is defined yet, so this must be zero.
    pub field_mask: u64,
}

/// The parameters of `ucp_rkey_compare`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
#[allow(non_camel_case_types)]
pub struct ucp_rkey_compare_params_t {
    /// No bit is defined yet, so this must be zero.
    pub field_mask: u64,
}

/// UCX 1.14: `ucp_ep_query` fills [`ucp_ep_attr_1_14_t::transports`].
pub const UCP_EP_ATTR_FIELD_TRANSPORTS: u64 = 1 << 3;

/// A lane of an endpoint. Both strings live as long as the endpoint.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
#[allow(non_camel_case_types)]
pub struct ucp_transport_entry_t {
    /// Name of the transport, for instance `tcp`.
    pub transport_name: *const c_char,
    /// Name of the device, for instance `eth0`.
    pub device_name: *const c_char,
}

/// The array that `ucp_ep_query` fills with an endpoint's lanes.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
#[allow(non_camel_case_types)]
pub struct ucp_transports_t {
    /// The caller's array.
    pub entries: *mut ucp_transport_entry_t,
    /// Before the call, the length of the array. After the call, the number of entries that were filled.
    pub num_entries: c_uint,
    /// Size of an entry, bytes: `size_of::<ucp_transport_entry_t>()`.
    pub entry_size: usize,
}

/// `ucp_ep_attr_t` of UCX 1.14. It begins with the structure of 1.13, so its pointer can be cast and passed to
/// `ucp_ep_query`.
#[repr(C)]
#[derive(Clone, Copy)]
#[allow(non_camel_case_types, missing_debug_implementations)]
pub struct ucp_ep_attr_1_14_t {
    /// The structure of UCX 1.13.
    pub base: crate::ucp_ep_attr_t,
    /// The lanes, with [`UCP_EP_ATTR_FIELD_TRANSPORTS`].
    pub transports: ucp_transports_t,
}
