//! What the policy's decisions do to registrations and pages.

use std::sync::mpsc;

use super::*;

/// Prepares a buffer as a dispatcher would, but without spare regions.
pub(super) fn is_pinned_for(buf: &PoolBuf, device: &(impl Registrar + Clone + 'static)) -> bool {
    let (woken, wake_ups) = mpsc::channel();
    let preparation = buf.prepare_to_send(device.clone(), || move || woken.send(()).unwrap());
    preparation.iter().for_each(|_| wake_ups.recv().unwrap());
    buf.registration().is_some()
}

pub(super) fn pass(time: Duration) {
    (0..=time.as_secs() / registration::TICK.as_secs()).for_each(|_| registration::tick(None));
}

fn send(pool: &Pool, device: &Device, bytes: &[u8]) -> Option<Handle> {
    let (woken, wake_ups) = mpsc::channel();
    let preparation = Pool::prepare_to_send(bytes, device.clone(), || move || woken.send(()).unwrap());
    preparation.iter().for_each(|_| wake_ups.recv().unwrap());
    pool.registration_of(bytes)
}

/// Returns the pool and its device if this process runs only the `test`. Time then passes only when the test says so.
fn bed<D: Registrar + Clone + Default + 'static>(test: &str, pool: Pool) -> Option<(Pool, D, impl Sized)> {
    is_alone(&format!("pinning::{test}")).then(|| {
        let device = D::default();
        pool.set_registrar(Arc::new(device.clone()));
        (pool, device, reclaim::pause())
    })
}

