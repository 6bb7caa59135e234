//! Bytes that the application has put into shared memory itself.

use super::*;
use crate::shm::pool::{CONSTANTS, SLOTS};

/// A frozen buffer, filled with a pattern.
fn constant(len: usize) -> Bytes {
    let mut buf = SharedBuf::new(len).expect("memory");
    buf.iter_mut().enumerate().for_each(|(at, byte)| *byte = (at * 7 + at / 251) as u8);
    buf.freeze().expect("nobody else writes")
}

/// Sends one frame with this body. Returns what arrives.
fn send(one: &mut End, other: &mut End, body: &Bytes) -> Bytes {
    assert!(one.push(b"header", &Frame::new("head", body.clone())));
    one.writer.publish();
    let received = other.next().expect("it was published");
    assert_eq!(received.header(), b"header");
    assert_eq!(received.head.into_bytes(), "head");
    received.body.into_bytes()
}

/// Memory of this size goes back to the system on another thread, and the kernel seals only what nobody can write to.
#[test]
fn a_large_buffer_can_be_frozen() {
    assert_eq!(constant(8 << 20).len(), 8 << 20);
}

#[test]
fn constant_bytes_are_read_in_place_by_every_peer() {
    for trusted in [true, false] {
        let [mut one, mut other] = pair_with(trusted);
        let bytes = constant(1 << 20);
        let mut received = Vec::new();
        // Together they are many times as large as what the connection may copy.
        for number in 0..500 {
            let part = bytes.slice(if trusted { number * 1000 } else { 0 }..);
            received.push((send(&mut one, &mut other, &part), part));
        }
        assert!(received.iter().all(|(received, sent)| received == sent));
        assert_eq!(one.writer.insides().1.counts(), (1, 0, 0), "nothing was copied into a buffer");
        assert_eq!(other.reader.loans().counts(), (1, 0));
        // In any order.
        for number in (0..received.len()).rev().step_by(2) {
            received.swap_remove(number);
        }
        one.writer.trim();
        one.writer.trim();
        other.reader.listen().expect("an honest peer");
        assert_eq!(other.reader.loans().counts().0, 1, "the application still reads it");
        drop(received);
        one.writer.trim();
        other.reader.listen().expect("an honest peer");
        assert_eq!((one.writer.insides().1.counts().0, other.reader.loans().counts().0), (0, 0));
    }
}

#[test]
fn another_user_gets_a_copy_of_a_part() {
    let [mut one, mut other] = pair_with(false);
    let bytes = constant(200_001);
    for part in [bytes.slice(1..), bytes.slice(..200_000)] {
        assert_eq!(send(&mut one, &mut other, &part), part);
        assert!(one.writer.insides().1.counts().2 > 0, "the peer can read the whole buffer");
    }
}

#[test]
fn what_a_connection_has_no_room_for_is_copied() {
    let [mut one, mut other] = pair();
    // More than the connection's limit for constant bytes.
    let large = constant(TERMS.memory + 1).slice(5..500_000);
    assert_eq!(send(&mut one, &mut other, &large), large);
    assert!(one.writer.insides().1.counts().2 > 0, "it was copied");
    let many: Vec<_> = (0..2 * CONSTANTS).map(|_| constant(10_000)).collect();
    let held: Vec<_> = many.iter().map(|bytes| send(&mut one, &mut other, bytes)).collect();
    assert_eq!(held, many);
    assert!((CONSTANTS..SLOTS).contains(&one.writer.insides().1.counts().0));
    // Other frames still find room while the application keeps all of that.
    for number in 0..100 {
        assert!(one.push(&[], &frame(number, 0, 500_000)));
        one.writer.publish();
        assert_same(other.next().expect("it was published"), &[], frame(number, 0, 500_000));
    }
}

#[test]
fn a_frame_with_constant_bytes_waits_only_for_the_ring() {
    let [mut one, mut other] = pair();
    let sent = Frame::new("head", constant(TERMS.memory / 2 + 1));
    for len in [8000, 0] {
        while one.push(&[], &frame(1, len, 0)) {}
    }
    assert!(!one.push(&[], &sent));
    assert!(one.reader.arm(&mut one.writer, Some(&sent)).expect("an honest peer"), "there is no room");
    while other.next().is_some() {}
    assert!(!one.reader.arm(&mut one.writer, Some(&sent)).expect("an honest peer"), "there is room now");
    assert!(one.push(&[], &sent));
}

#[test]
fn bytes_are_told_from_those_of_other_owners() {
    let bytes = constant(5000);
    let (found, at) = constant::Constant::find(&bytes[100..]).expect("they are there");
    assert_eq!((found.bytes()[at..].as_ptr(), at), (bytes[100..].as_ptr(), 100));
    assert!(constant::Constant::find(&vec![0; 5000]).is_none());
    drop(found);
    let address = bytes.as_ptr();
    drop(bytes);
    // SAFETY: nobody reads from the slice; only its address counts.
    assert!(constant::Constant::find(unsafe { std::slice::from_raw_parts(address, 0) }).is_none());
    assert!(SharedBuf::new(0).expect("memory").freeze().expect("nobody else writes").is_empty());
}
