//! The budget for idle buffers, which many connections share.

use super::*;
use crate::shm::{pieces::Asked, record::Use};

const MIB: usize = 1 << 20;

fn pair_in(budget: &'static IdleBudget) -> [End; 2] {
    pair_on(Terms { memory: 64 * MIB, ..TERMS }, |end| end.count_against(budget))
}

/// Sends a frame, and returns the body that has arrived.
fn pass([sender, receiver]: &mut [End; 2], number: u64, len: usize) -> Bytes {
    assert!(sender.push(&[], &frame(number, 0, len)));
    sender.writer.publish();
    let [_, body] = assert_same(receiver.wait(), &[], frame(number, 0, len));
    body
}

/// Bytes of the sender's buffers.
fn bytes([sender, _]: &[End; 2]) -> usize {
    sender.writer.insides().1.counts().2
}

#[test]
fn a_new_buffer_takes_the_place_of_the_oldest_idle_ones_of_any_connection() {
    let budget = budget_of(|| 4 * MIB);
    let mut pairs: Vec<_> = (0..12).map(|_| pair_in(budget)).collect();
    let kept = pass(&mut pairs[0], 1, MIB);
    for index in 1..pairs.len() {
        pass(&mut pairs[index], 2, MIB);
        let all: usize = pairs.iter().map(bytes).sum();
        assert!(all <= 5 * MIB, "{all} bytes after connection {index}, of which {MIB} are in use");
    }
    let sizes: Vec<_> = pairs.iter().map(|pair| bytes(pair) / MIB).collect();
    assert_eq!(sizes, [1, 0, 0, 0, 0, 0, 0, 0, 1, 1, 1, 1]);
    assert!(kept == frame(1, 0, MIB).body.into_bytes().expect("bytes"));
    pairs[1][1].reader.listen().expect("an honest peer");
    assert_eq!(pairs[1][1].reader.loans().counts(), (0, 0), "the peer has unmapped it, too");
    pass(&mut pairs[1], 3, MIB);
}

#[test]
fn buffers_take_turns_only_if_they_fit_the_cache_and_the_budget() {
    let roomy: fn() -> usize = || 64 * MIB;
    for (limit, len, buffers) in [(roomy, 2 * MIB, 2), (roomy, 2 * MIB + 1, 1), (|| 3 * MIB, 2 * MIB, 1)] {
        let mut pair = pair_in(budget_of(limit));
        for number in 0..4 {
            pass(&mut pair, number, len);
        }
        assert_eq!(pair[0].writer.insides().1.counts().0, buffers, "frames of {len} bytes");
    }
}

#[test]
fn a_buffer_above_the_budget_is_reused_until_the_process_needs_another() {
    let budget = budget_of(|| MIB);
    let mut pair = pair_in(budget);
    for number in 1..4 {
        pass(&mut pair, number, 2 * MIB + number as usize);
    }
    assert!(pair[1].reader.loans().knows(Use { slot: 0, serial: 1 }), "the first buffer has carried all frames");
    assert_eq!(pair[0].writer.insides().1.counts().0, 1);

    pass(&mut pair_in(budget), 4, MIB / 2);
    assert_eq!(bytes(&pair), 0);
}

/// Resident bytes of the process's writable shared mapping of `len` bytes.
fn resident_in_sender(len: usize) -> usize {
    let maps = std::fs::read_to_string("/proc/self/smaps").expect("procfs");
    let lines: Vec<_> = maps.lines().collect();
    let field = |from: usize, name: &str| {
        let value = lines[from..].iter().find_map(|line| line.strip_prefix(name)).expect("the field");
        value.trim_end_matches("kB").trim().parse::<usize>().expect("a number") << 10
    };

    let mapping = (0..lines.len()).find(|at| lines[*at].contains(" rw-s ") && field(*at, "Size:") == len);
    field(mapping.expect("the buffer is mapped"), "Rss:")
}

#[test]
fn a_buffer_above_the_budget_stays_resident_in_its_sender_only_while_such_frames_go_one_way() {
    // No other test has a buffer of this size.
    const LEN: usize = 2 * MIB + 3 * MIB / 8;
    let mut pair = pair_in(budget_of(|| MIB));

    // The peer's first buffer is made now, because making it later would free ours.
    pair.reverse();
    let held = pass(&mut pair, 1, 2 * MIB);
    pair.reverse();
    pass(&mut pair, 2, LEN);
    drop(held);
    assert!(resident_in_sender(LEN) < LEN / 4);

    pass(&mut pair, 3, LEN);
    assert_eq!(resident_in_sender(LEN), LEN);

    pair.reverse();
    pass(&mut pair, 4, 2 * MIB);
    pair.reverse();
    pass(&mut pair, 5, LEN);
    assert!(resident_in_sender(LEN) < LEN / 4);
}

#[test]
fn a_spent_buffer_goes_when_it_is_released_even_if_its_sender_sleeps() {
    let mut pair = pair_in(budget_of(|| MIB));
    let body = pass(&mut pair, 1, 2 * MIB + 1);
    let sender = &mut pair[0];
    sender.writer.insides().1.answer(Asked { slot: 0, at: 0, len: 0 }).expect("an honest request");
    assert!(sender.reader.arm(&mut sender.writer, None).expect("an honest peer"));
    let is_rung = |end: &mut End| {
        end.poller.poll(Duration::ZERO);
        std::iter::from_fn(|| end.poller.next()).filter(|edge| edge.key.index == 0).count() > 0
    };
    assert!(!is_rung(sender));
    drop(body);
    assert!(is_rung(sender));
    assert!(sender.reader.arm(&mut sender.writer, None).expect("an honest peer"));
    assert_eq!(bytes(&pair), 0);
}

#[test]
fn threads_that_free_each_others_buffers_lose_no_frame() {
    let budget = budget_of(|| MIB / 4);
    std::thread::scope(|scope| {
        for seed in 0..4 {
            scope.spawn(move || {
                let (mut pair, mut random) = (pair_in(budget), Random(seed));
                for number in 0..200 {
                    pass(&mut pair, number, 9000 + random.below(300_000));
                    pair[1].reader.listen().expect("an honest peer");
                }
            });
        }
    });
}