fn receive(pool: &Pool, device: &(impl Registrar + Clone + 'static), len: usize) -> Option<PoolBuf> {
    let mut buf = pool.get(len, Purpose::Receive).unwrap();
    buf[0] = 7;
    is_pinned_for(&buf, device).then_some(buf)
}

/// The bytes of a region that have pages, without its last one.
fn resident(memory: std::ptr::NonNull<[u8]>) -> usize {
    let page = rustix::param::page_size();
    let mut pages = vec![0_u8; memory.len() / page - 1];
    // SAFETY: the vector has a byte for each page.
    assert_eq!(unsafe { libc::mincore(memory.as_ptr().cast(), pages.len() * page, pages.as_mut_ptr()) }, 0);
    pages.iter().filter(|page| *page & 1 == 1).count() * page
}

/// A device without a limit.
#[derive(Clone, Default)]
struct Roomy;

impl Registrar for Roomy {
    fn register(&self, _: std::ptr::NonNull<[u8]>) -> Option<Box<dyn Any + Send + Sync>> {
        Some(Box::new(()))
    }

    fn id(&self) -> usize {
        0
    }
}

#[test]
fn kept_data_gives_up_its_registration_until_it_is_read() {
    let name = "kept_data_gives_up_its_registration_until_it_is_read";
    let Some((pool, device, _clock)) = bed::<Device>(name, without_classes(u64::MAX)) else { return };
    let in_flight = receive(&pool, &device, REGION / 8).unwrap();
    let kept: Vec<_> = (1..80).map(|_| receive(&pool, &device, REGION / 8).unwrap().freeze()).collect();
    assert_eq!(device.registrations.load(SeqCst), 10, "one for each region");

    let sending = pool.registration_of(&kept[78].slice(5..)).expect("the last region is registered");
    assert!(pool.registration_of(&kept[0]).is_some(), "its region has a transfer in flight");
    assert!(pool.registration_of(&[7; 100]).is_none());
    assert!(receive(&pool, &device, REGION).is_none(), "both are in use");

    drop((in_flight, sending));
    pass(PATIENCE);
    assert_eq!(device.pinned.load(SeqCst), 2, "dense regions stay");
    assert!((0..8).all(|_| send(&pool, &device, &kept[40]).is_none()));
    PATIENTLY.blocking("the copies have paid for a registration", || is_registered(&kept[40]));

    assert!(kept.into_iter().all(|bytes| bytes[0] == 7));
    PATIENTLY.blocking("all regions go back", || {
        pass(PATIENCE);
        region::usage() == Usage::default()
    });
}

#[test]
fn a_sparse_region_returns_its_holes_when_its_last_transfer_has_ended() {
    const LEN: usize = REGION / 8;
    let name = "a_sparse_region_returns_its_holes_when_its_last_transfer_has_ended";
    let Some((pool, device, _clock)) = bed::<Roomy>(name, without_classes(u64::MAX)) else { return };
    // The kernel would otherwise fill holes to make huge pages. An emulator has none.
    _ = rustix::thread::disable_transparent_huge_pages(true);
    let keep = |_| {
        let mut buf = receive(&pool, &device, LEN).unwrap();
        buf.fill(7);
        buf.taken();
        buf.freeze()
    };
    let mut kept: Vec<_> = (0..64).map(keep).collect();
    kept = kept.into_iter().step_by(8).collect();
    let stats = MemoryStats::now();
    assert_eq!([stats.kept_bytes, stats.pinned_free_bytes], [8, 56].map(|blocks| blocks * LEN as u64));

    let mut sending: Vec<_> = kept.iter().map(|bytes| pool.registration_of(bytes).unwrap()).collect();
    let first = region::Region::of(&kept[0]).unwrap().memory();
    pass(PATIENCE);
    assert!(pool.registration_of(&kept[0]).is_none(), "further transfers are copied");
    assert_eq!(resident(first), REGION, "the device still has the pages");

    sending.remove(0);
    pass(Duration::ZERO);
    assert_eq!((resident(first), region::usage().holes), (LEN, 49 * LEN));
    assert!(kept.iter().all(|bytes| *bytes == vec![7; LEN]));
}

#[test]
fn large_kept_data_is_registered_again_and_gives_way_to_buffers() {
    let name = "large_kept_data_is_registered_again_and_gives_way_to_buffers";
    let Some((pool, device, _clock)) = bed::<Device>(name, without_classes(u64::MAX)) else { return };
    let receive = || receive(&pool, &device, REGION).unwrap();
    let send = |bytes: &[u8]| send(&pool, &device, bytes);
    let kept: Vec<_> = (0..4).map(|_| receive().freeze()).collect();
    let busy = [receive(), receive()];
    pass(QUIET);
    assert!(send(&kept[0]).is_none(), "both are in use");

    let _quiet = busy.map(PoolBuf::freeze);
    pass(QUIET);
    assert!(Pool::prepare_to_send(&kept[3][..REGION / 4], device.clone(), || || ()).is_none(), "a part is copied");
    assert!(kept[..3].iter().all(|value| send(value).is_some()));

    let region = region::Region::of(&kept[3]).unwrap();
    let as_buffer = || registration::pin(&region, &device, Reason::Buffer, false).is_some();
    pass(Duration::ZERO);
    assert!(as_buffer(), "kept data gives way");
    let _sending = send(&kept[0]).expect("one value displaces another");
    pass(Duration::ZERO);
    assert!(as_buffer() && send(&kept[1]).is_none(), "kept data has displaced a busy buffer");
}

#[test]
fn a_new_region_takes_the_place_of_empty_registered_ones() {
    let name = "a_new_region_takes_the_place_of_empty_registered_ones";
    let Some((pool, device, _clock)) = bed::<Device>(name, Pool::new(&PoolConfig::default())) else { return };
    for mib in [4, 8, 16, 32, 16, 4] {
        let _buf = receive(&pool, &device, mib << 20).unwrap();
        assert!(region::usage().mapped <= (32 << 20) + PAGE && device.pinned.load(SeqCst) == 1, "{mib} MiB");
    }
}

#[test]
fn a_claim_notices_the_room_that_another_thread_has_made() {
    let name = "a_claim_notices_the_room_that_another_thread_has_made";
    let Some((pool, device, _clock)) = bed::<Device>(name, without_classes(u64::MAX)) else { return };
    receive(&pool, &device, LARGE).unwrap();
    let mut claim = Claim::new();
    pass(PATIENCE);
    assert_eq!((device.pinned.load(SeqCst), claim.unpin_oldest(), claim.unpin_oldest()), (0, true, false));
}

/// The oracle is each buffer's own pattern. A page that is returned too early reads as zeroes.
#[test]
fn bytes_stay_while_other_threads_pin_and_unpin() {
    let name = "bytes_stay_while_other_threads_pin_and_unpin";
    let Some((pool, device, _clock)) = bed::<Device>(name, Pool::new(&PoolConfig::default())) else { return };
    let churn = |seed| {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut kept = Vec::<(Bytes, u8)>::new();
        for mark in 1..100 {
            let mut buf = pool.get(LARGE << random.usize(..9), Purpose::Receive).unwrap();
            buf.chunks_mut(PAGE).for_each(|page| page[0] = mark);
            is_pinned_for(&buf, &device);
            kept.push((buf.freeze(), mark));

            if kept.len() > random.usize(..20) {
                let (bytes, mark) = kept.swap_remove(random.usize(..kept.len()));
                let _sending = send(&pool, &device, &bytes);
                registration::tick(random.bool().then_some(0));
                assert!(bytes.chunks(PAGE).all(|page| page[0] == mark), "seed {seed}");
            }
        }
    };
    std::thread::scope(|scope| (0..3).for_each(|seed| drop(scope.spawn(move || churn(seed)))));

    drop(pool);
    PATIENTLY.blocking("all regions go back", || {
        pass(PATIENCE);
        region::usage() == Usage::default() && device.pinned.load(SeqCst) == 0
    });
}
