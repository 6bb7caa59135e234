//! Frames of all sizes, and what becomes of the memory that they used.

use std::thread;

use super::*;
use crate::ErrorKind;

const SIZES: [usize; 11] = [0, 1, 8, 100, 8191, 8192, 8193, 16 << 10, 20_000, 300_000, 500_000];

#[test]
fn frames_of_every_size_arrive_whole_and_in_order() {
    for trusted in [true, false] {
        let [mut one, mut other] = pair_with(trusted);
        let sizes = SIZES.iter().flat_map(|&head| SIZES.iter().map(move |&body| (head, body)));
        for (number, (head, body)) in (0..).zip(sizes) {
            let header = &[number as u8; MAX_HEADER][..number as usize % 33];
            for (from, to) in [(0, 1), (1, 0)] {
                let ends = [&mut one, &mut other];
                assert!(ends[from].push(header, &frame(number, head, body)));
                ends[from].writer.publish();
                assert_same(ends[to].next().expect("it was published"), header, frame(number, head, body));
                assert!(ends[to].next().is_none());
            }
        }
    }
}

#[test]
fn a_large_frame_is_copied_in_pieces_and_seen_at_the_end() {
    const LEN: usize = 300_000;
    const PIECE: usize = 20_000;
    let [mut one, mut other] = pair();
    // The first two frames make buffers, and the third one finds one. The fourth has a head as large as a message.
    for (number, head) in (0..).zip([10, 10, 10, 9000]) {
        let large = frame(number, head, LEN);
        let mut pieces = 1;
        while let Push::Partly = one.writer.push_some(b"large", &large, PIECE).expect("an honest peer") {
            pieces += 1;
            // Small frames go ahead.
            assert!(one.push(b"small", &frame(pieces, 0, 100)));
            one.writer.publish();
            assert_same(other.next().expect("it was published"), b"small", frame(pieces, 0, 100));
            assert!(other.next().is_none(), "a part of a frame is seen");
        }
        assert!(pieces as usize >= LEN / PIECE, "frame {number} took {pieces} pieces");
        one.writer.publish();
        assert_same(other.next().expect("it was published"), b"large", large);
    }
    assert_eq!(one.writer.insides().1.counts().0, 2);
}

#[test]
fn only_a_trusted_peers_bytes_are_lent() {
    for trusted in [true, false] {
        let [mut one, mut other] = pair_with(trusted);
        assert!(one.push(&[], &frame(1, 10, 100_000)));
        one.writer.publish();
        let Payload::There(shared) = other.next().expect("it was published").body else { panic!("it was copied") };
        let mut copy = vec![0; shared.len()];
        shared.copy_to(&mut copy);
        assert_eq!(copy, frame(1, 10, 100_000).body.into_bytes().expect("bytes"));
        assert_eq!(shared.lend().is_ok(), trusted);
    }
}

#[test]
fn two_buffers_are_used_in_turn_and_return_to_the_system_when_idle() {
    let [mut one, mut other] = pair();
    for number in 0..50 {
        assert!(one.push(&[], &frame(number, 0, 100_000)));
        one.writer.publish();
        assert_same(other.next().expect("it was published"), &[], frame(number, 0, 100_000));
    }
    assert_eq!(one.writer.insides().1.counts().0, 2);
    assert_eq!(other.reader.loans().counts(), (2, 0));
    one.writer.trim();
    assert_eq!(one.writer.insides().1.counts().0, 2, "they were used since the last time");
    one.writer.trim();
    assert_eq!(one.writer.insides().1.counts(), (0, 0, 0));
    other.reader.listen().expect("an honest peer");
    assert_eq!(other.reader.loans().counts(), (0, 0));
}

#[test]
fn an_application_that_keeps_everything_does_not_stop_its_peer() {
    let [mut one, mut other] = pair();
    let mut random = Random(5);
    let (mut kept, refused) = (Vec::new(), crate::MemoryStats::now().shm_refused_loans);
    for number in 0..300 {
        let len = (9 << 10) + random.below(if number % 10 == 0 { (1 << 20) - (9 << 10) } else { 30 << 10 });
        assert!(one.push(&[], &frame(number, 0, len)), "frame {number} of {len} bytes found no room");
        one.writer.publish();
        kept.push((number, len, assert_same(other.next().expect("it was published"), &[], frame(number, 0, len))));
    }
    assert!(other.reader.loans().counts().1 > 0, "nothing was lent");
    assert!(crate::MemoryStats::now().shm_refused_loans > refused);
    // Whatever was lent is as it was, even when the connection is gone.
    drop((one, other));
    for (number, len, [_, body]) in kept {
        assert!(body == frame(number, 0, len).body.into_bytes().expect("bytes"));
    }
}

