//! Caches and stores on a simulated [`Host`].

mod host;

use std::collections::BTreeMap;

use fastrand::Rng;

use self::host::{Block, Host};
use super::*;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

fn seeds() -> Range<u64> {
    0..if std::env::var_os("UCRPC_LONG").is_some() { 100 } else { 4 }
}

/// Lengths are spread evenly over the powers of two.
fn draw_len(random: &mut Rng, lengths: &Range<usize>) -> usize {
    (lengths.start as f64 * (lengths.end as f64 / lengths.start as f64).powf(random.f64())) as usize
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Eviction {
    LeastRecent,
    Oldest,
    Random,
}

#[derive(Debug)]
struct Load {
    capacity: usize,
    lengths: Range<usize>,
    keys: Range<u64>,
    is_zipf: bool,
    eviction: Eviction,
}

impl Load {
    fn draw(random: &mut Rng) -> Self {
        let any = draw_len(random, &(64 * KIB..8 * MIB));
        let first = u64::from(random.u32(..));
        Self {
            capacity: random.choice([30, 100, 300, 1000]).unwrap() * MIB,
            lengths: random.choice([16 * KIB..16 * MIB, 16 * KIB..2 * MIB, any..any, any..2 * any]).unwrap(),
            keys: first..first + random.choice([2000, 100_000]).unwrap(),
            is_zipf: random.bool(),
            eviction: random.choice([Eviction::LeastRecent, Eviction::Oldest, Eviction::Random]).unwrap(),
        }
    }
}

#[derive(Default)]
struct Cache {
    /// Each block with its rank. The lowest one is evicted first.
    blocks: BTreeMap<u64, (Block, u64)>,
    by_rank: BTreeMap<u64, u64>,
    calls: u64,
    live: usize,
}

impl Cache {
    /// Gets a block, or puts it after a miss.
    fn call(&mut self, host: &mut Host, load: &Load, random: &mut Rng) {
        let popular = load.keys.start + ((load.keys.end - load.keys.start) as f64).powf(random.f64()) as u64;
        let key = if load.is_zipf { popular } else { random.u64(load.keys.clone()) };
        self.calls += 1;

        let (block, rank) = if let Some(&(block, rank)) = self.blocks.get(&key) {
            host.send(block);
            self.by_rank.remove(&rank);
            (block, if load.eviction == Eviction::LeastRecent { self.calls << 32 } else { rank })
        } else {
            let block = host.receive(draw_len(random, &load.lengths));
            self.live += block.len;
            let delay = if load.eviction == Eviction::Random { random.u64(..2000 << 32) } else { 0 };
            (block, (self.calls << 32) + delay)
        };
        self.blocks.insert(key, (block, rank));
        self.by_rank.insert(rank, key);

        while self.live > load.capacity {
            let (block, _) = self.blocks.remove(&self.by_rank.pop_first().unwrap().1).unwrap();
            self.live -= block.len;
            host.free(block);
        }
    }
}

/// Reads the blocks in turn for 45 s.
fn read(host: &mut Host, blocks: &[Block]) {
    for block in blocks.iter().cycle().take(900) {
        host.send(*block);
        host.finish_transfers(0);
        host.pass(Duration::from_millis(50));
    }
}

#[test]
fn a_cache_costs_about_what_it_keeps_and_no_region_is_pinned_over_and_over() {
    for seed in seeds() {
        let mut random = Rng::with_seed(seed);
        let mut host = Host::new(random.usize(1..=8));
        let mut cache = Cache::default();

        for _ in 0..3 {
            let load = Load::draw(&mut random);
            let context = format!("seed {seed}, {load:?}");
            let mut churn = |host: &mut Host| {
                cache.call(host, &load, &mut random);
                host.pass(Duration::from_millis(20));
                cache.live
            };
            (0..2250).for_each(|_| _ = churn(&mut host));

            host.moved = 0;
            host.registered = 0;
            for _ in 0..2250 {
                let bound = churn(&mut host) * 3 / 2 + 128 * MIB + host.most_in_flight;
                let Usage { lent, holes, .. } = host.policy.usage();
                assert!(lent + holes <= bound, "{lent} + {holes} > {bound}: {context}");
            }
            // Replacing regions by new ones would be no better than pinning the same ones again.
            assert!(host.registered <= load.capacity + host.moved / 50, "{} bytes: {context}", host.registered);

            read(&mut host, &cache.blocks.values().map(|(block, _)| *block).collect::<Vec<_>>());
            assert!(host.resident() <= cache.live * 3 / 2 + 64 * MIB, "{} bytes: {context}", host.resident());
            host.most_in_flight = 0;
        }
        assert!(host.most_pins <= 3, "a region was pinned {} times in seven minutes: seed {seed}", host.most_pins);

        cache.blocks.values().for_each(|(block, _)| host.free(*block));
        host.pass(PATIENCE);
        assert_eq!(host.policy.usage(), Usage::default(), "seed {seed}");
    }
}

#[test]
fn a_server_that_keeps_nothing_copies_nothing_and_stops_registering() {
    for seed in seeds() {
        let mut random = Rng::with_seed(seed);
        let lengths = random.choice([Load::draw(&mut random.clone()).lengths, MIB..64 * MIB]).unwrap();
        let mut host = Host::new(1 << random.usize(..7));
        let bursts = |host: &mut Host| {
            // Both rounds have the same lengths. Others could set a new peak, which needs more regions.
            let mut random = random.clone();
            for _ in 0..3 {
                for _ in 0..1000 {
                    let block = host.receive(draw_len(&mut random, &lengths));
                    host.free(block);
                }
                host.finish_transfers(0);
                host.pass(Duration::from_secs(10));
            }
            std::mem::take(&mut host.registered)
        };

        let first = bursts(&mut host);
        let later = bursts(&mut host);
        assert!(host.copied == 0 && later <= first / 4 + 2 * REGION, "{first} and {later} bytes: seed {seed}");
    }
}

#[test]
fn a_store_that_keeps_everything_pins_each_region_once() {
    for lengths in [256 * KIB..256 * KIB, MIB..MIB, 2 * MIB..2 * MIB, 4 * MIB..4 * MIB, 16 * KIB..16 * MIB] {
        let mut random = Rng::with_seed(1);
        let mut host = Host::new(4);
        let blocks: Vec<_> = (0..2000).map(|_| host.receive(draw_len(&mut random, &lengths))).collect();
        host.pass(10 * PATIENCE);
        read(&mut host, &blocks);
        assert_eq!((host.copied, host.registered), (0, host.policy.usage().mapped), "{lengths:?}");
    }
}

/// Fills 64 regions, and keeps so many of each ten blocks.
fn thinned(host: &mut Host, tenths: usize) -> Vec<Block> {
    let all: Vec<_> = (0..64 * 31).map(|_| host.receive(256 * KIB)).collect();
    all.chunks(10).flat_map(|ten| ten.iter().skip(tenths)).for_each(|block| host.free(*block));
    all.chunks(10).flat_map(|ten| ten.iter().take(tenths)).copied().collect()
}

#[test]
fn new_data_fills_pinned_holes_and_then_the_others() {
    let mut host = Host::new(1);
    let kept = thinned(&mut host, 1);
    read(&mut host, &kept);
    read(&mut host, &kept);

    let before = host.policy.usage();
    assert!((16 * MIB..48 * MIB).contains(&before.holes), "{before:?}");
    (0..50).for_each(|_| _ = host.receive(256 * KIB));
    assert_eq!(host.policy.usage().pinned, before.pinned);
    (0..1500).for_each(|_| _ = host.receive(256 * KIB));
    assert_eq!(host.policy.usage().mapped, before.mapped);
}

#[test]
fn near_a_cgroups_limit_holes_go_at_once_and_stay_away() {
    for tenths in [2, 9] {
        let mut host = Host::new(1);
        let kept = thinned(&mut host, tenths);
        let holes = host.policy.usage().holes;
        host.cgroup = Some(host.resident());
        host.pass(Duration::from_secs(2));
        for _ in 0..5 {
            assert!(host.policy.usage().holes <= holes / 2, "{:?}", host.policy.usage());
            read(&mut host, &kept);
        }
        assert!(host.most_pins <= 2 && host.registered <= 68 * REGION);
    }
}

#[test]
fn dense_regions_that_are_read_displace_idle_ones_but_not_each_other() {
    let mut host = Host::new(1);
    host.lockable = Some(8 * REGION);
    let kept = thinned(&mut host, 10);
    host.pass(PATIENCE);

    read(&mut host, &kept[..4 * 31]);
    assert_eq!(host.copied, 4 * REGION);
    (0..5).for_each(|_| read(&mut host, &kept[..12 * 31]));
    assert_eq!(host.most_pins, 2);
}

#[test]
fn regions_that_a_silent_peer_holds_leave_the_others_their_holes() {
    let mut host = Host::new(1);
    let kept = thinned(&mut host, 1);
    host.depth = usize::MAX;
    kept.iter().for_each(|block| host.send(*block));
    host.pass(2 * PATIENCE);

    assert_eq!(host.resident(), 64 * REGION);
    let block = host.receive(256 * KIB);
    assert_eq!((host.policy.state(block.region()), host.registered), (Some(State::Pinned), 64 * REGION));
    host.finish_transfers(0);
    host.pass(Duration::from_secs(2));
    assert!(host.policy.usage().holes < 48 * MIB);
}

#[test]
fn two_lengths_do_not_take_turns_in_the_locked_memory() {
    let mut host = Host::new(1);
    host.lockable = Some(REGION);
    for len in [64 * KIB, 4 * MIB].repeat(500) {
        let block = host.receive(len);
        host.free(block);
    }
    assert!(host.registered <= (MOST_SWAPS + 1) * REGION, "{} bytes", host.registered);
}
