use std::io::Write;

use proptest::prelude::*;

use super::*;
use crate::memory::keep::is_whole_pages;
use crate::proto::header::MAX_PAYLOAD;

/// Sends `bytes` in pieces of the sizes in `cuts`, which repeat, and reads after each piece.
fn receive(
    mode: Mode,
    bytes: &[u8],
    cuts: &[usize],
    scratch: usize,
    budget: usize,
    sink: &mut Memory,
) -> Result<ReadEnd, Error> {
    let (ours, mut theirs) = unix_pair();
    let mut reader = Reader::new(mode, LIMITS, &[]);
    let mut scratch = vec![0; scratch];
    let (mut at, mut sizes) = (0, cuts.iter().cycle());
    while at < bytes.len() {
        // A larger piece would not fit into the socket, and nobody reads while we write.
        let size = (*sizes.next().unwrap()).min(bytes.len() - at).min(65_536);
        theirs.write_all(&bytes[at..at + size]).unwrap();
        at += size;
        assert_eq!(pump(&mut reader, &ours, &mut scratch, budget, sink)?, ReadEnd::Drained);
    }
    assert_eq!(reader.pending.capacity(), 0, "an idle reader holds no buffer");
    hang_up(theirs, &ours);
    reader.expects_end = true;
    pump(&mut reader, &ours, &mut scratch, budget, sink)
}

fn check_all(frames: &[Sent], cuts: &[usize], scratch: usize) {
    let wire: Vec<u8> = frames.iter().flat_map(Sent::on_wire).collect();
    let mut sink = Memory::new(|_| Choice::Own);
    let end = receive(Mode::Native, &wire, cuts, scratch, usize::MAX, &mut sink).unwrap();
    assert_eq!(end, ReadEnd::Eof { mid_frame: false });
    assert_eq!(sink.headers, frames.len());
    assert!(sink.got == frames);
}

#[test]
fn sizes_around_every_threshold_arrive_whole() {
    let sizes = [0, 1, 2, 511, 4095, 4096, 4097, 16_383, 16_384, 16_385, 65_535, 65_536, 65_537, 1 << 20];
    let around_scratch = (65_536 - 60..=65_536 + 4).step_by(4);
    for body in sizes.into_iter().chain(around_scratch) {
        let frames: Vec<_> = [0, 1, 200].iter().enumerate().map(|(i, &head)| frame(i, head, body)).collect();
        check_all(&frames, &[1 << 20], 65_536);
        check_all(&frames, &[65_536, 7, 4096], 65_536);
    }
    for head in [4095, 4096, 4097, 16_384, 65_535, 65_536] {
        check_all(&[frame(3, head, 0), frame(1, head, 20_000), frame(2, head, 5)], &[50_000], 65_536);
    }
}

/// Memory for a body may be missing when the last read has already emptied the socket. No event announces the rest then.
#[test]
fn a_body_that_waits_for_memory_arrives_without_another_event() {
    for piece in 2..6 {
        let sent = frame(1, 98_300, 1);
        let mut sink = Memory::new(|_| Choice::Pool);
        sink.plan_all = true;
        receive(Mode::Native, &sent.on_wire(), &[piece], 8, usize::MAX, &mut sink).unwrap();
        assert!(sink.got == [sent]);
    }
}

#[test]
fn frames_arrive_whole_when_sent_byte_by_byte() {
    let frames = [frame(0, 0, 0), frame(1, 3, 0), frame(2, 0, 5), frame(3, 7, 300), frame(4, 2, 16_385)];
    check_all(&frames, &[1], 65_536);
}

#[test]
fn one_byte_of_scratch_and_budget_is_enough() {
    let frames = [frame(0, 0, 0), frame(1, 3, 0), frame(2, 0, 5), frame(3, 2, 16_385), frame(1, 1, 1)];
    check_all(&frames, &[65_536], 1);
    let wire: Vec<u8> = frames.iter().flat_map(Sent::on_wire).collect();
    let mut sink = Memory::new(|_| Choice::Own);
    receive(Mode::Native, &wire, &[9000], 65_536, 1, &mut sink).unwrap();
    assert!(sink.got == frames);
}

#[test]
fn two_frames_may_be_cut_anywhere() {
    let frames = [frame(0, 5, 9), frame(3, 4, 0), frame(1, 0, 3)];
    let wire: Vec<u8> = frames.iter().flat_map(Sent::on_wire).collect();
    for first in 1..wire.len() {
        for plan_all in [false, true] {
            let mut sink = Memory::new(|_| Choice::Own);
            sink.plan_all = plan_all;
            let end = receive(Mode::Native, &wire, &[first, wire.len()], 65_536, usize::MAX, &mut sink).unwrap();
            assert_eq!(end, ReadEnd::Eof { mid_frame: false });
            assert_eq!((&sink.got[..], sink.headers), (&frames[..], 3));
            assert_eq!(sink.placed.len(), if plan_all { 2 } else { 0 });
        }
    }
}

