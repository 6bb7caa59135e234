//! The pool from the quota down to the pages.

mod pinning;
mod preparing;

use std::{
    any::Any,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes};

use self::pinning::{is_pinned_for, pass};
use super::*;
use crate::{
    proto::pinning::{Kind, PATIENCE, QUIET, REGION, Reason, Usage},
    testkit::wait::{Wait, holds},
};

const PATIENTLY: Wait = Wait::up_to(Duration::from_secs(60));

fn small() -> Pool {
    let classes = vec![SizeClass { size: 4096, keep: 2 }, SizeClass { size: 65536, keep: 1 }];
    Pool::new(&PoolConfig { classes, receive_quota: 128 << 10, send_quota: 4096 })
}

fn without_classes(receive_quota: u64) -> Pool {
    Pool::new(&PoolConfig { classes: vec![], receive_quota, send_quota: u64::MAX })
}

/// Returns `true` in a process that runs only this test. The regions belong to the whole process.
fn is_alone(test: &str) -> bool {
    const ALONE: &str = "UCRPC_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return true;
    }
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command.args(["--exact", &format!("memory::tests::{test}")]).env(ALONE, "1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    print!("{text}");
    assert!(output.status.success() && text.contains(" 1 passed"), "the test's own process: {}", output.status);
    false
}

#[test]
fn buffers_are_reused_and_aligned() {
    let pool = small();
    let first = pool.get(100, Purpose::Receive).unwrap();
    let address = first.as_ptr();
    assert_eq!((address as usize % PAGE, first.len()), (0, 100));
    drop(first);
    let second = pool.get(4096, Purpose::Receive).unwrap();
    assert_eq!((second.as_ptr(), second.len()), (address, 4096));
}

#[test]
fn default_classes_are_at_most_a_quarter_apart() {
    let sizes: Vec<_> = PoolConfig::default().classes.iter().map(|class| class.size).collect();
    assert!(sizes.windows(2).all(|pair| pair[0] < LARGE || (pair[0] < pair[1] && 4 * pair[1] <= 5 * pair[0])));
    assert!(sizes.contains(&LARGE) && sizes.last() > Some(&(64 << 20)));
}

#[test]
fn messages_begin_inside_a_page_if_their_class_has_room() {
    let pool = Pool::new(&PoolConfig::default());
    for (len, is_body, at) in [(64 << 10, true, 0), (64 << 10, false, MESSAGE_AT), (68 << 10, false, 0)] {
        let mut room = pool.make_room(0, len, is_body).unwrap();
        assert_eq!((room.as_ptr() as usize % PAGE, room.len()), (at, len));
        room.fill(1);
    }
}

#[test]
fn quotas_are_separate_and_return_to_zero() {
    let pool = small();
    let send = pool.get(1, Purpose::Send).unwrap();
    assert_eq!(pool.get(1, Purpose::Send).unwrap_err().in_use, 4096);
    let receive = pool.get(65_537, Purpose::Receive).unwrap();
    assert!(pool.get(65_536, Purpose::Receive).unwrap_err().to_string().contains("receive_quota"));
    let shared = receive.freeze();
    let again = shared.slice(5..9);
    drop((send, shared));
    assert_eq!(pool.stats().receive_in_use, 65_537);
    drop(again);
    assert_eq!(pool.stats(), PoolStats { receive_in_use: 0, send_in_use: 0, refused: 2 });
}

#[test]
fn taken_bytes_leave_the_quota_once_and_others_stay() {
    let pool = without_classes(1 << 20);
    let [first, second] = [100_000, 200_000].map(|len| pool.make_room(0, len, true).unwrap().freeze());
    let head = pool.make_room(0, 300_000, false).unwrap().freeze_unfinished();
    for _ in 0..2 {
        pool.taken(&first.slice(50_000..));
        pool.taken(&vec![0; LARGE]);
        assert_eq!(pool.stats().receive_in_use, 500_000);
    }
    assert!(pool.is_crowded());
    pool.taken(&head);
    drop(first);
    assert_eq!((pool.stats().receive_in_use, pool.is_crowded()), (200_000, false));
    drop((second, head));
    assert_eq!(pool.stats(), PoolStats::default());
}

