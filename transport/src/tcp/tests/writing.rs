use std::io::Read as _;

use proptest::prelude::*;

use super::*;
use crate::memory::{Lent, SendLoan};

/// Flushes to a socket that has `room` for so many bytes, and returns those that it took.
fn flush(writer: &mut Writer, room: usize) -> Vec<u8> {
    let (mut wire, before, mut is_full) = (Vec::new(), writer.pending(), false);
    let is_done = writer.flush(|slices| {
        assert!(!is_full && slices.iter().all(|slice| !slice.is_empty()), "a system call for nothing");
        let had = wire.len();
        for slice in slices {
            is_full |= slice.len() > room - wire.len();
            wire.extend_from_slice(&slice[..slice.len().min(room - wire.len())]);
        }
        Some(wire.len() - had).filter(|taken| *taken > 0).ok_or(io::ErrorKind::WouldBlock.into())
    });
    assert_eq!((wire.len(), writer.pending()), (room.min(before as usize), before - wire.len() as u64));
    assert_eq!(is_done, Ok(writer.pending() == 0));
    assert_eq!(is_done, Ok(writer.queue.is_none()), "an idle writer holds no buffer");
    wire
}

fn written(frames: &[Sent], room: usize) {
    let (mut writer, mut wire) = (Writer::default(), Vec::new());
    frames.iter().for_each(|sent| sent.clone().push_to(&mut writer));
    while writer.pending() > 0 {
        wire.extend(flush(&mut writer, room));
    }
    assert!(wire == frames.iter().flat_map(Sent::on_wire).collect::<Vec<_>>());
}

#[test]
fn frames_of_every_kind_are_sent_in_order() {
    let sizes = [0, 1, 511, 512, 513, 4095, 4096, 4097, 16_383, 16_385, 65_536, 3 << 20, 200_000];
    let frames: Vec<_> = sizes.iter().enumerate().map(|(i, &body)| frame(i, i * 50, body)).collect();
    [1000, 4096, usize::MAX].into_iter().for_each(|room| written(&frames, room));
}

#[test]
fn a_write_may_stop_at_any_byte() {
    written(&[frame(0, 0, 0), frame(1, 3, 2), frame(2, 600, 7000), frame(3, 10, 5000), frame(4, 1, 1)], 1);
}

#[test]
fn frames_that_are_queued_during_a_write_follow_what_that_write_leaves() {
    let mut random = fastrand::Rng::with_seed(47);
    let mut writer = Writer::default();
    let mut wire = Vec::new();
    let mut expected = Vec::new();
    let mut queue = |writer: &mut Writer, random: &mut fastrand::Rng| {
        for _ in 0..random.u8(..3) {
            let sent = frame(random.usize(..1000), random.usize(..700), [0, 10, 6000][random.usize(..3)]);
            expected.extend(sent.on_wire());
            sent.push_to(writer);
        }
    };
    for _ in 0..2_000 {
        queue(&mut writer, &mut random);
        let before = writer.pending();
        let mut batch = writer.split();
        assert_eq!(writer.pending(), before, "a caller must not take the socket for idle");
        queue(&mut writer, &mut random);
        wire.extend(flush(&mut batch, [0, 1, random.usize(..8000), usize::MAX][random.usize(..4)]));
        writer.rejoin(batch);
    }
    wire.extend(flush(&mut writer, usize::MAX));
    assert!(wire == expected);
}

#[test]
fn writing_at_once_falls_back_to_the_queue() {
    let ((ours, mut theirs), mut writer) = (unix_pair(), Writer::default());
    let sent = frame(0, 1 << 20, 0).head;
    writer.write(&ours, &sent).unwrap();
    let mut wire = vec![0; sent.len() - writer.pending() as usize];
    assert!(!wire.is_empty() && writer.pending() > 0);
    let rest = flush(&mut writer, usize::MAX);
    writer.write(&ours, b"no room").unwrap();
    assert_eq!(flush(&mut writer, usize::MAX), b"no room");
    theirs.read_exact(&mut wire).unwrap();
    assert!([wire, rest].concat() == sent);
}