#[test]
fn an_end_inside_a_frame_differs_from_a_clean_end() {
    let whole = frame(0, 5, 20_000).on_wire();
    for cut in 0..whole.len() {
        if cut > 100 && cut + 100 < whole.len() && cut % 997 != 0 {
            continue;
        }
        for choice in [Choice::Own, Choice::Discard] {
            let (ours, mut theirs) = unix_pair();
            theirs.write_all(&whole[..cut]).unwrap();
            hang_up(theirs, &ours);
            let mut reader = Reader::new(Mode::Native, LIMITS, &[]);
            reader.expects_end = true;
            let mut sink = Memory::new(move |_| choice);
            let end = pump(&mut reader, &ours, &mut [0; 4096], usize::MAX, &mut sink).unwrap();
            assert_eq!(end, ReadEnd::Eof { mid_frame: cut > 0 }, "cut at {cut}");
            assert_eq!(sink.got.len(), 0);
        }
    }
}

fn refused(wire: &[u8], limits: ReadLimits) -> (Error, Memory) {
    let (ours, mut theirs) = unix_pair();
    theirs.write_all(wire).unwrap();
    let mut sink = Memory::new(|_| Choice::Own);
    let mut reader = Reader::new(Mode::Native, limits, &[]);
    let error = reader.read(&ours, &mut [0; 4096], &mut usize::MAX.clone(), &mut sink).unwrap_err();
    assert!(reader.pending.capacity() <= 64, "memory was taken before the limit was checked");
    (error, sink)
}

#[test]
fn limits_are_checked_before_memory_is_taken() {
    let limits = ReadLimits { max_head: 100, max_message: 1000 };
    // The prefix alone is enough to refuse the frame. Neither header nor payload were sent.
    let (error, sink) = refused(&encode_prefix(16, 1001), limits);
    assert_eq!((error.kind(), sink.headers), (ErrorKind::Limit, 0));
    assert_eq!(refused(&encode_prefix(16, MAX_PAYLOAD), limits).0.kind(), ErrorKind::Limit);
    let all = ReadLimits { max_head: u32::MAX, max_message: u64::MAX };
    assert_eq!(refused(&[0xff; 8], all).0.kind(), ErrorKind::Protocol);
    for header in [0_u64, 15, 33, 255] {
        assert_eq!(refused(&(header << 56).to_le_bytes(), limits).0.kind(), ErrorKind::Protocol);
    }
    let (error, sink) = refused(&frame(0, 101, 0).on_wire()[..24], limits);
    assert_eq!((error.kind(), sink.headers), (ErrorKind::Limit, 1));
    // The head is longer than the payload.
    let mut wire = frame(0, 10, 0).on_wire();
    wire[8] = 11;
    assert_eq!(refused(&wire, limits).0.kind(), ErrorKind::Protocol);
}

#[test]
fn frames_of_exactly_the_limits_are_accepted() {
    let (ours, mut theirs) = unix_pair();
    let sent = frame(0, 100, 900);
    theirs.write_all(&sent.on_wire()).unwrap();
    let mut sink = Memory::new(|_| Choice::Own);
    let mut reader = Reader::new(Mode::Native, ReadLimits { max_head: 100, max_message: 1000 }, &[]);
    reader.read(&ours, &mut [0; 4096], &mut usize::MAX.clone(), &mut sink).unwrap();
    assert_eq!(sink.got, [sent]);
}

#[test]
fn the_budget_limits_how_much_is_read() {
    let (ours, mut theirs) = unix_pair();
    let sent = frame(0, 10, 50_000);
    theirs.write_all(&sent.on_wire()).unwrap();
    let mut sink = Memory::new(|_| Choice::Own);
    let mut reader = Reader::new(Mode::Native, LIMITS, &[]);
    let mut scratch = vec![0; 65_536];
    for _ in 0..50 {
        let mut budget = 1000;
        let end = reader.read(&ours, &mut scratch, &mut budget, &mut sink).unwrap();
        assert_eq!((end, budget), (ReadEnd::Budget, 0));
    }
    assert!(sink.got.is_empty());
    let mut budget = 1000;
    assert_eq!(reader.read(&ours, &mut scratch, &mut budget, &mut sink).unwrap(), ReadEnd::Drained);
    assert_eq!((budget, &sink.got[..]), (1000 - 34, &[sent][..]));
}

#[test]
fn a_pause_stops_reading_and_keeps_later_frames() {
    let (ours, mut theirs) = unix_pair();
    let frames = [frame(0, 1, 20_000), frame(1, 2, 20_000), frame(2, 3, 4), frame(3, 4, 17_000)];
    let wire: Vec<u8> = frames.iter().flat_map(Sent::on_wire).collect();
    theirs.write_all(&wire).unwrap();
    let mut sink = Memory::new(|_| Choice::Later);
    let mut reader = Reader::new(Mode::Native, LIMITS, &[]);
    let mut scratch = vec![0; 65_536];
    let mut read = |reader: &mut Reader, sink: &mut Memory| {
        let mut budget = 1 << 20;
        let end = reader.read(&ours, &mut scratch, &mut budget, sink).unwrap();
        (end, (1 << 20) - budget)
    };
    assert_eq!(read(&mut reader, &mut sink), (ReadEnd::Paused, wire.len()));
    assert_eq!(read(&mut reader, &mut sink), (ReadEnd::Paused, 0));
    assert!(sink.got.is_empty());
    reader.resume(Some(target(20_000)));
    assert_eq!(read(&mut reader, &mut sink), (ReadEnd::Paused, 0));
    assert_eq!((sink.got.len(), sink.placed.len()), (1, 2));
    reader.resume(None);
    assert_eq!(read(&mut reader, &mut sink), (ReadEnd::Paused, 0));
    assert_eq!((sink.got.len(), sink.placed.len()), (2, 3));
    reader.resume(Some(target(17_000)));
    assert_eq!(read(&mut reader, &mut sink), (ReadEnd::Drained, 0));
    assert_eq!(sink.got, [frames[0].clone(), frames[2].clone(), frames[3].clone()]);
    assert_eq!(sink.kinds, [Choice::Own, Choice::Pool, Choice::Own]);
    assert_eq!(reader.pending.capacity(), 0);
}

