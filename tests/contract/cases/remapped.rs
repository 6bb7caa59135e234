//! Memory is unmapped without UCX noticing, and other memory appears at its address. A registration that had outlived the first
//! would make the device use the old pages.

use std::{
    ffi::{CString, c_void},
    os::unix::ffi::OsStrExt,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use ucrpc_transport::{Announcement, ConnectionConfig, Frame, MemoryStats, RecvBuf, RecvPlan};

use crate::{
    bed::Bed,
    cases::{Case, On},
    tools::{block_on, eventually, random_bytes},
};

pub const CASES: &[Case] = &[
    Case::on("memory_may_be_unmapped_by_a_system_call", On::Verbs, system_call),
    Case::on("a_second_ucx_may_take_the_memory_hooks", On::Verbs, second_ucx),
];

/// A length that is copied through the pool, and one that is registered for its transfer.
const LENGTHS: [usize; 2] = [64 << 10, (4 << 20) + 4096];

/// Addresses far from those that the kernel chooses, so that they are still free in the next round.
const SOURCE: usize = 0x20_0000_0000;
const TARGET: usize = 0x21_0000_0000;

#[derive(Clone, Copy)]
enum Unmap {
    SystemCall,
    Libc,
}

struct Mapping {
    address: usize,
    len: usize,
    unmap: Unmap,
    _alive: Arc<()>,
}

impl Mapping {
    fn new(address: usize, len: usize, unmap: Unmap, alive: &Arc<()>) -> Self {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: the address is only a hint, so this replaces no mapping.
        let mapped = unsafe { libc::mmap(address as *mut c_void, len, access, flags, -1, 0) };
        assert_eq!(mapped as usize, address, "the address is in use");

        Self { address, len, unmap, _alive: alive.clone() }
    }
}

impl AsMut<[u8]> for Mapping {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: the kernel has initialised the mapping, which belongs to this value.
        unsafe { std::slice::from_raw_parts_mut(self.address as *mut u8, self.len) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: the mapping belongs to this value, and nothing borrows it any more.
        let is_unmapped = unsafe {
            match self.unmap {
                Unmap::SystemCall => libc::syscall(libc::SYS_munmap, self.address, self.len) == 0,
                Unmap::Libc => libc::munmap(self.address as *mut c_void, self.len) == 0,
            }
        };
        assert!(is_unmapped);
    }
}

/// Sends distinct bodies, each from a new mapping into another new one.
fn send_fresh_bodies(bed: &Bed, unmap: Unmap, when_connected: impl FnOnce()) {
    let target = Arc::new(Mutex::new(None));
    let planned = target.clone();
    let config = ConnectionConfig::default().planner(move |_: &Announcement<'_>| {
        RecvPlan::Into(planned.lock().unwrap().take().expect("a buffer for each body"))
    });
    let (client, mut server) = bed.pair_with(&ConnectionConfig::default(), &config);
    when_connected();

    let alive = Arc::new(());
    for (round, len) in LENGTHS.into_iter().flat_map(|len| [len; 2]).enumerate() {
        let expected = Bytes::from(random_bytes(round as u64, 4099).repeat(len.div_ceil(4099))).slice(..len);
        let mut source = Mapping::new(SOURCE, len, unmap, &alive);
        source.as_mut().copy_from_slice(&expected);
        *target.lock().unwrap() = Some(RecvBuf::from_owner(Mapping::new(TARGET, len, unmap, &alive)));

        block_on(client.sender().send(Frame::new("head", RecvBuf::from_owner(source).freeze()))).expect("send");
        let received = server.blocking_recv().expect("receive").body.into_bytes().expect("a body");
        assert_eq!(received.as_ptr() as usize, TARGET);
        assert!(received == expected, "round {round}: {len} wrong bytes have arrived");

        drop(received);
        eventually("both mappings are gone", || Arc::strong_count(&alive) == 1);
    }

    let stats = MemoryStats::now();
    assert_eq!((stats.fallback_copies, stats.single_registrations), (4, 4), "each length takes its own way");
}

fn system_call(bed: &Bed) {
    let original = code_of_munmap();
    send_fresh_bodies(bed, Unmap::SystemCall, || {});
    assert_eq!(code_of_munmap(), original, "our ucx has patched the c library");
}

fn second_ucx(bed: &Bed) {
    send_fresh_bodies(bed, Unmap::Libc, || {
        let before = code_of_munmap();
        load_renamed_ucx();
        assert_ne!(code_of_munmap(), before, "the second ucx has got no hooks");
    });
}

fn code_of_munmap() -> [u8; 16] {
    // SAFETY: the C library's code is readable, and this function is longer.
    unsafe { *libc::dlsym(libc::RTLD_DEFAULT, c"munmap".as_ptr()).cast() }
}

/// Loads copies of the two libraries that install UCX's hooks. They get other names, as in Python wheels such as NIXL's.
fn load_renamed_ucx() {
    const NAMES: [&str; 2] = ["libucm.so", "libucs.so"];
    /// The dynamic linker's table of names lies within so many bytes.
    const HEADERS: usize = 128 << 10;

    let folder = tempfile::tempdir().expect("a folder");
    let maps = std::fs::read_to_string("/proc/self/maps").expect("proc");
    let copies = NAMES.map(|name| {
        let original = maps.split_whitespace().find(|word| word.contains(name)).expect("ucx is loaded");
        let mut content = std::fs::read(original).expect("the library");
        for at in 0..HEADERS.min(content.len()) {
            if content[at] == b'l' && NAMES.iter().any(|name| content[at..].starts_with(name.as_bytes())) {
                content[at] = b'L';
            }
        }

        let copy = folder.path().join(format!("L{}.0", &name[1..]));
        std::fs::write(&copy, content).expect("a file");
        CString::new(copy.as_os_str().as_bytes()).expect("a path")
    });

    // In some builds libucm loads only together with libucs, which then finds it in the same folder.
    // SAFETY: UCX's constructors run, while the other threads wait for messages.
    let [_, libucs] = copies.map(|path| unsafe { libc::dlopen(path.as_ptr(), libc::RTLD_LAZY | libc::RTLD_LOCAL) });
    assert!(!libucs.is_null(), "the copy of ucx does not load");
}
