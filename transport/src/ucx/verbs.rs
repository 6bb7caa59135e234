//! The few functions of libibverbs that this crate calls itself.

use std::{
    ffi::{CStr, c_char, c_int, c_void},
    mem,
    ptr::NonNull,
};

/// A device, a context, a protection domain or an address handle of libibverbs.
pub(super) type Object = NonNull<c_void>;

/// `struct ibv_global_route`.
#[repr(C, align(8))]
#[derive(Default)]
pub(super) struct GlobalRoute {
    pub(super) dgid: [u8; 16],
    pub(super) flow_label: u32,
    pub(super) sgid_index: u8,
    pub(super) hop_limit: u8,
    pub(super) traffic_class: u8,
}

/// `struct ibv_ah_attr`.
#[repr(C)]
#[derive(Default)]
pub(super) struct AhAttr {
    pub(super) grh: GlobalRoute,
    pub(super) dlid: u16,
    pub(super) sl: u8,
    pub(super) src_path_bits: u8,
    pub(super) static_rate: u8,
    pub(super) is_global: u8,
    pub(super) port_num: u8,
}

/// `struct ibv_device_attr`, which has 232 bytes.
#[repr(C, align(8))]
struct DeviceAttr {
    before: [u8; 108],
    max_qp: c_int,
    after: [u8; 120],
}

/// The functions of the libibverbs that UCX has loaded.
pub(super) struct Verbs {
    get_device_list: unsafe extern "C" fn(*mut c_int) -> Option<NonNull<Object>>,
    free_device_list: unsafe extern "C" fn(NonNull<Object>),
    get_device_name: unsafe extern "C" fn(Object) -> *const c_char,
    open_device: unsafe extern "C" fn(Object) -> Option<Object>,
    query_device: unsafe extern "C" fn(Object, *mut DeviceAttr) -> c_int,
    pub(super) close_device: unsafe extern "C" fn(Object) -> c_int,
    pub(super) alloc_pd: unsafe extern "C" fn(Object) -> Option<Object>,
    pub(super) create_ah: unsafe extern "C" fn(Object, *mut AhAttr) -> Option<Object>,
    pub(super) destroy_ah: unsafe extern "C" fn(Object) -> c_int,
}

impl Verbs {
    pub(super) fn find() -> Option<Self> {
        /// # Safety
        /// `library` is open for ever, and `F` is a pointer to a function with the signature that `name` has there.
        unsafe fn function<F>(library: Object, name: &CStr) -> Option<F> {
            // A preloaded library comes first, as it does for UCX's own calls.
            let places = [libc::RTLD_DEFAULT, library.as_ptr()];
            // SAFETY: by the contract.
            unsafe {
                let found = places.into_iter().find_map(|place| NonNull::new(libc::dlsym(place, name.as_ptr())))?;
                Some(mem::transmute_copy(&found))
            }
        }

        // SAFETY: this loads nothing, and the handle is never closed. The signatures are those of `infiniband/verbs.h`.
        unsafe {
            let library = NonNull::new(libc::dlopen(c"libibverbs.so.1".as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD))?;
            Some(Self {
                get_device_list: function(library, c"ibv_get_device_list")?,
                free_device_list: function(library, c"ibv_free_device_list")?,
                get_device_name: function(library, c"ibv_get_device_name")?,
                open_device: function(library, c"ibv_open_device")?,
                query_device: function(library, c"ibv_query_device")?,
                close_device: function(library, c"ibv_close_device")?,
                alloc_pd: function(library, c"ibv_alloc_pd")?,
                create_ah: function(library, c"ibv_create_ah")?,
                destroy_ah: function(library, c"ibv_destroy_ah")?,
            })
        }
    }

    /// Opens the device with this name. The caller closes it.
    pub(super) fn open(&self, name: &str) -> Option<Object> {
        let mut count = 0;

        // SAFETY: the list has `count` devices, each with a name. A device that is open outlives the list.
        unsafe {
            let list = (self.get_device_list)(&mut count)?;
            let mut devices = (0..count as usize).map(|index| list.add(index).read());
            let device =
                devices.find(|device| CStr::from_ptr((self.get_device_name)(*device)).to_bytes() == name.as_bytes());
            let context = device.and_then(|device| (self.open_device)(device));
            (self.free_device_list)(list);
            context
        }
    }
}

/// How many queue pairs a device such as `mlx5_0` has for all processes together. `None` unless UCX has loaded libibverbs, and the
/// device can be opened.
pub fn queue_pair_limit(device: &str) -> Option<u32> {
    let verbs = Verbs::find()?;
    let context = verbs.open(device)?;
    let mut attributes = DeviceAttr { before: [0; 108], max_qp: 0, after: [0; 120] };

    // SAFETY: the device is open, and is closed once. The attributes have the size that libibverbs writes.
    let status = unsafe {
        let status = (verbs.query_device)(context, &mut attributes);
        (verbs.close_device)(context);
        status
    };
    attributes.max_qp.try_into().ok().filter(|_| status == 0)
}
