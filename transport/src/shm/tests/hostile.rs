//! A peer that writes whatever it likes, wherever it can, whenever it wants.

use std::{
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

use super::{
    segment::{OwnSegment, take_pages},
    sides::Sides,
    socket::Note,
    words::{CONTROL, Mine, Theirs, Word},
    *,
};
use crate::{ErrorKind, Result};

/// Writes records that look reasonable, and now and then nonsense to any place, until `stop`.
fn vandalise(sides: &Sides, mut random: Random, stop: &AtomicBool) {
    let mut written = 0;
    while !stop.load(Ordering::Relaxed) {
        if random.below(200) == 0 {
            let noise = (random.below(1 << 31) << 33 ^ random.below(1 << 31)) >> random.below(64);
            // One of the first words, a word of the records that come next, or any.
            let at = match random.below(3) {
                0 => 128 * random.below(4),
                1 => CONTROL - RING + (written as usize + 8 * random.below(20)) % RING,
                _ => 8 * random.below(CONTROL / 8),
            };
            // SAFETY: the address is inside the segment and aligned.
            unsafe { AtomicU64::from_ptr(sides.mine.word(at)) }.store(noise as u64, Ordering::Relaxed);
        }
        if written - sides.peer.load(Word::Taken).min(written) > RING as u64 / 2 {
            std::thread::yield_now();
            continue;
        }
        let (kind, header, head) = (1 + usize::from(random.below(100) == 0), random.below(33), random.below(200));
        let len = header + head + random.below(300) + if kind == 2 { 32 } else { 0 };
        let first = (kind | header << 8 | head << 16) << 32 | len;
        // SAFETY: no other thread writes here: the connection's own half is idle.
        unsafe { sides.mine.write(written as usize % RING, &first.to_le_bytes()) };
        written += 8 + len.next_multiple_of(8) as u64;
        sides.mine.store(Word::Written, written);
    }
}

/// Ends the vandal, also when its victim panics.
struct Stops<'a>(&'a AtomicBool);

impl Drop for Stops<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Does everything that a dispatcher does with a connection, a bounded number of times.
fn use_it(end: &mut End, turns: u64, frames: &mut usize) -> Result<()> {
    for turn in 0..turns {
        for _ in 0..16 {
            let Some(received) = end.reader.receive()? else { break };
            let (head, body) = (received.head.into_bytes(), received.body.into_bytes());
            assert!(head.len() + body.len() <= TERMS.memory);
            *frames += 1;
        }
        end.writer.push(&[1; 16], &frame(turn, 20, if turn % 50 == 0 { 20_000 } else { 100 }))?;
        end.writer.publish();
        if turn % 20 == 0 {
            end.reader.arm(&mut end.writer, Some(&frame(turn, 10, 30_000)))?;
            end.reader.listen()?;
            end.reader.shares_core(1);
            end.writer.trim();
        }
    }
    Ok(())
}

#[test]
fn a_peer_that_writes_garbage_everywhere_gets_an_error_and_nothing_else() {
    let (mut frames, mut errors, mut seed) = (0, 0, 0_u64);
    // How often the two meet depends on the machine.
    while frames < 1000 || errors < 50 {
        seed += 1;
        assert!(seed < 5000, "{frames} frames and {errors} errors: this run proved nothing");
        let [mut one, other] = pair_with(seed % 2 == 0);
        let sides = other.writer.insides().0.clone();
        let stop = AtomicBool::new(false);
        let result = thread::scope(|scope| {
            scope.spawn(|| vandalise(&sides, Random(seed), &stop));
            let _stops = Stops(&stop);
            use_it(&mut one, 1000, &mut frames)
        });
        if let Err(error) = result {
            assert_eq!(error.kind(), ErrorKind::Protocol, "{error}");
            errors += 1;
        }
    }
}

#[test]
fn one_changed_word_is_an_error_or_a_changed_frame() {
    let (mut whole, mut errors) = (0, 0);
    for seed in 0..1000 {
        let mut random = Random(seed);
        let [mut one, mut other] = pair_with(seed % 2 == 0);
        for number in 0..4 {
            let len = if random.below(3) == 0 { 9000 } else { random.below(100) };
            assert!(other.push(&[3; 16], &frame(number, random.below(50), len)));
        }
        other.writer.publish();
        // The beginning of the ring, where the records are, or one of the words before it.
        let at = if random.below(3) == 0 { 128 * random.below(4) } else { CONTROL - RING + 8 * random.below(60) };
        let segment = &other.writer.insides().0.mine;
        let bit = 1 << random.below(64);
        // SAFETY: inside the segment and aligned; this is the only thread.
        unsafe { AtomicU64::from_ptr(segment.word(at)) }.fetch_xor(bit, Ordering::Relaxed);
        match use_it(&mut one, 21, &mut whole) {
            Ok(()) => {}
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Protocol, "{error}");
                errors += 1;
            }
        }
    }
    assert!(errors > 100 && whole > 1000, "{whole} frames and {errors} errors: this run proved nothing");
}

