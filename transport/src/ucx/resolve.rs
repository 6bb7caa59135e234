//! Has the kernel find the link-layer address of a peer's RoCE port before UCX needs it.
//!
//! UCX calls `ibv_create_ah` when it makes an endpoint, and when a peer's request arrives. Without a route or an answer to ARP, that
//! blocks the dispatcher for a second and then fails. So another thread makes the same call first, which fills the kernel's table of
//! neighbours.

use std::{
    ffi::{CStr, c_char, c_int, c_void},
    io, mem,
    net::Ipv6Addr,
    ptr::NonNull,
    sync::OnceLock,
};

use super::gids::{GidKind, PortAddress};

/// A device, a context, a protection domain or an address handle of libibverbs.
type Object = NonNull<c_void>;

/// The UDP port that UCX puts in place of a LID on RoCE.
const UDP_SOURCE_PORT: u16 = 0xc000;

/// `struct ibv_global_route`.
#[repr(C, align(8))]
#[derive(Default)]
struct GlobalRoute {
    dgid: [u8; 16],
    flow_label: u32,
    sgid_index: u8,
    hop_limit: u8,
    traffic_class: u8,
}

/// `struct ibv_ah_attr`.
#[repr(C)]
#[derive(Default)]
struct AhAttr {
    grh: GlobalRoute,
    dlid: u16,
    sl: u8,
    src_path_bits: u8,
    static_rate: u8,
    is_global: u8,
    port_num: u8,
}

/// The functions of the libibverbs that UCX has loaded.
struct Verbs {
    get_device_list: unsafe extern "C" fn(*mut c_int) -> Option<NonNull<Object>>,
    free_device_list: unsafe extern "C" fn(NonNull<Object>),
    get_device_name: unsafe extern "C" fn(Object) -> *const c_char,
    open_device: unsafe extern "C" fn(Object) -> Option<Object>,
    close_device: unsafe extern "C" fn(Object) -> c_int,
    alloc_pd: unsafe extern "C" fn(Object) -> Option<Object>,
    create_ah: unsafe extern "C" fn(Object, *mut AhAttr) -> Option<Object>,
    destroy_ah: unsafe extern "C" fn(Object) -> c_int,
}

impl Verbs {
    fn find() -> Option<Self> {
        /// # Safety
        /// `library` is open for ever, and `F` is a pointer to a function with the signature that `name` has there.
        unsafe fn function<F>(library: Object, name: &CStr) -> Option<F> {
            // SAFETY: by the contract.
            unsafe { Some(mem::transmute_copy(&NonNull::new(libc::dlsym(library.as_ptr(), name.as_ptr()))?)) }
        }

        // SAFETY: this loads nothing, and the handle is never closed. The signatures are those of `infiniband/verbs.h`.
        unsafe {
            let library = NonNull::new(libc::dlopen(c"libibverbs.so.1".as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD))?;
            Some(Self {
                get_device_list: function(library, c"ibv_get_device_list")?,
                free_device_list: function(library, c"ibv_free_device_list")?,
                get_device_name: function(library, c"ibv_get_device_name")?,
                open_device: function(library, c"ibv_open_device")?,
                close_device: function(library, c"ibv_close_device")?,
                alloc_pd: function(library, c"ibv_alloc_pd")?,
                create_ah: function(library, c"ibv_create_ah")?,
                destroy_ah: function(library, c"ibv_destroy_ah")?,
            })
        }
    }
}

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
        let mut count = 0;

        // SAFETY: the list has `count` devices, each with a name. A device that is open outlives the list.
        let context = unsafe {
            let list = (verbs.get_device_list)(&mut count)?;
            let mut devices = (0..count as usize).map(|index| list.add(index).read());
            let device =
                devices.find(|device| CStr::from_ptr((verbs.get_device_name)(*device)).to_bytes() == name.as_bytes());
            let context = device.and_then(|device| (verbs.open_device)(device));
            (verbs.free_device_list)(list);
            context?
        };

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