#[test]
fn announced_bytes_leave_room_for_arriving_bytes() {
    let pool = without_classes(8 << 20);
    let announced: Vec<_> =
        std::iter::from_fn(|| pool.make_room(0, 1 << 20, true)).take_while(|room| room.len() == 1 << 20).collect();
    assert_eq!(announced.len(), 4, "half of the quota");
    // An honest peer's part grows with the data that has arrived, until it is complete.
    let mut honest = pool.make_room(0, 1 << 20, true).unwrap();
    while honest.len() < 1 << 20 {
        let larger = pool.make_room(honest.len(), 1 << 20, true).unwrap();
        assert_eq!(larger.len(), 2 * honest.len());
        honest = larger;
    }
    let complete = honest.freeze();
    drop(announced);
    assert!(!pool.is_crowded());
    drop(complete);
    assert_eq!((pool.stats(), pool.crowded()), (PoolStats::default(), 0));
}

#[test]
fn a_shortage_is_real_only_if_nothing_moves() {
    let (pool, start) = (without_classes(2 << 20), Instant::now());
    let tick = |tenths| start + Duration::from_millis(100) * tenths;
    let mut queued = pool.get(2 << 20, Purpose::Receive).unwrap();
    for tenths in 0..100 {
        assert!(!pool.is_exhausted(1 << 20, tick(tenths)), "other frames get memory in turn");
        if tenths % 10 == 9 {
            drop(queued);
            queued = pool.get(2 << 20, Purpose::Receive).unwrap();
        }
    }
    assert_eq!((100..200).position(|tenths| pool.is_exhausted(1 << 20, tick(tenths))), Some(20));
    assert!(!pool.is_exhausted(1 << 20, tick(500)), "an earlier shortage says nothing about this one");
}

#[test]
fn no_memory_is_an_error() {
    let pool = without_classes(0);
    for len in [1 << 62, usize::MAX] {
        assert!(pool.get(len, Purpose::Send).is_err());
    }
    assert_eq!(pool.stats().send_in_use, 0);
}

/// The oracle is each buffer's own pattern.
#[test]
fn buffers_of_many_threads_never_overlap_and_all_regions_go_back() {
    if !is_alone("buffers_of_many_threads_never_overlap_and_all_regions_go_back") {
        return;
    }
    let churn = |pool: &Pool, seed| {
        let (mut random, mut live) = (fastrand::Rng::with_seed(seed), Vec::<(PoolBuf, u8)>::new());
        for _ in 0..2000 {
            if live.len() > random.usize(..100) {
                let (buf, mark) = live.swap_remove(random.usize(..live.len()));
                assert!(buf.chunks(PAGE).all(|page| page[0] == mark), "seed {seed}");
            } else {
                let most = [20_000, 300_000, 300_000, 4 << 20][random.usize(..4)];
                let (mut buf, mark) = (pool.get(random.usize(..most), Purpose::Send).unwrap(), random.u8(1..));
                buf.chunks_mut(PAGE).for_each(|page| page[0] = mark);
                live.push((buf, mark));
            }
        }
    };
    let pools = [without_classes(0), Pool::new(&PoolConfig::default())];
    std::thread::scope(|scope| {
        for (seed, pool) in (0..4).zip(pools.iter().cycle()) {
            scope.spawn(move || churn(pool, seed));
        }
    });
    // The cache of the second pool is emptied while nobody uses the pool.
    PATIENTLY.blocking("the memory is returned", || holds(region::usage() == Usage::default(), region::usage));
}

/// A device that may pin two regions.
#[derive(Clone, Default)]
struct Device {
    pinned: Arc<AtomicUsize>,
    registrations: Arc<AtomicUsize>,
}

