//! What a peer can do to a segment, and which descriptors are refused.

use std::{
    io::Write,
    mem::MaybeUninit,
    net::{TcpListener, TcpStream},
    os::fd::OwnedFd,
    time::{Duration, Instant},
};

use rustix::{
    fs::{FallocateFlags, MemfdFlags, SealFlags, fallocate, fcntl_add_seals, ftruncate, memfd_create},
    io::Errno,
    mm::{MapFlags, ProtFlags, mmap},
};

use crate::{
    ErrorKind,
    shm::segment::{Draft, OwnSegment, PeerSegment, take_pages},
};

const LEN: usize = 1 << 16;

fn write(segment: &OwnSegment, at: usize, bytes: &[u8]) {
    // SAFETY: these tests have one thread each.
    unsafe { segment.write(at, bytes) }
}

fn bytes(segment: &PeerSegment, at: usize, len: usize) -> Vec<u8> {
    segment.read(at, &mut vec![MaybeUninit::uninit(); len]).to_vec()
}

#[test]
fn the_peer_reads_what_the_owner_writes() {
    let (own, fd) = OwnSegment::create(LEN).expect("a segment");
    let peer = PeerSegment::open(fd, LEN).expect("a good descriptor");
    write(&own, 4090, b"across pages");
    assert_eq!(bytes(&peer, 4090, 12), b"across pages");
    write(&own, LEN - 3, b"end");
    assert_eq!(bytes(&peer, LEN - 4, 4), b"\0end");
    assert_eq!((own.len(), peer.len()), (LEN, LEN));
}

#[test]
fn the_peer_cannot_write_shrink_grow_unseal_or_make_holes() {
    let (_own, fd) = OwnSegment::create(LEN).expect("a segment");
    let map = |access| {
        // SAFETY: a new mapping at an address that the kernel chooses.
        unsafe { mmap(std::ptr::null_mut(), LEN, access, MapFlags::SHARED, &fd, 0) }
    };
    assert_eq!(map(ProtFlags::READ | ProtFlags::WRITE).unwrap_err(), Errno::PERM);
    let readable = map(ProtFlags::READ).expect("reading is allowed");
    // SAFETY: the mapping was just made.
    let upgraded = unsafe { rustix::mm::mprotect(readable, LEN, rustix::mm::MprotectFlags::WRITE) };
    assert_eq!(upgraded.unwrap_err(), Errno::ACCESS);
    // SAFETY: nobody uses it.
    unsafe { rustix::mm::munmap(readable, LEN).expect("our mapping") };
    assert_eq!(rustix::io::pwrite(&fd, b"x", 0).unwrap_err(), Errno::PERM);
    assert_eq!(ftruncate(&fd, 0).unwrap_err(), Errno::PERM);
    assert_eq!(ftruncate(&fd, 2 * LEN as u64).unwrap_err(), Errno::PERM);
    assert_eq!(fcntl_add_seals(&fd, SealFlags::WRITE).unwrap_err(), Errno::PERM);
    assert_eq!(punch(&fd).unwrap_err(), Errno::PERM);
}

/// Gives the pages of a segment back to the system.
fn punch(fd: &OwnedFd) -> rustix::io::Result<()> {
    fallocate(fd, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, LEN as u64)
}

