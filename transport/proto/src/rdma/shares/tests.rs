use fastrand::Rng;

use super::*;

const MIB: u64 = 1 << 20;
const BUFFERS: Buffers = Buffers { included: 288, chunk: 96, chunk_bytes: 96 * 8704 };

fn resources(locked: Option<u64>, dispatchers: u64) -> Resources {
    Resources { locked, dispatchers, completions: 65_535, pairs: 2, buffers: BUFFERS }
}

#[test]
fn shares_grow_with_the_limit() {
    for (mib, dispatchers, expected) in [
        (None, 68, (128, 250)),
        (Some(1024), 4, (64, 59)),
        (Some(1024), 25, (32, 20)),
        (Some(256), 4, (32, 31)),
        (Some(64), 1, (16, 58)),
        (Some(16), 0, (16, 20)),
    ] {
        let lengths = Lengths::choose(resources(mib.map(|mib| mib * MIB), dispatchers));
        assert_eq!((lengths.sends, lengths.connections(2)), expected, "{mib:?} {dispatchers}");
    }
}

/// Fills all queue pairs as UCX does. Returns the completions that are left, and the buffers that were taken.
fn fill(rng: &mut Rng, lengths: Lengths, pairs: u64, connections: u64) -> (i64, u64) {
    let (mut completions, mut buffers) = (lengths.completions as i64 - 2, 0);
    let most_blocks = rng.i64(1..=4);
    for pair in 0..connections * pairs {
        let mut room = lengths.sends as i64;
        while room > 0 && completions > 0 {
            let blocks = if room == 1 { 4 } else { rng.i64(1..=most_blocks) };
            (room, completions) = (room - blocks, completions - blocks);
            buffers += u64::from(pair % pairs == 0);
        }
    }
    (completions, buffers)
}

#[test]
fn full_queue_pairs_fit_into_their_worker_and_its_reservation() {
    for seed in 0..crate::tests::scaled(100, 2000) {
        let mut rng = Rng::with_seed(seed);
        let locked = (rng.u64(16..32) * MIB) << rng.u8(..9);
        let dispatchers = rng.u64(1..70);
        let pairs = rng.u64(1..=4);
        let lengths = Lengths::choose(Resources { pairs, ..resources(Some(locked), dispatchers) });
        let anchors = rng.bool().then_some(Buffers { included: 64, ..BUFFERS });
        let mut account =
            Account::new(Costs { lengths: Some(lengths), pairs, ring: 4096, buffers: BUFFERS, anchors, copies: 1 });
        let (mut shares, overbooks) = (Vec::new(), rng.bool());

        for _ in 0..rng.usize(..2000) {
            if !shares.is_empty() && rng.u8(..4) == 0 {
                shares.swap_remove(rng.usize(..shares.len()));
                assert_eq!(account.due(), 0, "seed {seed}: a free share is used again");
            } else if overbooks || !account.is_full() {
                account.on_reserved(account.due());
                shares.push(account.book());
            }
        }

        let (completions, buffers) = fill(&mut rng, lengths, pairs, shares.len() as u64);
        let growth = buffers.saturating_sub(BUFFERS.included).div_ceil(BUFFERS.chunk) * BUFFERS.chunk_bytes;
        assert!(overbooks || completions > 0, "seed {seed}");
        let anchored = anchors.map_or(0, |_| (shares.len() as u64).saturating_sub(64).div_ceil(96) * 96 * 8704);
        assert!(growth + anchored + shares.len() as u64 * pairs * 4096 <= account.reserved(), "seed {seed}");
        assert!(growth * dispatchers <= locked / 4, "seed {seed}");
    }
}