struct Pinned(Arc<AtomicUsize>);

impl Drop for Pinned {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl Registrar for Device {
    fn register(&self, _: std::ptr::NonNull<[u8]>) -> Option<Box<dyn Any + Send + Sync>> {
        self.pinned.try_update(SeqCst, SeqCst, |pinned| (pinned < 2).then_some(pinned + 1)).ok()?;
        self.registrations.fetch_add(1, SeqCst);
        Some(Box::new(Pinned(self.pinned.clone())))
    }

    fn id(&self) -> usize {
        Arc::as_ptr(&self.pinned).addr()
    }
}

/// Registers as libibverbs does.
#[cfg(not(miri))]
#[derive(Clone)]
struct HidesFromChildren;

#[cfg(not(miri))]
impl Registrar for HidesFromChildren {
    fn register(&self, memory: std::ptr::NonNull<[u8]>) -> Option<Box<dyn Any + Send + Sync>> {
        // SAFETY: this only says what `fork` does with the mapping.
        unsafe { rustix::mm::madvise(memory.as_ptr().cast(), memory.len(), rustix::mm::Advice::LinuxDontFork) }
            .unwrap();
        Some(Box::new(()))
    }

    fn id(&self) -> usize {
        0
    }
}

/// This needs Linux 5.12.
#[test]
#[cfg(not(miri))]
fn a_forked_child_reads_what_has_arrived_in_a_registered_region() {
    use rustix::process::{Pid, WaitOptions, waitpid};
    if !is_alone("a_forked_child_reads_what_has_arrived_in_a_registered_region") {
        return;
    }
    let pool = without_classes(u64::MAX);
    pool.set_registrar(Arc::new(HidesFromChildren));
    let mut buf = pool.get(LARGE, Purpose::Receive).unwrap();
    assert!(is_pinned_for(&buf, &HidesFromChildren));
    buf.fill(7);
    let received = buf.freeze();
    // SAFETY: the child only reads memory, and ends.
    let child = Pid::from_raw(unsafe { libc::fork() }).unwrap_or_else(|| {
        // SAFETY: nothing runs after this.
        unsafe { libc::_exit(i32::from(received.iter().any(|byte| *byte != 7))) }
    });
    assert_eq!(waitpid(Some(child), WaitOptions::empty()).unwrap().unwrap().1.exit_status(), Some(0));
}

#[test]
fn a_cache_grows_until_steady_traffic_of_mixed_sizes_does_not_miss() {
    let cache = cache::Cache::new(&PoolConfig::default().classes);
    let is_hit = |mib: &usize| {
        let (class, size) = cache.class_of(mib << 20).unwrap();
        let cached = cache.take(class);
        let is_hit = cached.is_some();
        if !is_hit {
            cache.on_miss(size);
        }
        cache.put(class, cached.or_else(|| region::Run::new(size)).unwrap());
        is_hit
    };
    let sizes = [4, 32, 8, 20, 12];
    let hits: Vec<_> = (0..30).map(|_| sizes.iter().filter(|mib| is_hit(mib)).count()).collect();
    assert!(hits[1] < sizes.len() && hits[20..].iter().all(|hits| *hits == sizes.len()), "{hits:?}");
    for _ in 0..20 {
        cache.trim();
        assert!(sizes.iter().all(is_hit));
    }
}

#[test]
fn a_part_shares_its_frame_only_if_it_is_much_of_it() {
    for (whole, len, shares) in [
        (4000, 10, true),
        (12_000, 10, false),
        (12_000, 11_000, true),
        (300_000, 10, false),
        (300_000, 100_000, true),
        (16 << 20, 16 << 10, false),
        (16 << 20, 1 << 20, true),
    ] {
        let frame = Bytes::from(vec![7; whole]);
        let field = keep::Fields::from(frame.clone()).copy_to_bytes(len);
        assert_eq!((field.as_ptr() == frame.as_ptr(), field), (shares, frame.slice(..len)), "{len} of {whole}");
    }
}

/// Checks that its device has no registration left when it is dropped.
struct Owner(Vec<u8>, Device, Arc<AtomicUsize>);

impl AsMut<[u8]> for Owner {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        assert_eq!(self.1.pinned.load(SeqCst), 0, "the memory is freed while it is registered");
        self.2.fetch_add(1, SeqCst);
    }
}