/// Writes a word of the peer's ring.
fn tamper(peer: &End, at: usize, value: u64) {
    let word = peer.writer.insides().0.mine.word(CONTROL - RING + at);
    // SAFETY: inside the segment and aligned; these tests have one thread each.
    unsafe { AtomicU64::from_ptr(word) }.store(value, Ordering::Relaxed);
}

pub(super) fn assert_refused(result: Result<impl Sized>, why: &str) {
    let error = result.err().unwrap_or_else(|| panic!("nobody minds: {why}"));
    assert!(error.kind() == ErrorKind::Protocol && error.text().contains(why), "{error} instead of {why}");
}

#[test]
fn each_rule_of_the_ring_is_checked() {
    let record = |kind: u64, header: u64, head: u64, len: u64| (kind | header << 8 | head << 16) << 32 | len;
    let cases = [
        ("writes into the ring", 0, RING as u64 + 8),
        ("writes into the ring", 0, u64::MAX - 7),
        ("writes into the ring", 0, 4),
        ("behind the ring's end", record(1, 0, 0, 1), 8),
        ("behind the ring's end", record(1, 0, 0, u32::MAX.into()), 64),
        ("unknown form", record(0, 0, 0, 8), 16),
        ("unknown form", record(3, 0, 0, 8), 16),
        ("unknown form", record(1, 33, 0, 40), 48),
        ("unknown form", record(1, 8, 1, 8), 16),
        ("unknown form", record(1, 0, 0, 8193), 8208),
        ("unknown form", record(2, 0, 0, 8), 16),
        ("unknown form", record(2, 0, 0, 40), 48),
        ("has not made", record(2, 0, 0, 32), 40),
    ];
    for (why, first, written) in cases {
        let [mut one, other] = pair();
        tamper(&other, 0, first);
        other.writer.insides().0.mine.store(Word::Written, written);
        assert_refused(one.reader.receive(), why);
    }
    let [mut one, other] = pair();
    tamper(&other, 0, record(1, 0, 0, 0));
    other.writer.insides().0.mine.store(Word::Written, 8);
    assert!(one.next().is_some_and(|frame| frame.header().is_empty() && frame.head.is_empty()));
    other.writer.insides().0.mine.store(Word::Written, 0);
    assert_refused(one.reader.receive(), "writes into the ring");

    // What was shown stays, even before it was taken.
    let [mut one, other] = pair();
    tamper(&other, 0, record(1, 0, 0, 0));
    other.writer.insides().0.mine.store(Word::Written, 24);
    assert!(one.next().is_some());
    other.writer.insides().0.mine.store(Word::Written, 16);
    assert_refused(one.reader.arm(&mut one.writer, None), "writes into the ring");
}

#[test]
fn a_peer_cannot_take_what_was_not_written_nor_take_it_back() {
    let fill = |one: &mut End| -> Result<()> {
        while let Push::Done = one.writer.push(&[], &frame(1, 0, 8000))? {}
        one.writer.publish();
        Ok(())
    };
    let takes = |other: &End, taken| other.writer.insides().0.mine.store(Word::Taken, taken);
    let [mut one, other] = pair();
    takes(&other, 1 << 20);
    assert_refused(fill(&mut one), "takes out of the ring");
    let [mut one, other] = pair();
    fill(&mut one).expect("it is only full");
    takes(&other, 16_016);
    fill(&mut one).expect("there was some room");
    takes(&other, 8008);
    assert_refused(fill(&mut one), "takes out of the ring");
}

#[test]
fn each_rule_of_references_is_checked() {
    // Behind the record's first word: slot and serial, first byte, length, length of the head.
    let cases = [
        ("has not made", 8, 1 | 1 << 32),
        ("has not made", 8, 2 << 32),
        ("not in its buffer", 16, 14_689),
        ("not in its buffer", 16, u64::MAX),
        ("not in its buffer", 24, 114_689),
        ("not in its buffer", 24, u64::MAX),
        ("not in its buffer", 32, 100_001),
        ("two heads", 32, 5),
    ];
    for (why, at, value) in cases {
        let [mut one, mut other] = pair();
        assert!(other.push(&[], &frame(1, 10, 100_000)));
        tamper(&other, at, value);
        other.writer.publish();
        assert_refused(one.reader.receive(), why);
    }
}