#[test]
fn buffers_are_dropped_with_their_last_byte() {
    use crate::memory::{Pool, PoolConfig, Purpose};
    let (pool, mut writer) = (Pool::new(&PoolConfig::default()), Writer::default());
    for _ in 0..2 {
        writer.push(Frame::new("head", RecvBuf::Pool(pool.get(20_000, Purpose::Send).unwrap())));
    }
    let one = pool.stats().send_in_use / 2;
    for (room, left) in [(20_003, 2), (1, 1), (usize::MAX, 0)] {
        flush(&mut writer, room);
        assert_eq!(pool.stats().send_in_use, left * one);
    }
}

#[test]
fn a_loan_is_sent_in_place() {
    let (mut writer, bytes) = (Writer::default(), Bytes::from(frame(0, 60_000, 0).head));
    let loan = SendLoan::new(vec![bytes.clone(); 70]);
    writer.push(Frame::new("", &loan));
    assert!([flush(&mut writer, 100_000), flush(&mut writer, usize::MAX)].concat() == bytes.repeat(70));
    assert!(!Lent::of(&loan).is_copied());
}

#[test]
fn writing_to_a_closed_peer_is_an_error_and_raises_no_signal() {
    for size in [10, 100_000] {
        let ((ours, theirs), mut writer) = (unix_pair(), Writer::default());
        hang_up(theirs, &ours);
        assert_eq!(writer.write(&ours, b"x").unwrap_err().kind(), ErrorKind::Reset);
        frame(0, size, 0).push_to(&mut writer);
        assert_eq!(writer.flush(|slices| ours.write_vectored(slices)).unwrap_err().kind(), ErrorKind::Reset);
    }
}

#[test]
fn a_long_backlog_frees_the_bytes_that_were_sent() {
    let (mut writer, one) = (Writer::default(), frame(0, 1000, 0).head);
    (0..300).for_each(|_| writer.copy(&one));
    // The queue never becomes empty, and 20 times its length passes through it.
    for _ in 0..6000 {
        writer.copy(&one);
        assert!(flush(&mut writer, one.len()) == one);
    }
    assert!(writer.queue.unwrap().copied.capacity() < 4 * 300 * one.len());
}

/// The lengths of a head and of its body's segments. Some frames have more than one `sendmsg` takes.
fn parts() -> impl Strategy<Value = Vec<usize>> {
    let part = || prop_oneof![2 => Just(0), 6 => 0..700_usize, 2 => 3900..4200_usize, 1 => 0..60_000_usize];
    prop_oneof![10 => prop::collection::vec(part(), 1..4), 1 => prop::collection::vec(part(), 100..130)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn any_parts_pass_through_any_socket(
        steps in prop::collection::vec((parts(), prop_oneof![0..20_000_usize, Just(0), Just(usize::MAX)], 0..3), 1..40),
    ) {
        let bytes = Bytes::from(frame(0, 61_000, 0).head);
        let (mut writer, mut expected, mut wire) = (Writer::default(), Vec::new(), Vec::new());
        let mut loans = Vec::new();
        for (step, (lengths, room, choice)) in steps.into_iter().enumerate() {
            let mut parts: Vec<_> = lengths.iter().zip(step..).map(|(len, at)| bytes.slice(at..at + len)).collect();
            expected.extend(parts.concat());
            let head = parts.remove(0);
            if choice == 0 {
                let loan = SendLoan::new(parts);
                writer.push(Frame::new(head, &loan));
                loans.push(loan);
            } else {
                writer.push(Frame::new(head, parts));
            }
            if choice == 1 {
                // This takes back loans wherever the writer is in them.
                loans.clear();
            }
            wire.extend(flush(&mut writer, room));
        }
        wire.extend(flush(&mut writer, usize::MAX));
        prop_assert!(wire == expected);
    }
}
