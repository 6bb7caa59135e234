//! The pool from the quota down to the pages.

use std::{
    any::Any,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes};

use super::{region::REGION, *};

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
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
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
    let deadline = Instant::now() + Duration::from_secs(60);
    while region::usage() != (0, 0) {
        assert!(Instant::now() < deadline, "{:?} bytes are left", region::usage());
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A device that may pin two regions.
#[derive(Default)]
struct Device {
    pinned: Arc<AtomicUsize>,
    registrations: AtomicUsize,
}

struct Pinned(Arc<AtomicUsize>);

impl Drop for Pinned {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl Registrar for Device {
    fn register(&self, _: std::ptr::NonNull<[u8]>) -> Option<Box<dyn Any + Send + Sync>> {
        self.pinned.fetch_update(SeqCst, SeqCst, |pinned| (pinned < 2).then_some(pinned + 1)).ok()?;
        self.registrations.fetch_add(1, SeqCst);
        Some(Box::new(Pinned(self.pinned.clone())))
    }
}

#[test]
fn kept_data_gives_up_its_registration_and_transfers_do_not() {
    if !is_alone("kept_data_gives_up_its_registration_and_transfers_do_not") {
        return;
    }
    let (pool, device) = (without_classes(u64::MAX), Arc::<Device>::default());
    pool.set_registrar(device.clone());
    let receive = || {
        let mut buf = pool.get(REGION / 8, Purpose::Receive).unwrap();
        assert!(buf.registration().is_some(), "kept data has used up what a transfer needs");
        buf[0] = 7;
        buf
    };
    let in_flight = receive();
    let kept: Vec<_> = (1..80).map(|_| receive().freeze()).collect();
    assert_eq!(device.registrations.load(SeqCst), 10, "one for each region");
    let sending = pool.registration_of(&kept[78].slice(5..)).expect("the last region is registered");
    assert!(pool.registration_of(&kept[0]).is_some(), "its region has a transfer in flight");
    assert!(pool.registration_of(&kept[40]).is_none() && pool.registration_of(&[7; 100]).is_none());
    assert!(pool.get(REGION, Purpose::Receive).unwrap().registration().is_none(), "both are in use");

    // The device still has the pages of a registered region, so they must not be replaced.
    let mut kept = kept.into_iter().skip(1).collect::<Vec<_>>();
    assert_eq!(pool.get(REGION / 8, Purpose::Receive).unwrap()[0], 7);
    let idle = || (0..=registration::IDLE_TICKS).for_each(|_| registration::tick());
    idle();
    assert_eq!(device.pinned.load(SeqCst), 2);
    drop((in_flight, sending));
    idle();
    assert_eq!(device.pinned.load(SeqCst), 0);
    assert_eq!(pool.get(REGION / 8, Purpose::Receive).unwrap()[0], 0, "free pages have gone back");
    assert!(kept.drain(..).all(|bytes| bytes[0] == 7));
    assert_eq!(region::usage(), (0, 0));
}

#[test]
fn large_kept_data_is_registered_again_and_gives_way_to_buffers() {
    if !is_alone("large_kept_data_is_registered_again_and_gives_way_to_buffers") {
        return;
    }
    let (pool, device) = (without_classes(u64::MAX), Arc::<Device>::default());
    pool.set_registrar(device.clone());
    let receive = || Some(pool.get(REGION, Purpose::Receive).unwrap()).filter(|buf| buf.registration().is_some());
    let kept: Vec<_> = (0..4).map(|_| receive().unwrap().freeze()).collect();
    let busy = [receive().unwrap(), receive().unwrap()];
    let quiet = || (0..registration::QUIET_TICKS).for_each(|_| registration::tick());
    quiet();
    assert!(pool.registration_of(&kept[0]).is_none(), "both are in use");
    let _quiet = busy.map(PoolBuf::freeze);
    quiet();
    assert!(pool.registration_of(&kept[3][..REGION / 4]).is_none(), "a short part is copied");
    assert!(kept[..3].iter().all(|value| pool.registration_of(value).is_some()));
    let region = region::Region::of(&kept[3]).unwrap();
    registration::tick();
    assert!(pool.registration_of(&kept[1]).is_some() && pool.registration_of(&kept[2]).is_some());
    assert!(registration::handle(&region, &*device, registration::Use::Buffer).is_some(), "kept data gives way");
    let sending = pool.registration_of(&kept[0]).expect("one value displaces another");
    registration::tick();
    assert!(registration::handle(&region, &*device, registration::Use::Buffer).is_some());
    assert!(pool.registration_of(&kept[1]).is_none(), "kept data has displaced a busy buffer");
    drop(sending);
}

#[test]
fn a_new_region_takes_the_place_of_empty_registered_ones() {
    if !is_alone("a_new_region_takes_the_place_of_empty_registered_ones") {
        return;
    }
    let (pool, device) = (Pool::new(&PoolConfig::default()), Arc::<Device>::default());
    pool.set_registrar(device.clone());
    for mib in [4, 8, 16, 32, 16, 4] {
        let buf = pool.get(mib << 20, Purpose::Receive).unwrap();
        assert!(buf.registration().is_some());
        assert!(region::usage().0 <= (32 << 20) + PAGE && device.pinned.load(SeqCst) == 1, "{mib} MiB");
    }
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