type Notes<'a> = &'a [(Note, &'a [BorrowedFd<'a>])];

/// What the other side says to notes that no honest peer sends.
fn answer(notes: Notes<'_>) -> Result<()> {
    let [mut one, other] = pair();
    for (note, fds) in notes {
        assert!(other.writer.insides().0.socket.send(*note, fds).expect("a socket"), "the socket has room");
    }
    one.reader.listen()
}

#[test]
fn notes_that_break_the_rules_end_the_connection() {
    let segment = |len| -> OwnedFd {
        let (_, fd) = OwnSegment::create(len).expect("a segment");
        take_pages(&fd, 0, len).expect("memory");
        fd
    };
    let (small, huge, file) =
        (segment(1 << 14), segment(4 << 20), std::fs::File::open("/proc/self/exe").expect("a file"));
    let (small, huge, file) = (small.as_fd(), huge.as_fd(), file.as_fd());
    let buffer = |slot, len| Note::Buffer { slot, serial: 1, len };
    let refused: [(&str, Notes<'_>); 9] = [
        ("more than we allow", &[(buffer(0, 4 << 20), &[huge])]),
        ("more than we allow", &[(buffer(0, 0), &[small])]),
        ("more than we allow", &[(buffer(0, u64::MAX), &[small])]),
        ("bytes instead of", &[(buffer(0, 1 << 15), &[small])]),
        ("two buffers", &[(buffer(5, 1 << 14), &[small]), (buffer(5, 1 << 14), &[small])]),
        ("not a memfd", &[(buffer(0, 1 << 14), &[file])]),
        ("does not have", &[(Note::Gone { slot: 255 }, &[])]),
        ("unexpected note", &[(buffer(0, 1 << 14), &[small, small])]),
        ("unexpected note", &[(Note::Ring, &[small])]),
    ];
    for (why, notes) in refused {
        assert_refused(answer(notes), why);
    }
}

#[test]
fn a_buffer_that_is_taken_back_while_it_is_read_ends_the_connection() {
    let [mut one, mut other] = pair();
    assert!(other.push(&[], &frame(1, 0, 100_000)));
    other.writer.publish();
    let held = one.next().expect("it was published").body.into_bytes();
    assert!(other.writer.insides().0.socket.send(Note::Gone { slot: 0 }, &[]).expect("a socket"));
    assert_refused(one.reader.listen(), "that we still read");
    // The bytes stay readable all the same.
    drop((one, other));
    assert!(held == frame(1, 0, 100_000).body.into_bytes().expect("bytes"));
}

#[test]
fn a_stranger_on_the_socket_gets_no_further_than_the_hello() {
    use std::io::Write;
    let refused = |say: &dyn Fn(&mut UnixStream)| {
        let (mut stranger, ours) = UnixStream::pair().expect("a socket pair");
        let opening = Opening::new(ours.into(), TERMS).expect("shared memory");
        say(&mut stranger);
        match opening.answer() {
            Err(error) => error.kind(),
            Ok(_) => panic!("it was taken for a peer"),
        }
    };
    let write = |bytes: &'static [u8]| move |to: &mut UnixStream| to.write_all(bytes).expect("a socket");
    assert_eq!(refused(&write(b"GET / HTTP/1.1\r\n")), ErrorKind::Protocol);
    assert_eq!(
        refused(&write(b"\x01\0\0\0\x02\0\0\0 and nothing to share...")),
        ErrorKind::Protocol,
        "a hello without a segment"
    );
    assert_eq!(refused(&|to| to.shutdown(std::net::Shutdown::Write).expect("a socket")), ErrorKind::Reset);
    let newer = |to: &mut UnixStream| {
        let (_own, fd) = OwnSegment::create(CONTROL).expect("a segment");
        let socket = socket::Socket::new(std::os::fd::OwnedFd::from(to.try_clone().expect("a descriptor")).into());
        let hello = Note::Hello { version: 9, mapped: 0 };
        assert!(socket.send(hello, &[fd.as_fd()]).expect("a socket"));
    };
    assert_eq!(refused(&newer), ErrorKind::Version);
}