#[test]
fn an_adopted_region_is_registered_once_for_each_device_until_its_last_slice_is_dropped() {
    if !is_alone("an_adopted_region_is_registered_once_for_each_device_until_its_last_slice_is_dropped") {
        return;
    }
    let (first, second, drops) = (Device::default(), Device::default(), Arc::<AtomicUsize>::default());
    let region = MemoryRegion::from_owner(Owner(vec![7; 100_000], first.clone(), drops.clone()));
    let slice = region.try_take(5..90_000).unwrap().freeze().slice(9..);
    assert!(!region.is_registered());
    let pool = without_classes(u64::MAX);
    pool.set_registrar(Arc::new(first.clone()));
    PATIENTLY.blocking("the region is registered", || region.is_registered());
    drop(region);
    let is_registered = |by: &Device| matches!(adopted::find(&slice, by.clone()), adopted::Found::Registered(_));
    assert!(is_registered(&first) && !is_registered(&second), "a transfer does not wait");
    PATIENTLY.blocking("the second one is registered", || is_registered(&second));
    pass(PATIENCE);
    assert!(!Claim::new().unpin_oldest() && is_registered(&first) && pool.registration_of(&slice).is_none());
    assert_eq!([&first, &second].map(|device| device.registrations.load(SeqCst)), [1, 1]);
    assert_eq!(drops.load(SeqCst), 0);
    drop(slice);
    assert_eq!((drops.load(SeqCst), second.pinned.load(SeqCst), region::Region::all().len()), (1, 0, 0));

    // A region may be dropped at any moment of its registration.
    for round in 0..300 {
        let region = MemoryRegion::from_owner(Owner(vec![0; 9], first.clone(), drops.clone()));
        (0..round % 30).for_each(|_| std::thread::yield_now());
        drop(region);
        assert_eq!(drops.load(SeqCst), round + 2);
    }
}

#[test]
fn adopted_regions_displace_those_of_the_pool_and_a_failure_is_not_repeated_at_once() {
    if !is_alone("adopted_regions_displace_those_of_the_pool_and_a_failure_is_not_repeated_at_once") {
        return;
    }
    let (pool, device) = (without_classes(u64::MAX), Device::default());
    pool.set_registrar(Arc::new(device.clone()));
    let receive = || Some(pool.get(REGION, Purpose::Receive).unwrap()).filter(|buf| is_pinned_for(buf, &device));
    let _kept = [receive().unwrap().freeze(), receive().unwrap().freeze()];
    let [first, second, third] = [(); 3].map(|()| MemoryRegion::new(PAGE).unwrap());
    let finish_jobs = || {
        let (done, is_done) = std::sync::mpsc::channel();
        reclaim::submit(move || done.send(()).unwrap());
        is_done.recv().unwrap();
    };
    finish_jobs();
    assert_eq!([&first, &second, &third].map(MemoryRegion::is_registered), [true, true, false]);
    assert!(receive().is_none());
    drop(first);
    let bytes = third.try_alloc(9).unwrap();
    assert!(matches!(adopted::find(&bytes, device.clone()), adopted::Found::Unregistered));
    finish_jobs();
    assert!(!third.is_registered());
    let all = region::Region::of(&bytes).unwrap();
    if let Some(earlier) = Instant::now().checked_sub(adopted::RETRY) {
        all.adoption.as_ref().unwrap().lock().attempts[0].at = earlier;
    }
    PATIENTLY.blocking("the bytes are registered", || {
        matches!(adopted::find(&bytes, device.clone()), adopted::Found::Registered(_))
    });
}