#[test]
fn every_lent_buffer_comes_back_once_whoever_drops_it() {
    let [mut one, mut other] = pair();
    let (send, receive) = std::sync::mpsc::channel::<Bytes>();
    let receive = std::sync::Arc::new(std::sync::Mutex::new(receive));
    let droppers = [0; 3].map(|_| {
        let receive = receive.clone();
        thread::spawn(move || {
            loop {
                let next = receive.lock().expect("no panic").recv();
                let Ok(bytes) = next else { return };
                drop((bytes.slice(..bytes.len() / 2), bytes));
            }
        })
    });
    for number in 0..2000 {
        let sent = frame(number, 9000 * (number as usize % 2), 60_000);
        while !one.push(&[], &sent) {
            // Only the drops can make room: they must wake us.
            one.sleep(Some(&sent));
        }
        one.writer.publish();
        let received = other.next().expect("it was published");
        for part in [received.head, received.body] {
            if let Payload::There(shared) = part
                && let Ok(bytes) = shared.lend()
            {
                send.send(bytes).expect("a thread");
            }
        }
    }
    drop(send);
    droppers.into_iter().for_each(|thread| thread.join().expect("no panic"));
    let (buffers, free, _) = one.writer.insides().1.counts();
    assert_eq!((free, other.reader.loans().counts()), (buffers, (buffers, 0)));
}

#[test]
fn a_sender_that_waits_for_a_buffer_is_woken_when_one_is_dropped() {
    for trusted in [true, false] {
        let [mut one, mut other] = pair_with(trusted);
        let large = frame(0, 0, 400_000);
        let mut held = Vec::new();
        while one.push(&[], &large) {
            one.writer.publish();
            held.push(other.next().expect("it was published"));
        }
        let dropper = thread::spawn(move || {
            thread::sleep(Duration::from_millis(50));
            held.pop();
            held
        });
        while !one.push(&[], &large) {
            one.sleep(Some(&large));
        }
        dropper.join().expect("no panic");
    }
}

#[test]
fn a_side_that_takes_no_frames_sleeps_beside_them_and_is_woken_for_room() {
    let [mut one, mut other] = pair();
    let small = frame(1, 8000, 0);
    assert!(other.push(&[], &small));
    other.writer.publish();
    assert!(!one.reader.arm(&mut one.writer, None).expect("an honest peer"));
    assert!(one.reader.arm_for_room(&mut one.writer, None).expect("an honest peer"));
    assert!(!one.reader.arm_for_room(&mut one.writer, Some(&small)).expect("an honest peer"), "there is room");
    while one.push(&[], &small) {}
    assert!(one.reader.arm_for_room(&mut one.writer, Some(&small)).expect("an honest peer"));
    let rung = |end: &mut End| {
        end.poller.poll(Duration::ZERO);
        std::iter::from_fn(|| end.poller.next()).filter(|edge| edge.key.index == 0).count() > 0
    };
    assert!(!rung(&mut one));
    while other.next().is_some() {}
    assert!(rung(&mut one));
    assert!(one.push(&[], &small));
    assert_same(one.next().expect("it still waits"), &[], small);
}

#[test]
fn a_frame_above_the_agreed_memory_is_an_error() {
    let [mut one, _other] = pair();
    let error = one.writer.push(&[], &frame(1, 0, (1 << 20) + 1)).expect_err("too large");
    assert_eq!(error.kind(), ErrorKind::Limit);
}

#[test]
fn what_was_published_before_the_end_is_still_received() {
    let [mut one, mut other] = pair();
    for number in 0..3 {
        assert!(one.push(&[], &frame(number, 5, 50_000 * number as usize)));
    }
    one.writer.publish();
    drop(one);
    while !other.reader.has_ended() {
        other.sleep(None);
    }
    for number in 0..3 {
        assert_same(other.next().expect("it was published"), &[], frame(number, 5, 50_000 * number as usize));
    }
    assert!(other.next().is_none());
}

#[test]
fn a_process_sees_when_its_peer_runs_on_the_same_core() {
    let [mut one, mut other] = pair();
    assert!(!one.reader.shares_core(0));
    assert!(other.reader.shares_core(0));
    assert!(!other.reader.shares_core(3));
    assert!(!one.reader.shares_core(0));
}

#[test]
fn other_users_are_refused_unless_they_are_allowed() {
    let is_one_user = |uid, map: &str| crate::shm::socket::is_one_user(uid, || map.to_owned());
    let (host, container) = ("         0          0 4294967295\n", "         0     100000      65536\n");
    assert!(is_one_user(65534, host) && is_one_user(1000, container));
    assert!(!is_one_user(65534, container) && !is_one_user(65534, ""));
    let me = rustix::process::geteuid().as_raw();
    assert!(Peer { pid: 0, uid: me }.is_same_user());
    assert!(!Peer { pid: 1, uid: me + 1 }.is_same_user());
}

#[test]
fn a_loan_is_read_in_place_until_it_is_taken_back() {
    use crate::memory::{Lent, SendLoan};
    let [mut one, mut other] = pair();
    let data = frame(1, 0, 300_000).body.into_bytes().expect("it is here");
    let loan = SendLoan::new(vec![data.slice(..70_000), data.slice(70_000..)]);
    let lent = Frame::new("head", &loan);
    assert!(one.push(b"whole", &lent));
    std::assert_matches!(one.writer.push_some(b"cut", &lent, 100_000), Ok(Push::Partly));
    assert!(!Lent::of(&loan).is_copied());
    drop(loan);
    assert!(one.push(b"cut", &lent));
    one.writer.publish();
    for header in [&b"whole"[..], b"cut"] {
        assert_same(other.next().expect("it was published"), header, Frame::new("head", data.clone()));
    }
}
