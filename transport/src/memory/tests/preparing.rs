//! Regions that other threads register.

use std::{sync::mpsc, thread::ThreadId};

use super::*;

/// A device that may pin so many regions, and refuses the thread that stands for a dispatcher.
#[derive(Clone)]
struct Card {
    most: usize,
    dispatcher: ThreadId,
    pinned: Arc<AtomicUsize>,
}

impl Registrar for Card {
    fn register(&self, _: std::ptr::NonNull<[u8]>) -> Option<Box<dyn Any + Send + Sync>> {
        assert_ne!(std::thread::current().id(), self.dispatcher);
        self.pinned.try_update(SeqCst, SeqCst, |pinned| (pinned < self.most).then_some(pinned + 1)).ok()?;
        Some(Box::new(Pinned(self.pinned.clone())))
    }

    fn id(&self) -> usize {
        0
    }
}

fn pool_on_card(most: usize) -> (Pool, Card) {
    let card = Card { most, dispatcher: std::thread::current().id(), pinned: Arc::default() };
    let pool = without_classes(u64::MAX);
    pool.set_registrar(Arc::new(card.clone()));
    (pool, card)
}

/// Takes a quarter of a region, as a dispatcher would. Returns the buffer, and true if it has had to wait.
fn receive(pool: &Pool, card: &Card) -> (PoolBuf, bool) {
    let (buf, (woken, wake_ups)) = (pool.get(REGION / 4, Purpose::Receive).unwrap(), mpsc::channel());
    let preparation = buf.prepare(card.clone(), || move || woken.send(()).unwrap());
    if let Some(preparation) = &preparation {
        wake_ups.recv().unwrap();
        assert!(preparation.is_done());
    }
    _ = buf.registration();
    (buf, preparation.is_some())
}

#[test]
fn a_growing_store_finds_its_regions_prepared_and_an_idle_one_returns_them() {
    if !is_alone("preparing::a_growing_store_finds_its_regions_prepared_and_an_idle_one_returns_them") {
        return;
    }
    let (pool, card) = pool_on_card(usize::MAX);
    let pinned = &card.pinned;
    let mut kept = Vec::new();
    let mut fill_region = || {
        let (buffers, waits): (Vec<_>, Vec<_>) = (0..4).map(|_| receive(&pool, &card)).unzip();
        kept.extend(buffers.into_iter().map(PoolBuf::freeze));
        waits
    };

    assert_eq!([fill_region(), fill_region()], [[true, false, false, false]; 2]);
    assert_eq!(pinned.load(SeqCst), 2, "steady traffic may need so many");

    fill_region();
    for _ in 0..10 {
        PATIENTLY.blocking("a spare region", || {
            region::with_policy(|policy| policy.count_spare()) > 0 && prepare::is_idle()
        });
        assert_eq!(fill_region(), [false; 4]);
    }
    PATIENTLY.blocking("the last spare region", prepare::is_idle);
    assert!((14..=15).contains(&pinned.load(SeqCst)), "{pinned:?} regions for 13");

    pass(PATIENCE);
    PATIENTLY
        .blocking("only the kept data is left", || (pinned.load(SeqCst), region::usage().mapped) == (13, 13 * REGION));
}

#[test]
fn spare_regions_leave_a_small_budget_to_transfers() {
    if !is_alone("preparing::spare_regions_leave_a_small_budget_to_transfers") {
        return;
    }
    let (pool, card) = pool_on_card(1);
    let keep = |_| {
        let (buf, _) = receive(&pool, &card);
        assert!(buf.registration().is_some());
        PATIENTLY.blocking("the attempts to add spare regions", prepare::is_idle);
        buf.freeze()
    };
    let kept: Vec<_> = (0..40).map(keep).collect();
    assert_eq!(region::usage().mapped, kept.len() * REGION / 4, "a spare region without a registration is unmapped");
}

/// How long a thread gets to do what it must not do.
const OPPORTUNITY: Duration = Duration::from_millis(100);

/// Takes the budget, reports that, and then needs time to complete the registration.
struct Slow(Device, mpsc::Sender<()>);

impl Registrar for Slow {
    fn register(&self, memory: std::ptr::NonNull<[u8]>) -> Option<Box<dyn Any + Send + Sync>> {
        let registration = self.0.register(memory);
        self.1.send(()).unwrap();
        std::thread::sleep(OPPORTUNITY);
        registration
    }

    fn id(&self) -> usize {
        self.0.id()
    }
}

fn new_regions<const N: usize>() -> [region::Run; N] {
    std::array::from_fn(|_| region::Run::in_new_region(REGION, Kind::Shared).unwrap())
}

fn register(run: &region::Run, device: &Device) -> Option<region::Handle> {
    registration::pin(run.region(), device, Reason::New, false)
}

#[test]
fn a_transfer_displaces_a_spare_region_that_is_being_registered() {
    if !is_alone("preparing::a_transfer_displaces_a_spare_region_that_is_being_registered") {
        return;
    }
    let device = Device::default();
    let [busy, spare, needed] = new_regions();
    let _in_flight = register(&busy, &device).unwrap();

    let (report, reports) = mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(|| registration::add_spare(spare.region(), &Slow(device.clone(), report)));
        reports.recv().unwrap();
        assert!(register(&needed, &device).is_some());
    });
}

#[test]
fn a_spare_region_waits_until_a_claim_has_ended() {
    if !is_alone("preparing::a_spare_region_waits_until_a_claim_has_ended") {
        return;
    }
    let device = Device::default();
    let [old, spare] = new_regions();
    register(&old, &device).unwrap();

    std::thread::scope(|scope| {
        let mut claim = Claim::new();
        assert!(claim.unpin_oldest());
        scope.spawn(|| registration::add_spare(spare.region(), &device));
        std::thread::sleep(OPPORTUNITY);
        assert_eq!(device.pinned.load(SeqCst), 0);
    });
    assert!(region::is_registered(spare.bytes()));
}

#[test]
fn a_region_gives_way_while_the_thread_that_prepared_it_is_preempted() {
    if !is_alone("preparing::a_region_gives_way_while_the_thread_that_prepared_it_is_preempted") {
        return;
    }
    let (pool, card) = pool_on_card(1);
    let buf = pool.get(REGION / 4, Purpose::Receive).unwrap();

    let (woken, wake_ups) = mpsc::channel();
    let (_resume, resumed) = mpsc::channel::<()>();
    let wake = move || {
        woken.send(()).unwrap();
        _ = resumed.recv();
    };
    let preparation = buf.prepare(card.clone(), || wake);
    wake_ups.recv().unwrap();

    assert!(!Claim::new().unpin_oldest(), "the body has yet to arrive");
    drop(preparation);
    assert!(Claim::new().unpin_oldest());
}