/// The oracle knows of each byte whether it is lent.
#[test]
fn buffers_of_a_region_never_overlap_and_every_free_range_can_be_taken() {
    const SIZE: usize = 20 * PAGE + 100;
    for seed in 0..10 {
        let (region, mut random) = (MemoryRegion::new(SIZE).unwrap(), fastrand::Rng::with_seed(seed));
        let (mut lent, mut live) = (vec![false; SIZE], Vec::<(RegionBuf, std::ops::Range<usize>)>::new());
        for _ in 0..500 {
            if live.len() > random.usize(..12) {
                lent[live.swap_remove(random.usize(..live.len())).1].fill(false);
            }
            let len = random.usize(1..3 * PAGE);
            let is_free = |at: usize| lent.get(at..at + len).is_some_and(|bytes| !bytes.contains(&true));
            let (buf, fits, end) = if random.bool() {
                let at = random.usize(..=SIZE - len);
                (
                    region.try_take(at..at + len).inspect(|buf| assert_eq!(region.offset_of(buf), Some(at))),
                    is_free(at),
                    1,
                )
            } else {
                let buf = region.try_alloc(len).inspect(|buf| assert_eq!(buf.as_ptr().addr() % PAGE, 0));
                (buf, (0..SIZE).step_by(PAGE).any(is_free), PAGE)
            };
            assert_eq!(buf.is_ok(), fits, "seed {seed}");
            let Ok(buf) = buf else { continue };
            let at = region.offset_of(&buf).unwrap();
            assert!(is_free(at) && buf.len() == len, "seed {seed}");
            let spare = (at + len..(at + len).next_multiple_of(end).min(SIZE)).take_while(|at| !lent[*at]).count();
            lent[at..at + len + spare].fill(true);
            live.push((buf, at..at + len + spare));
        }
        drop(live);
        assert_eq!(region.try_alloc(SIZE).unwrap().len(), SIZE);
    }
}

#[test]
fn a_region_refuses_what_it_can_never_lend() {
    use crate::ErrorKind::{Busy, Invalid, System};
    let region = MemoryRegion::from_owner([7; 100]);
    let _all = region.try_alloc(1).unwrap();
    let ranges = [(0, 101), (9, 8), (usize::MAX, usize::MAX), (99, 100)];
    assert_eq!(
        ranges.map(|(start, end)| region.try_take(start..end).unwrap_err().kind()),
        [Invalid, Invalid, Invalid, Busy]
    );
    assert_eq!([usize::MAX, 101, 100].map(|len| region.try_alloc(len).unwrap_err().kind()), [Invalid, Invalid, Busy]);
    assert!(region.try_take(100..100).unwrap().is_empty() && region.try_alloc(0).unwrap().is_empty());
    assert_eq!(region.offset_of(&[7; 100]), None);
    assert_eq!([1 << 62, usize::MAX].map(|len| MemoryRegion::new(len).unwrap_err().kind()), [System; 2]);
    assert!(MemoryRegion::new(0).unwrap().try_take(0..0).unwrap().is_empty());
}

#[test]
fn waiters_get_returned_memory_in_order_and_a_dropped_one_keeps_nothing() {
    use std::task::{Context, Poll, Waker};
    let (region, mut cx) = (MemoryRegion::new(2 * PAGE).unwrap(), Context::from_waker(Waker::noop()));
    let [first, second] = [(); 2].map(|()| region.try_alloc(PAGE).unwrap());
    let mut waiters = [2 * PAGE, 1, 2, 3, 4].map(|len| Some(Box::pin(region.alloc(len))));
    assert!(waiters.iter_mut().flatten().all(|waiter| waiter.as_mut().poll(&mut cx).is_pending()));
    waiters[1] = None;
    drop(first);
    // It is dropped after it has got the page.
    waiters[2] = None;
    let Poll::Ready(Ok(third)) = waiters[3].take().unwrap().as_mut().poll(&mut cx) else { panic!("it is next") };
    assert!(waiters.iter_mut().flatten().all(|waiter| waiter.as_mut().poll(&mut cx).is_pending()));
    waiters[4] = None;
    drop((second, third));
    assert_eq!(crate::park_on(waiters[0].take().unwrap()).unwrap().len(), 2 * PAGE);

    std::thread::scope(|scope| {
        for mark in 1..5 {
            let region = &region;
            scope.spawn(move || {
                for _ in 0..200 {
                    let mut buf = crate::park_on(region.take(mark..100)).unwrap();
                    buf.fill(mark as u8);
                    std::thread::yield_now();
                    assert!(buf.iter().all(|byte| *byte == mark as u8));
                }
            });
        }
    });
}