#[test]
fn bytes_that_the_handshake_read_come_first() {
    let frames = [frame(0, 3, 4), frame(1, 5, 20_000), frame(2, 7, 8)];
    let wire: Vec<u8> = frames.iter().flat_map(Sent::on_wire).collect();
    for split in [0, 1, 7, 8, 20, 31, 40, 100, 10_000, wire.len() - 1, wire.len()] {
        let (ours, mut theirs) = unix_pair();
        let mut reader = Reader::new(Mode::Native, LIMITS, &wire[..split]);
        theirs.write_all(&wire[split..]).unwrap();
        let mut sink = Memory::new(|_| Choice::Own);
        pump(&mut reader, &ours, &mut [0; 4096], usize::MAX, &mut sink).unwrap();
        assert_eq!(sink.got, frames);
        assert_eq!(reader.pending.capacity(), 0);
    }
}

#[test]
fn a_reset_is_reported_as_a_reset() {
    let (ours, theirs) = tcp_pair();
    socket2::SockRef::from(&theirs).set_linger(Some(std::time::Duration::ZERO)).unwrap();
    hang_up(theirs, &ours);
    let mut reader = Reader::new(Mode::Native, LIMITS, &[]);
    let mut sink = Memory::new(|_| Choice::Own);
    let error = pump(&mut reader, &ours, &mut [0; 64], usize::MAX, &mut sink).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Reset);
}

/// Sizes around the thresholds, and others.
fn sizes() -> impl Strategy<Value = (usize, usize)> {
    let head = prop_oneof![32 => 0..300_usize, 4 => 4090..4100_usize, 4 => 0..20_000_usize, 1 => 98_000..110_000_usize];
    let pages = (1..4_usize).prop_map(|count| count << 12);
    let body =
        prop_oneof![4 => Just(0), 6 => 0..600_usize, 1 => pages, 2 => 16_380..16_390_usize, 2 => 0..100_000_usize];
    (head, body)
}

fn chunks() -> impl Strategy<Value = Vec<usize>> {
    prop::collection::vec(prop_oneof![4 => 1..50_usize, 2 => 1..2000_usize, 2 => 2000..65_536_usize], 1..30)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn frames_arrive_whole_in_any_pieces(
        sizes in prop::collection::vec(sizes(), 1..8),
        chunks in chunks(),
        scratch in prop_oneof![1..200_usize, 4096..70_000_usize],
        budget in prop_oneof![Just(usize::MAX), 1..5000_usize],
        foreign: bool,
        plan_all: bool,
        choices in prop::collection::vec(0..5_usize, 1..6),
    ) {
        let make = |(i, &(head, body)): (usize, &(usize, usize))| {
            if foreign { Toy::frame(i, head, body) } else { frame(i, head, body) }
        };
        let frames: Vec<_> = sizes.iter().enumerate().map(make).collect();
        let wire: Vec<u8> = frames.iter()
            .flat_map(|f| if foreign { [&f.head[..], &f.body].concat() } else { f.on_wire() })
            .collect();
        let all = [Choice::Pool, Choice::Own, Choice::Discard, Choice::Later, Choice::LaterRefused];
        let mut cycle: Vec<_> = choices.iter().map(|&i| all[i]).collect();
        let mut next = cycle.clone().into_iter().cycle();
        let mut sink = Memory::new(move |_| next.next().unwrap());
        sink.plan_all = plan_all;
        let mode = if foreign { Toy::mode() } else { Mode::Native };
        let end = receive(mode, &wire, &chunks, scratch, budget, &mut sink).unwrap();
        prop_assert_eq!(end, ReadEnd::Eof { mid_frame: false });

        let (mut got, mut turn) = (vec![], 0);
        for frame in frames {
            let len = frame.body.len();
            let direct = len >= 16 << 10 || is_whole_pages(len as u64) || (plan_all && len > 0);
            let choice = cycle[turn % cycle.len()];
            turn += usize::from(direct);
            if !direct || !matches!(choice, Choice::Discard | Choice::LaterRefused) {
                got.push(frame);
            }
        }
        cycle.clear();
        prop_assert_eq!(sink.placed.len(), turn);
        prop_assert!(sink.got == got);
    }
}
