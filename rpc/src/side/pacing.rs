//! Keeps large frames on a main connection over RDMA, within a fixed window.
//!
//! A card moves 128 KiB in less time than it takes to hand them to a side connection's thread, and small calls pass them at the receiver.
//! The window only leaves credit and sends for those calls. Further large frames wait at the sender.
//!
//! Frames take the side connections if they are very large, if the dispatcher would have much to copy, or if the peer stops reading, for
//! example because its handlers postpone their attachments.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The window in bytes. A frame may have half as many, and the last one may exceed the window.
const WINDOW: u64 = 8 << 20;

/// At a peer of release 0.1.3 or older, small calls wait behind the whole window.
const ORDERED_WINDOW: u64 = 2 << 20;

/// The window in frames. The transport has 48 sends in progress at most.
const MAX_FRAMES: usize = 40;

/// The window for frames that the dispatcher copies, which takes about 70 us.
const COPIED_WINDOW: u64 = 768 << 10;

/// A peer that has read nothing for this long has stopped.
const STOPPED: Duration = Duration::from_millis(50);

/// How long frames that need a copy avoid the main connection. It doubles while their window is full again within [`RELAPSE`].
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
    /// The window is full. Ask again when a frame has been read, or after a while.
    Wait,
    Side,
}

/// How far the peer has come with all bodies of the connection, in bytes. That includes those which are too short to be paced.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Progress {
    pub(super) read: u64,
    pub(super) unread: u64,
}

/// A frame in flight.
struct Sent {
    len: u64,
    /// It counts as read when [`Progress::read`] has come this far.
    end: u64,
}

/// The large frames of one main connection.
pub(super) struct Pacing {
    window: u64,
    /// Oldest first, and the sum of their lengths.
    sent: VecDeque<Sent>,
    in_flight: u64,
    progress: Progress,
    /// When the peer was last seen to read, or to have nothing to read.
    active_at: Instant,
    /// The end and the length of the last diversion.
    diversion: Option<(Instant, Duration)>,
}

impl Pacing {
    /// The peer grants so many bytes of `credit`, of which it may hold back a quarter.
    pub(super) fn new(credit: u64, peer_lets_pass: bool, now: Instant) -> Self {
        let window = (credit / 2).min(if peer_lets_pass { WINDOW } else { ORDERED_WINDOW });
        Self {
            window,
            sent: VecDeque::new(),
            in_flight: 0,
            progress: Progress::default(),
            active_at: now,
            diversion: None,
        }
    }

    pub(super) fn on_progress(&mut self, progress: Progress, now: Instant) {
        while let Some(read) =
            self.sent.front().filter(|it| it.end <= progress.read || self.in_flight > progress.unread)
        {
            self.in_flight -= read.len;
            self.sent.pop_front();
        }

        if progress.read != self.progress.read || self.sent.is_empty() {
            self.active_at = now;
        }
        self.progress = progress;
    }

    /// Notes that the main connection has taken a body of `len` bytes.
    pub(super) fn on_sent(&mut self, len: u64) {
        self.in_flight += len;
        self.sent.push_back(Sent { len, end: self.progress.read + self.progress.unread + len });
    }

    /// Decides on a body of `len` bytes.
    pub(super) fn judge(&mut self, len: u64, source: Source, now: Instant) -> Verdict {
        if len > self.window / 2 || self.has_stopped(now) {
            return Verdict::Side;
        }

        match source {
            Source::InPlace if self.is_full() => Verdict::Wait,
            Source::Copied if len > COPIED_WINDOW || self.diversion.is_some_and(|(until, _)| now < until) => {
                Verdict::Side
            }
            Source::Copied if self.in_flight >= COPIED_WINDOW || self.is_full() => {
                self.divert(now);
                Verdict::Side
            }
            Source::InPlace | Source::Copied => Verdict::Main,
        }
    }

    fn divert(&mut self, now: Instant) {
        let length = match self.diversion {
            Some((until, length)) if now < until + RELAPSE => MAX_DIVERSION.min(2 * length),
            _ => MIN_DIVERSION,
        };
        self.diversion = Some((now + length, length));
    }

    /// Returns true if a frame that has had to wait still has to.
    pub(super) fn must_wait(&self, now: Instant) -> bool {
        self.is_full() && !self.has_stopped(now)
    }

    fn is_full(&self) -> bool {
        self.in_flight >= self.window || self.sent.len() >= MAX_FRAMES
    }