/// Takes all mappings that the process may have, until they are dropped.
fn take_all_mappings() -> Vec<budget::reserve::Placeholder> {
    let mut taken = Vec::with_capacity(1 << 14);
    for count in [1024, 32, 2] {
        taken.extend(std::iter::from_fn(|| budget::reserve::Placeholder::new(count)));
    }
    taken
}

#[test]
fn with_the_last_mappings_a_buffer_starts_no_thread_and_a_later_one_does() {
    if !is_alone("with_the_last_mappings_a_buffer_starts_no_thread_and_a_later_one_does") {
        return;
    }
    let threads = || std::fs::read_dir("/proc/self/task").unwrap().count();
    let (pool, before) = (without_classes(u64::MAX), threads());
    // Enough for a region and a stack, but not for the rest of a thread.
    let left = budget::reserve::Placeholder::new(4).unwrap();
    let taken = take_all_mappings();
    drop(left);
    let _first = pool.get(LARGE, Purpose::Receive).unwrap();
    drop(taken);
    assert_eq!(threads(), before);
    PATIENTLY
        .blocking("another thread has started", || pool.get(LARGE, Purpose::Receive).is_ok() && threads() > before);
}

#[test]
fn a_region_that_cannot_be_unmapped_returns_its_pages() {
    if !is_alone("a_region_that_cannot_be_unmapped_returns_its_pages") {
        return;
    }
    // The kernel merges neighbours into one mapping, so unmapping one in the middle takes another.
    let mut runs: Vec<_> = (0..16).map(|_| region::Run::new(REGION).unwrap()).collect();
    runs.sort_by_key(|run| run.bytes().as_ptr());
    let span = |run: &region::Run| (run.region().memory().addr().get(), run.region().memory().len());
    let touch = |pair: &[region::Run]| span(&pair[0]).0 + span(&pair[0]).1 == span(&pair[1]).0;
    let first = runs.windows(3).position(|three| three.windows(2).all(touch)).expect("three neighbours");
    let region = runs.remove(first + 1).region().clone();
    let memory = region.memory();
    // SAFETY: the region is mapped, and has no run any more.
    unsafe { memory.cast::<u8>().write_bytes(1, memory.len()) };
    let taken = take_all_mappings();
    // Each of these takes the last mapping, if one is left.
    let last = [rustix::mm::ProtFlags::READ, rustix::mm::ProtFlags::EXEC].map(|access| {
        // SAFETY: the kernel chooses an address that is free.
        unsafe { rustix::mm::mmap_anonymous(std::ptr::null_mut(), PAGE, access, rustix::mm::MapFlags::SHARED) }
    });
    drop(region);
    drop(taken);
    let mut resident = vec![1_u8; memory.len() / rustix::param::page_size()];
    // SAFETY: the vector has a byte for each page. The call fails for addresses that are not mapped.
    let is_mapped = unsafe { libc::mincore(memory.as_ptr().cast(), memory.len(), resident.as_mut_ptr()) } == 0;
    assert!(is_mapped, "unmapping has not failed, after {last:?}");
    assert!(resident.iter().all(|page| page & 1 == 0));
}
