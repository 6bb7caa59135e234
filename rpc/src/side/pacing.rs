//! Keeps large frames on a main connection over RDMA, and limits how long small frames wait behind them.
//!
//! A card moves 128 KiB in less time than it takes to hand them to a side connection's thread. But frames arrive in order. So only a
//! window of large frames is in flight, the others wait at the sender, and small frames pass those.
//!
//! The window covers the latency of the path, and a short time on the wire. It shrinks if the peer reads more slowly than our port
//! sends, for example because it has many clients. If the peer stops reading, because its handlers postpone their attachments, large
//! frames take the side connections for a while.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Beyond the latency of the path, the window has what the port sends in this time.
const WIRE_TIME: Duration = Duration::from_micros(70);

/// It has at most what the peer has lately read in this time. A peer that wakes up, or works in batches, needs longer than the wire.
const PEER_TIME: Duration = Duration::from_micros(400);

/// The window for frames that the dispatcher copies. It copies so many bytes in about [`WIRE_TIME`].
const COPIED_WINDOW: u64 = 768 << 10;

/// A frame is overdue when it has been in flight for this long. So a path with a higher latency gets the side connections.
const OVERDUE: Duration = Duration::from_millis(1);

/// How long large frames avoid the main connection. It doubles while that is overloaded again within [`RELAPSE`].
const MIN_DIVERSION: Duration = Duration::from_millis(2);
const MAX_DIVERSION: Duration = Duration::from_secs(1);
const RELAPSE: Duration = Duration::from_millis(5);

/// How the card gets at the body of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// It reads registered memory.
    InPlace,
    /// The dispatcher copies the body first. Such a frame never waits, because the threads of side connections can copy it meanwhile.
    Copied,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Main,
    /// The window is full. Ask again when a frame has been read, or at [`Pacing::overdue_at`].
    Wait,
    Side,
}

/// A frame in flight.
struct Sent {
    len: u64,
    at: Instant,
    /// The bytes that were in flight then, with its own.
    in_flight: u64,
}

/// The large frames of one main connection.
pub(super) struct Pacing {
    gbit: u16,
    window: u64,
    /// The shortest time that a frame has been in flight, beyond that on the wire.
    latency: Option<Duration>,
    /// Oldest first, and the sum of their lengths.
    sent: VecDeque<Sent>,
    in_flight: u64,
    /// The end and the length of the last diversion.
    diversion: Option<(Instant, Duration)>,
}

/// The bytes that a port sends in this time.
fn bytes_in(time: Duration, gbit: u16) -> u64 {
    u64::from(gbit) * time.as_nanos() as u64 / 8
}

impl Pacing {
    pub(super) fn new(gbit: u16) -> Self {
        let window = bytes_in(WIRE_TIME, gbit);
        Self { gbit, window, latency: None, sent: VecDeque::new(), in_flight: 0, diversion: None }
    }

    /// Takes the oldest frames for read, until the others have at most the bytes that the transport has `unread`.
    pub(super) fn on_unread(&mut self, unread: u64, now: Instant) {
        while self.in_flight > unread {
            let Some(read) = self.sent.pop_front() else { return };
            self.in_flight -= read.len;
            self.adapt(&read, now.saturating_duration_since(read.at));
        }
    }

    /// Sizes the window by a frame that `took` so long.
    fn adapt(&mut self, read: &Sent, took: Duration) {
        // After a pause, nobody knows when the frame was read.
        if took >= OVERDUE {
            return;
        }

        let on_wire = Duration::from_nanos(read.len * 8 / u64::from(self.gbit.max(1)));
        let latency = took.saturating_sub(on_wire).min(self.latency.unwrap_or(OVERDUE));
        self.latency = Some(latency);

        let of_peer = read.in_flight as f64 * (latency + PEER_TIME).div_duration_f64(took);
        self.window = bytes_in(latency + WIRE_TIME, self.gbit).min(of_peer as u64);
    }

    /// Notes that the main connection has taken a body of `len` bytes.
    pub(super) fn on_sent(&mut self, len: u64, now: Instant) {
        self.in_flight += len;
        self.sent.push_back(Sent { len, at: now, in_flight: self.in_flight });
    }

