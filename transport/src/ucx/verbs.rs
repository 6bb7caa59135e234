//! The few functions of libibverbs that this crate calls itself.

use std::{
    collections::BTreeSet,
    ffi::{CStr, c_char, c_int, c_void},
    io, mem,
    path::Path,
    ptr::NonNull,
};

use super::gids::line;

/// A device, a context, a protection domain, a queue or an address handle of libibverbs.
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

/// `struct ibv_qp_init_attr`.
#[repr(C)]
#[derive(Default)]
struct QpInitAttr {
    context: Option<Object>,
    send_cq: Option<Object>,
    recv_cq: Option<Object>,
    srq: Option<Object>,
    /// The most requests in each direction, and the most pieces of each.
    capacities: [u32; 4],
    max_inline_data: u32,
    qp_type: c_int,
    sq_sig_all: c_int,
}

const IBV_QPT_RC: c_int = 2;

/// The most queue pairs that a worker or an endpoint takes from one card. UCX returns those that it has got if one is missing.
const NEEDED_PAIRS: usize = 4;

/// The functions of the libibverbs that UCX has loaded.
pub(super) struct Verbs {
    get_device_list: unsafe extern "C" fn(*mut c_int) -> Option<NonNull<Object>>,
    free_device_list: unsafe extern "C" fn(NonNull<Object>),
    get_device_name: unsafe extern "C" fn(Object) -> *const c_char,
    open_device: unsafe extern "C" fn(Object) -> Option<Object>,
    query_device: unsafe extern "C" fn(Object, *mut DeviceAttr) -> c_int,
    dealloc_pd: unsafe extern "C" fn(Object) -> c_int,
    create_cq: unsafe extern "C" fn(Object, c_int, Option<Object>, Option<Object>, c_int) -> Option<Object>,
    destroy_cq: unsafe extern "C" fn(Object) -> c_int,
    create_qp: unsafe extern "C" fn(Object, *mut QpInitAttr) -> Option<Object>,
    destroy_qp: unsafe extern "C" fn(Object) -> c_int,
    pub(super) close_device: unsafe extern "C" fn(Object) -> c_int,
    pub(super) alloc_pd: unsafe extern "C" fn(Object) -> Option<Object>,
    pub(super) create_ah: unsafe extern "C" fn(Object, *mut AhAttr) -> Option<Object>,
    pub(super) destroy_ah: unsafe extern "C" fn(Object) -> c_int,
}

/// A library that the process has loaded already. The handle is never closed.
pub(super) fn loaded(name: &CStr) -> Option<Object> {
    // SAFETY: the name ends with zero, and this loads nothing.
    NonNull::new(unsafe { libc::dlopen(name.as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD) })
}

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

impl Verbs {
    pub(super) fn find() -> Option<Self> {
        // A search in UCX's module includes its libibverbs, which a wheel has renamed.
        let library = loaded(c"libuct_ib.so.0").or_else(|| loaded(c"libibverbs.so.1"))?;
        // SAFETY: the signatures are those of `infiniband/verbs.h`.
        unsafe {
            Some(Self {
                get_device_list: function(library, c"ibv_get_device_list")?,
                free_device_list: function(library, c"ibv_free_device_list")?,
                get_device_name: function(library, c"ibv_get_device_name")?,
                open_device: function(library, c"ibv_open_device")?,
                query_device: function(library, c"ibv_query_device")?,
                dealloc_pd: function(library, c"ibv_dealloc_pd")?,
                create_cq: function(library, c"ibv_create_cq")?,
                destroy_cq: function(library, c"ibv_destroy_cq")?,
                create_qp: function(library, c"ibv_create_qp")?,
                destroy_qp: function(library, c"ibv_destroy_qp")?,
                close_device: function(library, c"ibv_close_device")?,
                alloc_pd: function(library, c"ibv_alloc_pd")?,
                create_ah: function(library, c"ibv_create_ah")?,
                destroy_ah: function(library, c"ibv_destroy_ah")?,
            })
        }
    }

    /// The names of all devices. `None` if the kernel cannot be asked.
    fn names(&self) -> Option<Vec<String>> {
        let mut count = 0;

        // SAFETY: the list has `count` devices, each with a name, which is copied before the list is freed.
        unsafe {
            let list = (self.get_device_list)(&mut count)?;
            let name =
                |index| CStr::from_ptr((self.get_device_name)(list.add(index).read())).to_string_lossy().into_owned();
            let names = (0..count as usize).map(name).collect();
            (self.free_device_list)(list);
            Some(names)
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

/// The devices for which libibverbs has a provider, in the order in which UCX opens them. This loads UCX. `None` if that has no libibverbs.
pub(super) fn devices() -> Option<Vec<String>> {
    ucx_sys::load().ok()?;
    Verbs::find()?.names()
}

pub(super) fn no_provider(device: &str) -> String {
    format!("libibverbs has no provider for {device}: install ibverbs-providers, or the rdma-core of the card's vendor")
}

/// Says what libibverbs lacks for a device such as `mlx5_0`, which the process can open and UCX has not found.
pub fn verbs_obstacle(device: &str) -> Option<String> {
    ucx_sys::load().ok()?;
    let Some(verbs) = Verbs::find() else {
        return Some(
            "ucx has not loaded libibverbs: install libibverbs1 and ibverbs-providers, and check UCX_MODULES".into(),
        );
    };
    verbs.names()?.iter().all(|name| name != device).then(|| no_provider(device))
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

/// Says so if the card of one of these ports refuses queue pairs. UCX reports that as an I/O error, or silently does without RC.
#[cold]
pub(super) fn lack_of_queue_pairs<'a>(ports: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let verbs = Verbs::find()?;
    let devices: BTreeSet<_> = ports.into_iter().filter_map(|port| Some(port.split_once(':')?.0)).collect();
    let device = devices.into_iter().find(|device| is_full(&verbs, device))?;

    // The text also goes to the peer.
    let host = line(Path::new("/proc/sys/kernel/hostname")).unwrap_or_else(|| "one side".into());
    Some(format!("{device} on {host} has no queue pair left, or no memory for one: see \"Large jobs\" in docs/rdma.md"))
}

fn is_full(verbs: &Verbs, device: &str) -> bool {
    let Some(context) = verbs.open(device) else { return false };
    let mut pairs = Vec::new();
    let mut refusal = None;

    // SAFETY: the attributes have the layout of libibverbs. Each object is destroyed once, and before those that it was made from.
    unsafe {
        let domain = (verbs.alloc_pd)(context);
        let queue = (verbs.create_cq)(context, 1, None, None, 0);
        if let (Some(domain), Some(_)) = (domain, queue) {
            while refusal.is_none() && pairs.len() < NEEDED_PAIRS {
                let mut attributes = QpInitAttr {
                    send_cq: queue,
                    recv_cq: queue,
                    capacities: [1; 4],
                    qp_type: IBV_QPT_RC,
                    ..Default::default()
                };
                match (verbs.create_qp)(domain, &mut attributes) {
                    Some(pair) => pairs.push(pair),
                    None => refusal = io::Error::last_os_error().raw_os_error(),
                }
            }
        }

        pairs.into_iter().for_each(|pair| _ = (verbs.destroy_qp)(pair));
        queue.into_iter().for_each(|queue| _ = (verbs.destroy_cq)(queue));
        domain.into_iter().for_each(|domain| _ = (verbs.dealloc_pd)(domain));
        (verbs.close_device)(context);
    }
    matches!(refusal, Some(libc::ENOMEM | libc::EAGAIN | libc::ENOSPC))
}
