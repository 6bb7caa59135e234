//! Writers and readers on a simulated link, in steps of a millisecond.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;
const UNIT: u64 = 2 * MIB;
const QUOTA: u64 = 1024 * MIB;
const STOPPED: u64 = u64::MAX;

enum Packet {
    Message,
    Feedback(u64),
    Note(Note),
}

struct Stream {
    writer: Writer,
    reader: Reader,
    message: u64,
    is_writing: bool,
    /// The application's time for each message.
    pause: u64,
    last_read: u64,
    written: u64,
    acknowledged: u64,
    arrived: u64,
    consumed: u64,
    /// Each with the time of its arrival.
    down: VecDeque<(u64, Packet)>,
    up: VecDeque<(u64, Packet)>,
}

struct Link {
    now: u64,
    one_way: u64,
    bytes_per_step: u64,
    unsent: u64,
    /// The queue is in the network, where the writer cannot see it.
    hides_queue: bool,
}

impl Link {
    fn send(&mut self, bytes: u64) -> u64 {
        self.unsent += bytes;
        self.now + self.unsent / self.bytes_per_step + self.one_way
    }
}

fn due(queue: &mut VecDeque<(u64, Packet)>, now: u64) -> Option<Packet> {
    queue.front().filter(|(at, _)| *at <= now)?;
    queue.pop_front().map(|(_, packet)| packet)
}

impl Stream {
    fn is_full(&self) -> bool {
        self.written - self.acknowledged >= self.writer.window()
    }

    fn write(&mut self, link: &mut Link) {
        while let Some(packet) = due(&mut self.up, link.now) {
            let note = match packet {
                Packet::Feedback(consumed) => {
                    let was_blocked = self.is_writing && self.is_full();
                    self.acknowledged = consumed;
                    let unsent = || if link.hides_queue { 0 } else { link.unsent };
                    was_blocked.then(|| self.writer.on_unblocked(consumed, unsent)).flatten()
                }
                Packet::Note(Note::Resize(scale)) => Some(self.writer.on_resize(scale).expect("it has asked")),
                _ => unreachable!(),
            };
            self.down.extend(note.map(|note| (link.send(0), Packet::Note(note))));
        }

        while self.is_writing && !self.is_full() {
            self.written += self.message;
            self.down.push_back((link.send(self.message), Packet::Message));
        }
    }

    fn read(&mut self, link: &Link, now: Instant) {
        while let Some(packet) = due(&mut self.down, link.now) {
            match packet {
                Packet::Message => {
                    assert!(self.arrived - self.consumed < self.reader.held() * UNIT, "a message has no memory");
                    self.arrived += self.message;
                    self.reader.on_arrival(|| now);
                }
                Packet::Note(Note::Limited) => self.reader.on_limited(now),
                Packet::Note(Note::Resized) => self.reader.on_resized(),
                _ => unreachable!(),
            }
        }

        while link.now - self.last_read >= self.pause {
            if self.consumed == self.arrived {
                self.reader.on_wait(now);
                break;
            }
            self.last_read = link.now;
            self.consumed += self.message;
            self.reader.on_consumed(self.message);
            self.up.push_back((link.now + link.one_way, Packet::Feedback(self.consumed)));
            self.review(link, now);
        }
        if self.reader.has_grown() && u128::from(link.now) % REVIEW_INTERVAL.as_millis() == 0 {
            self.review(link, now);
        }
    }

    fn review(&mut self, link: &Link, now: Instant) {
        let note = self.reader.poll(now, self.arrived - self.consumed);
        self.up.extend(note.map(|note| (link.now + link.one_way, Packet::Note(note))));
    }
}

struct World {
    epoch: Instant,
    link: Link,
    reserve: Arc<Reserve>,
    accounts: [Arc<Account>; 3],
    streams: Vec<Stream>,
}

impl World {
    /// The link holds `capacity` bytes.
    fn new(round_trip: u64, capacity: u64, distance: Distance) -> Self {
        let bytes_per_step = capacity / round_trip;
        let link = Link { now: 0, one_way: round_trip / 2, bytes_per_step, unsent: 0, hides_queue: false };
        let reserve = Reserve::beside(QUOTA);
        let accounts = std::array::from_fn(|_| Account::new(reserve.clone(), distance));
        Self { epoch: Instant::now(), link, reserve, accounts, streams: Vec::new() }
    }

    fn open(&mut self, connection: usize, message: u64, pause: u64) {
        self.streams.push(Stream {
            writer: Writer::new(UNIT),
            reader: Reader::new(UNIT, self.accounts[connection].clone()),
            message,
            is_writing: true,
            pause,
            last_read: 0,
            written: 0,
            acknowledged: 0,
            arrived: 0,
            consumed: 0,
            down: VecDeque::new(),
            up: VecDeque::new(),
        });
    }

    fn lent(&self) -> u64 {
        self.reserve.headroom() / 2
    }

    /// Returns the most that was lent meanwhile.
    fn run(&mut self, steps: u64) -> u64 {
        (0..steps).map(|_| self.step()).max().unwrap_or(0)
    }

    fn step(&mut self) -> u64 {
        self.link.now += 1;
        self.link.unsent = self.link.unsent.saturating_sub(self.link.bytes_per_step);

        let (mut excess, mut held) = (0, 0);
        for stream in &mut self.streams {
            stream.write(&mut self.link);
            stream.read(&self.link, self.epoch + Duration::from_millis(self.link.now));
            excess += (stream.written - stream.consumed).saturating_sub(UNIT.next_multiple_of(stream.message));
            held += (stream.reader.held() - 1) * UNIT;
        }
        assert!(excess <= self.reserve.headroom(), "growth would take from the quota if all readers stopped now");
        assert!(held == self.lent() && held <= QUOTA / 4);
        held
    }