#[test]
fn descriptors_that_could_end_the_process_are_refused() {
    let refused = |fd: OwnedFd, why: &str| {
        let error = PeerSegment::open(fd, LEN).err().expect("refused");
        assert_eq!(error.kind(), ErrorKind::Protocol);
        assert!(error.text().contains(why), "{error}");
    };
    let memfd = |flags: MemfdFlags| {
        let fd = memfd_create("test", flags | MemfdFlags::CLOEXEC).expect("a memfd");
        ftruncate(&fd, LEN.next_multiple_of(if flags.contains(MemfdFlags::HUGETLB) { 2 << 20 } else { 1 }) as u64)
            .expect("a length");
        fd
    };
    refused(memfd(MemfdFlags::ALLOW_SEALING), "not sealed");
    refused(memfd(MemfdFlags::empty()), "not sealed");
    let shrinks = memfd(MemfdFlags::ALLOW_SEALING);
    fcntl_add_seals(&shrinks, SealFlags::SHRINK).expect("sealed");
    punch(&shrinks).expect("this seal allows holes");
    refused(shrinks, "not sealed");
    refused(std::fs::File::open("/proc/self/exe").expect("a file").into(), "not a memfd");
    refused(rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC).expect("an eventfd"), "not a memfd");
    let (_own, fd) = OwnSegment::create(2 * LEN).expect("a segment");
    refused(fd, "131072 bytes instead of 65536");

    let huge = memfd(MemfdFlags::ALLOW_SEALING | MemfdFlags::HUGETLB | MemfdFlags::HUGE_2MB);
    fcntl_add_seals(&huge, SealFlags::SHRINK | SealFlags::FUTURE_WRITE).expect("sealed");
    let error = PeerSegment::open(huge, 2 << 20).err().expect("refused");
    assert!(error.text().contains("huge pages"), "{error}");
}

#[test]
fn a_descriptor_whose_close_blocks_stalls_only_the_closing_thread() {
    const LINGER: Duration = Duration::from_secs(60);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let started = Instant::now();

    // The second one arrives while the first still occupies its thread.
    for _ in 0..2 {
        let mut socket = TcpStream::connect(listener.local_addr().expect("a port")).expect("a socket");
        socket.set_nonblocking(true).expect("a socket");
        while socket.write(&[0; 4096]).is_ok() {}
        socket2::SockRef::from(&socket).set_linger(Some(LINGER)).expect("a socket");

        let error = PeerSegment::open(socket.into(), LEN).err().expect("refused");
        assert!(error.text().contains("not a memfd"), "{error}");
        assert!(started.elapsed() < LINGER / 2, "the refusal has waited for the close");
    }
}

#[test]
fn a_segment_with_holes_is_told_from_a_filled_one() {
    let (_own, sparse) = OwnSegment::create(LEN).expect("a segment");
    assert!(PeerSegment::open(sparse.try_clone().expect("a descriptor"), LEN).is_ok());
    assert!(PeerSegment::open_filled(sparse, LEN).err().expect("refused").text().contains("holes"));
    let (_own, filled) = OwnSegment::create(LEN).expect("a segment");
    take_pages(&filled, 0, LEN).expect("memory");
    assert!(PeerSegment::open_filled(filled, LEN).is_ok());
}

#[test]
#[should_panic(expected = "8 bytes at 65529 of a segment of 65536")]
fn no_access_leaves_a_segment() {
    let (own, _fd) = OwnSegment::create(LEN).expect("a segment");
    write(&own, LEN - 7, &[0; 8]);
}

#[test]
fn nobody_can_change_constant_bytes() {
    let mut draft = Draft::create(LEN).expect("memory");
    draft.bytes_mut().fill(7);
    let own = draft.seal().expect("nobody else can write");
    let fd = own.descriptor().try_clone_to_owned().expect("a descriptor");
    // SAFETY: a new mapping at an address that the kernel chooses.
    let writable =
        unsafe { mmap(std::ptr::null_mut(), LEN, ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED, &fd, 0) };
    assert_eq!(writable.unwrap_err(), Errno::PERM);
    assert_eq!(rustix::io::pwrite(&fd, b"x", 0).unwrap_err(), Errno::PERM);
    assert_eq!(ftruncate(&fd, 0).unwrap_err(), Errno::PERM);
    assert_eq!(punch(&fd).unwrap_err(), Errno::PERM);
    let peer = PeerSegment::open_filled(fd, LEN).expect("a good descriptor");
    assert!(peer.is_constant());
    assert_eq!(bytes(&peer, 0, LEN), own.bytes());
}