    /// Decides on a body of `len` bytes.
    pub(super) fn judge(&mut self, len: u64, source: Source, now: Instant) -> Verdict {
        let longest = match source {
            Source::InPlace => bytes_in(WIRE_TIME, self.gbit),
            Source::Copied => bytes_in(WIRE_TIME, self.gbit).min(COPIED_WINDOW),
        };
        if len > longest || self.diversion.is_some_and(|(until, _)| now < until) {
            return Verdict::Side;
        }

        let is_overdue = self.overdue_at().is_some_and(|at| at <= now);
        if is_overdue || (source == Source::Copied && (self.in_flight >= longest || self.is_full())) {
            self.divert(now);
            return Verdict::Side;
        }

        if self.is_full() { Verdict::Wait } else { Verdict::Main }
    }

    fn divert(&mut self, now: Instant) {
        let length = match self.diversion {
            Some((until, length)) if now < until + RELAPSE => MAX_DIVERSION.min(2 * length),
            _ => MIN_DIVERSION,
        };
        self.diversion = Some((now + length, length));
    }

    /// Two frames always fit, so that the peer can read one while the other is announced.
    pub(super) fn is_full(&self) -> bool {
        self.in_flight >= self.window && self.sent.len() >= 2
    }

    /// When the oldest frame in flight is overdue.
    pub(super) fn overdue_at(&self) -> Option<Instant> {
        self.sent.front().map(|oldest| oldest.at + OVERDUE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;

    /// Callers that each send the next body when the last one has been read.
    #[derive(Debug, Clone, Copy)]
    struct Load {
        port_gbit: u16,
        /// The rate at which the peer reads.
        real_gbit: u16,
        /// From the end of a read until the sender knows, and from an announcement to the read.
        delay: Duration,
        callers: usize,
        len: u64,
        source: Source,
    }

    #[derive(Debug, Default)]
    struct Outcome {
        on_main: u64,
        on_side: u64,
        /// The share of the time in which the wire was busy.
        used: f64,
        /// The longest time on the wire that a small frame would have waited for, in the second half of the run.
        longest_wait: Duration,
    }

    /// Runs a load in steps of 1 us. Both connections share one wire, which serves bodies in the order of their sending.
    fn simulate(load: Load, micros: u64) -> Outcome {
        let start = Instant::now();
        let mut pacing = Pacing::new(load.port_gbit);
        let mut outcome = Outcome::default();
        let wire_time = Duration::from_nanos(load.len * 8 / u64::from(load.real_gbit));
        let (mut wire_free, mut in_flight) = (start, VecDeque::<(Instant, Verdict)>::new());
        let mut unread = 0;

        for now in (0..micros).map(|micros| start + Duration::from_micros(micros)) {
            while let Some((_, way)) = in_flight.front().copied().filter(|(done, _)| *done <= now) {
                in_flight.pop_front();
                unread -= u64::from(way == Verdict::Main);
            }
            pacing.on_unread(unread * load.len, now);

            while in_flight.len() < load.callers {
                let way = pacing.judge(load.len, load.source, now);
                match way {
                    Verdict::Wait => {
                        assert!(pacing.overdue_at().is_some_and(|at| at <= now + OVERDUE), "a wait has an end");
                        break;
                    }
                    Verdict::Main => {
                        pacing.on_sent(load.len, now);
                        unread += 1;
                        outcome.on_main += 1;
                    }
                    Verdict::Side => outcome.on_side += 1,
                }
                wire_free = wire_free.max(now + load.delay) + wire_time;
                in_flight.push_back((wire_free + load.delay, way));
            }

            if now > start + Duration::from_micros(micros / 2) && unread > 0 {
                let last = in_flight.iter().rfind(|(_, way)| *way == Verdict::Main).expect("it is unread");
                outcome.longest_wait = outcome.longest_wait.max(last.0.saturating_duration_since(now + 2 * load.delay));
            }
        }

        let done = outcome.on_main + outcome.on_side - in_flight.len() as u64;
        outcome.used = wire_time.as_secs_f64() * done as f64 / (micros as f64 * 1e-6);
        outcome
    }

    fn load(gbit: u16, callers: usize, len: u64) -> Load {
        Load {
            port_gbit: gbit,
            real_gbit: gbit,
            delay: Duration::from_micros(4),
            callers,
            len,
            source: Source::InPlace,
        }
    }

    #[test]
    fn a_near_peer_gets_the_rate_of_the_wire_and_small_frames_wait_for_one_window_and_one_frame() {
        let mut random = fastrand::Rng::with_seed(80);
        for _ in 0..100 {
            let gbit = [25, 100, 200, 400][random.usize(..4)];
            let window = Pacing::new(gbit).window;
            let load = load(gbit, random.usize(8..200), random.u64(128 * KIB..=window));

            let outcome = simulate(load, 5_000);
            assert!(outcome.on_side == 0 && outcome.used > 0.95, "{load:?}: {outcome:?}");
            assert!(outcome.longest_wait <= 2 * WIRE_TIME, "{load:?}: {outcome:?}");
        }

        for gbit in [100, 400] {
            assert!(simulate(load(gbit, 32, 256 * KIB), 5_000).longest_wait <= Duration::from_micros(100));
        }
    }

    #[test]
    fn the_window_grows_with_the_distance() {
        for delay in [20, 100, 200].map(Duration::from_micros) {
            let outcome = simulate(Load { delay, ..load(100, 100, 256 * KIB) }, 100_000);
            assert!(outcome.used > 0.95, "{delay:?}: {outcome:?}");
            assert!(outcome.longest_wait <= Duration::from_micros(100), "{delay:?}: {outcome:?}");
        }
    }

    #[test]
    fn the_window_shrinks_for_a_slow_peer() {
        for real_gbit in [40, 100, 200] {
            let outcome = simulate(Load { real_gbit, ..load(400, 32, 256 * KIB) }, 50_000);
            assert!(outcome.on_side == 0 && outcome.used > 0.95, "{real_gbit}: {outcome:?}");
            assert!(outcome.longest_wait < PEER_TIME + 2 * WIRE_TIME, "{real_gbit}: {outcome:?}");
        }
    }

    #[test]
    fn a_very_slow_or_distant_peer_gets_large_frames_on_the_side() {
        let usual = load(400, 32, 256 * KIB);
        for load in [Load { real_gbit: 4, ..usual }, Load { delay: OVERDUE, ..usual }] {
            let outcome = simulate(load, 1_000_000);
            assert!(outcome.on_side > 5 * outcome.on_main, "{load:?}: {outcome:?}");
        }
    }

    #[test]
    fn few_callers_copy_on_the_main_connection_and_many_on_the_side() {
        let copied = |callers| simulate(Load { source: Source::Copied, ..load(400, callers, 256 * KIB) }, 100_000);
        assert_eq!(copied(3).on_side, 0);

        let many = copied(32);
        assert!(many.on_side > 100 * many.on_main, "{many:?}");
    }

    #[test]
    fn a_peer_that_postpones_its_bodies_holds_up_no_later_one() {
        let (start, mut pacing) = (Instant::now(), Pacing::new(100));
        while pacing.judge(256 * KIB, Source::InPlace, start) == Verdict::Main {
            pacing.on_sent(256 * KIB, start);
        }
        assert_eq!(pacing.overdue_at(), Some(start + OVERDUE));
        assert_eq!(pacing.judge(256 * KIB, Source::InPlace, start + OVERDUE), Verdict::Side);

        pacing.on_unread(0, start + OVERDUE);
        assert_eq!(pacing.judge(256 * KIB, Source::InPlace, start + OVERDUE + MIN_DIVERSION), Verdict::Main);
    }

    #[test]
    fn a_port_without_a_rate_and_a_frame_beyond_the_window_are_not_paced() {
        assert_eq!(Pacing::new(0).judge(128 * KIB, Source::InPlace, Instant::now()), Verdict::Side);
        assert_eq!(Pacing::new(400).judge(8192 * KIB, Source::InPlace, Instant::now()), Verdict::Side);
    }
}