    /// How much of the link the first stream fills, in percent.
    fn utilisation(&mut self, steps: u64) -> u64 {
        let before = self.streams[0].consumed;
        self.run(steps);
        100 * (self.streams[0].consumed - before) / (steps * self.link.bytes_per_step)
    }
}

#[test]
fn a_fast_reader_fills_a_long_link_within_twenty_round_trips() {
    for round_trip in [10, 70, 500] {
        for message in [64 << 10, MIB, 3 * MIB] {
            let mut world = World::new(round_trip, 48 * MIB, Distance::Network);
            world.open(0, message, 0);
            world.run(20 * round_trip);
            let share = world.utilisation(20 * round_trip);
            assert!(share >= 85, "{share} % at {round_trip} ms with messages of {message}");
        }
    }
}

#[test]
fn nothing_grows_for_a_slow_reader_on_a_full_link_or_within_a_host() {
    let cases = [(50, 48, Distance::Network, 20), (50, 1, Distance::Network, 0), (4, 48, Distance::SameHost, 0)];
    for (round_trip, capacity, distance, pause) in cases {
        let mut world = World::new(round_trip, capacity * MIB, distance);
        world.open(0, MIB / 4, pause);
        assert_eq!(world.run(10_000), 0, "{capacity} MiB, {distance:?}");
    }
}

#[test]
fn a_reader_that_slows_down_returns_to_the_default() {
    let mut world = World::new(50, 48 * MIB, Distance::SameHost);
    world.open(0, MIB, 0);
    assert!(world.run(1000) >= 40 * MIB);

    world.streams[0].pause = 100;
    world.run(8000);
    assert_eq!(world.run(5000), 0);
}

#[test]
fn streams_that_replace_each_other_do_not_lengthen_a_hidden_queue() {
    let mut world = World::new(10, MIB, Distance::Network);
    world.link.hides_queue = true;
    world.open(0, MIB / 4, 0);
    for old in 0..12 {
        world.open(0, MIB / 4, 0);
        world.run(2000);
        assert!(world.lent() <= 4 * UNIT, "{} bytes after {old} streams", world.lent());
        world.streams[old].is_writing = false;
    }
}

#[test]
fn a_window_follows_a_path_that_becomes_longer() {
    let mut world = World::new(10, 4 * MIB, Distance::Network);
    world.open(0, MIB / 4, 0);
    assert!(world.run(500) > 0);

    world.link.one_way *= 10;
    world.run(3000);
    assert!(world.utilisation(2000) >= 85);
}

#[test]
fn one_connection_leaves_half_of_the_reserve() {
    let mut world = World::new(50, 4096 * MIB, Distance::Network);
    world.link.hides_queue = true;
    (0..8).for_each(|_| world.open(0, MIB, 0));
    assert_eq!(world.run(2000), QUOTA / 8);

    (0..8).for_each(|stream| world.open(1 + stream % 2, MIB, 0));
    assert_eq!(world.run(2000), QUOTA / 4);
    world.streams.clear();
    assert_eq!(world.lent(), 0);
}

#[test]
fn a_writer_answers_only_as_often_as_it_has_asked() {
    let mut writer = Writer::new(UNIT);
    assert_eq!((writer.on_resize(2), writer.window()), (None, UNIT));

    (0..1000).for_each(|n| assert!(writer.on_unblocked(n * UNIT, || 0).is_some()));
    assert_eq!(std::iter::from_fn(|| writer.on_resize(u64::MAX)).count() as u64, MAX_ANSWERS);
    assert_eq!(writer.window(), MAX_WINDOW);
}

#[test]
fn every_note_has_one_encoding() {
    let payloads = (0..=u16::MAX).map(u16::to_le_bytes);
    let valid = payloads.filter_map(|bytes| Note::decode(&bytes).inspect(|note| assert_eq!(note.encode(), bytes)));
    assert_eq!(valid.count(), 258);
    assert_eq!([Note::decode(&[]), Note::decode(&[0; 3])], [None; 2]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// [`World::step`] checks the memory, while readers and writers change their pace.
    #[test]
    fn every_message_has_memory_and_all_of_it_returns(
        (round_trip, capacity, hides_queue) in (4u64..100, 8u64..400, any::<bool>()),
        streams in prop::collection::vec((0usize..3, MIB / 4..5 * MIB), 1..8),
        changes in prop::collection::vec((any::<usize>(), prop::sample::select(&[0, 0, 0, 3, 50, STOPPED]), 0u8..4, 0u64..600), 12),
    ) {
        let mut world = World::new(round_trip, capacity * MIB, Distance::Network);
        world.link.hides_queue = hides_queue;
        streams.iter().for_each(|&(connection, message)| world.open(connection, message, 0));
        for (stream, pause, writes, steps) in changes {
            world.run(steps);
            let stream = &mut world.streams[stream % streams.len()];
            (stream.pause, stream.is_writing) = (pause, writes > 0);
        }

        world.streams.iter_mut().for_each(|stream| (stream.pause, stream.is_writing) = (0, false));
        world.run(12_000);
        prop_assert_eq!(world.lent(), 0);
        prop_assert!(world.streams.iter().all(|stream| stream.consumed == stream.written && stream.writer.scale() == 1));
    }
}