    fn has_stopped(&self, now: Instant) -> bool {
        now >= self.active_at + STOPPED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;
    const CREDIT: u64 = 16 << 20;

    /// Callers that each send the next body when the last one has been read.
    #[derive(Debug, Clone, Copy)]
    struct Load {
        /// The rate at which the peer reads.
        gbit: u64,
        /// From the end of a read until the sender knows, and from an announcement to the read.
        delay: Duration,
        callers: usize,
        len: u64,
        source: Source,
        peer_lets_pass: bool,
    }

    const USUAL: Load = Load {
        gbit: 400,
        delay: Duration::from_micros(4),
        callers: 32,
        len: 256 * KIB,
        source: Source::InPlace,
        peer_lets_pass: true,
    };

    #[derive(Debug, Default)]
    struct Outcome {
        on_main: u64,
        on_side: u64,
        /// The share of the time in which the wire was busy.
        used: f64,
        most_unread: u64,
    }

    /// Runs a load in steps of 1 us. Both connections share one wire, which serves bodies in the order of their sending.
    fn simulate(load: Load, micros: u64) -> Outcome {
        let start = Instant::now();
        let mut pacing = Pacing::new(CREDIT, load.peer_lets_pass, start);
        let mut outcome = Outcome::default();
        let wire_time = Duration::from_nanos(load.len * 8 / load.gbit);
        let (mut wire_free, mut in_flight) = (start, VecDeque::<(Instant, Verdict)>::new());
        let mut read = 0;

        for now in (0..micros).map(|micros| start + Duration::from_micros(micros)) {
            while let Some((_, way)) = in_flight.front().copied().filter(|(done, _)| *done <= now) {
                in_flight.pop_front();
                read += if way == Verdict::Main { load.len } else { 0 };
            }

            while in_flight.len() < load.callers {
                pacing.on_progress(Progress { read, unread: outcome.on_main * load.len - read }, now);
                let way = pacing.judge(load.len, load.source, now);
                match way {
                    Verdict::Wait => break,
                    Verdict::Main => {
                        pacing.on_sent(load.len);
                        outcome.on_main += 1;
                    }
                    Verdict::Side => outcome.on_side += 1,
                }
                wire_free = wire_free.max(now + load.delay) + wire_time;
                in_flight.push_back((wire_free + load.delay, way));
            }
            outcome.most_unread = outcome.most_unread.max(outcome.on_main * load.len - read);
        }

        outcome.used = (wire_time * (outcome.on_main + outcome.on_side) as u32).div_duration_f64(wire_free - start);
        outcome
    }

    #[test]
    fn slow_and_distant_peers_get_the_rate_of_the_wire_and_small_frames_find_credit_and_sends() {
        let mut random = fastrand::Rng::with_seed(80);
        for _ in 0..100 {
            let load = Load {
                gbit: [4, 25, 100, 400][random.usize(..4)],
                delay: Duration::from_micros(random.u64(1..35)),
                callers: random.usize(32..200),
                len: random.u64(128 * KIB..=256 * KIB) << random.u8(..5),
                ..USUAL
            };

            let outcome = simulate(load, 5_000);
            assert!(outcome.on_side == 0 && outcome.used > 0.95, "{load:?}: {outcome:?}");
            assert!(outcome.most_unread < (CREDIT / 4 * 3).min(48 * load.len), "{load:?}: {outcome:?}");
        }
    }

    #[test]
    fn a_released_peer_gets_a_short_window() {
        let outcome = simulate(Load { peer_lets_pass: false, ..USUAL }, 5_000);
        assert!(outcome.used > 0.95 && outcome.most_unread == ORDERED_WINDOW, "{outcome:?}");
    }

    #[test]
    fn few_callers_copy_on_the_main_connection_and_many_on_the_side() {
        let copied = |callers| simulate(Load { source: Source::Copied, callers, ..USUAL }, 100_000);
        assert_eq!(copied(3).on_side, 0);

        let many = copied(32);
        assert!(many.on_side > 100 * many.on_main, "{many:?}");
    }

    #[test]
    fn neither_postponed_bodies_nor_a_flood_of_shorter_ones_hold_up_a_frame_for_long() {
        let start = Instant::now();
        let mut pacing = Pacing::new(CREDIT, true, start);
        pacing.on_sent(WINDOW);
        let mut judge = |read, unread, after| {
            pacing.on_progress(Progress { read, unread }, start + after);
            pacing.judge(256 * KIB, Source::InPlace, start + after)
        };

        assert_eq!(judge(0, WINDOW, STOPPED / 2), Verdict::Wait);
        assert_eq!(judge(0, WINDOW, STOPPED), Verdict::Side);
        assert_eq!(judge(64 * KIB, CREDIT, STOPPED), Verdict::Wait);
        assert_eq!(judge(WINDOW, CREDIT, STOPPED), Verdict::Main);
        assert_eq!(judge(WINDOW, 0, 100 * STOPPED), Verdict::Main, "an idle peer has not stopped");
    }

    #[test]
    fn a_frame_beyond_half_of_the_window_is_not_paced() {
        let now = Instant::now();
        for (credit, longest) in [(4 * CREDIT, WINDOW / 2), (1024 * KIB, 256 * KIB)] {
            let judge = |len| Pacing::new(credit, true, now).judge(len, Source::InPlace, now);
            assert_eq!([longest, longest + 1].map(judge), [Verdict::Main, Verdict::Side]);
        }
    }
}
