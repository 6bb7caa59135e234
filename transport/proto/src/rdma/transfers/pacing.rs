//! Keeps the blocks of calls within a fixed window on a main connection over RDMA.
//!
//! A card moves 128 KiB in less time than it takes to hand them to a side connection's thread, and small calls pass them at the receiver.
//! The window only leaves credit and sends for those calls. Further blocks wait in the RPC layer, where they can still expire.
//!
//! Large frames take the side connections if they are very large, or if the dispatcher would have much to copy.
//!
//! A peer may stop reading because its handlers postpone their attachments until later calls have arrived. Blocks then take a side connection
//! that is open, or else the room of small calls. More would only queue up in the transport, in front of those calls.
//!
//! A connection is *congested* if its peer takes frames more slowly than they come. Small calls then wait whatever the blocks do, and
//! would get nearly all credit if they could pass. So blocks are not paced then.

use std::time::{Duration, Instant};

use super::{
    hold::Hold,
    outbound::{MAX_SENDS, Unread},
};

/// The window in bytes. A frame may have half as many, and the last one may exceed the window.
const WINDOW: u64 = 8 << 20;

/// The window in bodies. Large frames leave some of it to short blocks, which would otherwise wait behind all of them.
const MAX_BODIES: u32 = MAX_SENDS - 8;
const MAX_LARGE: u32 = MAX_BODIES - 4;

/// The window for frames that the dispatcher copies, which takes about 70 us.
const COPIED_WINDOW: u64 = 768 << 10;

/// A peer that has read nothing for this long has stopped.
const STOPPED: Duration = Duration::from_millis(50);

/// A block that waits for a peer which reads is judged again at this interval, unless a read comes sooner. The timer takes the loop
/// away from a caller that has borrowed it, so it should be rare.
const RECHECK: Duration = Duration::from_millis(4);

/// Frames that need a copy avoid the main connection for at least so long, and for longer if their window is full again within [`RELAPSE`].
const MIN_DIVERSION: Duration = Duration::from_millis(2);
const RELAPSE: Duration = Duration::from_millis(5);

/// The kind of a frame's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// It is too short for a side connection.
    Short,
    /// The card reads registered memory. `has_side` says that a side connection is open.
    InPlace { has_side: bool },
    /// The dispatcher copies the body first. Such a frame never waits, because the threads of side connections can copy it meanwhile.
    Copied,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Main,
    /// The window is full. Ask again when a body has been read, or after a while.
    Wait,
    Side,
}

/// How far the peer has come with all frames of the connection. That includes those of streams, which are not paced.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    /// How many bodies it has read or refused.
    pub bodies_read: u64,
    /// The bytes of all frames that the connection has taken, including the unread ones.
    pub taken: u64,
    /// The bodies that have been announced, and those in the send queue.
    pub unread: Unread,
    pub announced: Unread,
    /// There are more frames than the peer's credit has room for, whatever their lengths.
    pub has_too_many_frames: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct Window {
    large: u64,
    short: u64,
}

impl Window {
    /// The peer grants so many bytes of `credit`, of which it may hold back a quarter.
    pub fn new(credit: u64) -> Self {
        Self { large: (credit / 2).min(WINDOW), short: credit - credit / 3 }
    }

    /// The longest body that stays on the main connection.
    #[inline]
    pub fn longest(&self) -> u64 {
        self.large / 2
    }

    #[inline]
    pub fn has_room(&self, unread: Unread, source: Source) -> bool {
        match source {
            _ if unread.bodies == 0 => true,
            Source::Short => unread.bytes < self.short && unread.bodies < MAX_BODIES,
            Source::InPlace { .. } | Source::Copied => unread.bytes < self.large && unread.bodies < MAX_LARGE,
        }
    }
}

/// Keeps frames that are not paced from filling the window for ever.
#[derive(Debug, Clone, Copy)]
enum Claim {
    NotWaiting,
    /// Blocks get a window of their own if there is still no room when so many of the taken bytes have been read.
    After(u64),
    /// They have used so much of that window.
    Granted(Unread),
}

/// Decides on the blocks of one main connection.
#[derive(Debug, Clone, Copy)]
pub struct Pacing {
    window: Window,
    claim: Claim,
    bodies_read: u64,
    /// When the peer was last seen to read, or to have nothing to read.
    active_at: Instant,
    /// This outlasts the next read, because a peer whose postponed bodies have taken all sends reads one only for each further block.
    stop: Hold,
    congestion: Hold,
    diversion: Hold,
}

impl Pacing {
    pub fn new(window: Window, now: Instant) -> Self {
        let (stop, diversion) = (Hold::new(STOPPED, 3 * STOPPED), Hold::new(MIN_DIVERSION, RELAPSE));
        Self { window, claim: Claim::NotWaiting, bodies_read: 0, active_at: now, stop, congestion: stop, diversion }
    }

    /// Decides on a body of `len` bytes.
    pub fn judge(&mut self, len: u64, source: Source, progress: Progress, now: Instant) -> Verdict {
        self.observe(progress, now);
        let has_stopped = self.stop.lasts(now) && progress.unread.bodies > 0;
        // One more than the transport sends, so that it never waits for us.
        let is_unpaced = self.is_congested(now) || (has_stopped && progress.unread.bodies <= MAX_SENDS);

        match source {
            Source::InPlace { .. } | Source::Copied if len > self.window.longest() => Verdict::Side,
            Source::InPlace { has_side: true } | Source::Copied if has_stopped => Verdict::Side,
            Source::Short | Source::InPlace { .. } if is_unpaced => {
                self.claim = Claim::NotWaiting;
                Verdict::Main
            }
            Source::Short | Source::InPlace { .. } => self.take_room(len, source, progress),
            Source::Copied if len > COPIED_WINDOW || self.diversion.lasts(now) => Verdict::Side,
            Source::Copied
                if progress.unread.bytes >= COPIED_WINDOW || !self.window.has_room(progress.unread, source) =>
            {
                self.diversion.start(now);
                Verdict::Side
            }
            Source::Copied => Verdict::Main,
        }
    }

    /// Returns true if blocks and small calls should keep their order.
    pub fn is_congested(&self, now: Instant) -> bool {
        self.congestion.lasts(now)
    }

    /// When a block that waits needs another verdict, if no body is read meanwhile.
    pub fn recheck_at(&self, now: Instant) -> Instant {
        now + if now >= self.active_at + STOPPED { STOPPED } else { RECHECK }
    }

    fn observe(&mut self, progress: Progress, now: Instant) {
        if progress.bodies_read != self.bodies_read || progress.unread.bodies == 0 {
            (self.bodies_read, self.active_at) = (progress.bodies_read, now);
        }

        let has_stopped = now >= self.active_at + STOPPED;
        if has_stopped {
            self.stop.start(now);
        }

        // A peer that has nothing left to read has not stopped reading: the blocks lack credit.
        if progress.has_too_many_frames || (has_stopped && progress.announced.bodies == 0) {
            self.congestion.start(now);
        }
    }

    fn take_room(&mut self, len: u64, source: Source, Progress { taken, unread, .. }: Progress) -> Verdict {
        self.claim = match self.claim {
            _ if self.window.has_room(unread, source) => Claim::NotWaiting,
            Claim::Granted(used) if self.window.has_room(used, source) => {
                Claim::Granted(Unread { bodies: used.bodies + 1, bytes: used.bytes + len })
            }
            Claim::After(due) if taken >= due + unread.bytes => Claim::Granted(Unread { bodies: 1, bytes: len }),
            Claim::After(due) => Claim::After(due),
            Claim::NotWaiting | Claim::Granted(_) => Claim::After(taken),
        };
        if matches!(self.claim, Claim::After(_)) { Verdict::Wait } else { Verdict::Main }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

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
    }

    const IN_PLACE: Source = Source::InPlace { has_side: false };

    const USUAL: Load =
        Load { gbit: 400, delay: Duration::from_micros(4), callers: 32, len: 256 * KIB, source: IN_PLACE };

    #[derive(Debug, Default)]
    struct Outcome {
        on_main: u64,
        on_side: u64,
        /// The share of the time in which the wire was busy.
        used: f64,
        most_unread: u64,
    }

    fn progress(len: u64, read: u64, sent: u64) -> Progress {
        let unread = Unread { bodies: (sent - read) as u32, bytes: (sent - read) * len };
        Progress { bodies_read: read, taken: sent * len, unread, announced: unread, has_too_many_frames: false }
    }

    /// Runs a load in steps of 1 us. Both connections share one wire, which serves bodies in the order of their sending.
    fn simulate(load: Load, micros: u64) -> Outcome {
        let start = Instant::now();
        let mut pacing = Pacing::new(Window::new(CREDIT), start);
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
                let way =
                    pacing.judge(load.len, load.source, progress(load.len, read / load.len, outcome.on_main), now);
                match way {
                    Verdict::Wait => break,
                    Verdict::Main => outcome.on_main += 1,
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
    fn few_callers_copy_on_the_main_connection_and_many_on_the_side() {
        let copied = |callers| simulate(Load { source: Source::Copied, callers, ..USUAL }, 100_000);
        assert_eq!(copied(3).on_side, 0);

        let many = copied(32);
        assert!(many.on_side > 100 * many.on_main, "{many:?}");
    }

    #[test]
    fn a_flood_of_unpaced_bodies_holds_up_a_block_for_one_window() {
        for (source, window) in [(IN_PLACE, 36), (Source::Short, 40)] {
            let now = Instant::now();
            let mut pacing = Pacing::new(Window::new(CREDIT), now);
            let mut judge = |read, sent| pacing.judge(128 * KIB, source, progress(20 * KIB, read, sent), now);

            assert_eq!([judge(0, 100), judge(99, 199)], [Verdict::Wait; 2]);
            assert_eq!((200..300).take_while(|sent| judge(100, *sent) == Verdict::Main).count(), window);
        }
    }

    #[test]
    fn a_stopped_peer_gets_what_the_transport_can_send_and_no_more() {
        for (source, window) in [(IN_PLACE, 36), (Source::Short, 40)] {
            let start = Instant::now();
            let (mut pacing, mut sent) = (Pacing::new(Window::new(CREDIT), start), 0);
            let mut unread_after = |read, after| {
                while pacing.judge(KIB, source, progress(KIB, read, sent), start + after) == Verdict::Main {
                    sent += 1;
                }
                sent - read
            };

            assert_eq!(unread_after(0, Duration::ZERO), window);
            assert_eq!(unread_after(0, STOPPED / 2), window);
            assert_eq!(unread_after(0, STOPPED), 49);

            // Its handlers wait for all calls, so each body that it moves out of the way must be followed by the next.
            (1..1000).for_each(|read| assert_eq!(unread_after(read, STOPPED + STOPPED / 2), 49));
            assert_eq!(unread_after(1040, 2 * STOPPED), window, "it reads again");
        }
    }

    #[test]
    fn a_stop_moves_large_frames_only_to_a_side_connection_that_is_open() {
        let start = Instant::now();
        let mut pacing = Pacing::new(Window::new(CREDIT), start);
        let mut judge = |has_side, read, after| {
            pacing.judge(128 * KIB, Source::InPlace { has_side }, progress(128 * KIB, read, 100), start + after)
        };

        assert_eq!(judge(true, 0, STOPPED / 2), Verdict::Wait);
        assert_eq!([judge(false, 0, STOPPED), judge(true, 0, STOPPED)], [Verdict::Wait, Verdict::Side]);
        assert_eq!(judge(true, 100, 100 * STOPPED), Verdict::Main, "an idle peer has not stopped");
    }

    #[test]
    fn blocks_that_lack_credit_are_not_paced_until_the_congestion_has_ended() {
        let full = progress(128 * KIB, 0, 200);
        let cases = [
            (Progress { has_too_many_frames: true, ..full }, Duration::ZERO),
            (Progress { announced: Unread::default(), ..full }, STOPPED),
        ];

        for (source, (congested, after)) in
            [Source::Short, IN_PLACE].into_iter().flat_map(|it| cases.map(|case| (it, case)))
        {
            let start = Instant::now();
            let mut pacing = Pacing::new(Window::new(CREDIT), start);
            let mut judge = |progress, after| pacing.judge(128 * KIB, source, progress, start + after);

            assert_eq!(judge(full, Duration::ZERO), Verdict::Wait);
            assert_eq!(judge(congested, after), Verdict::Main);
            assert_eq!(judge(progress(128 * KIB, 1, 200), after + STOPPED / 2), Verdict::Main);
            assert_eq!(judge(progress(128 * KIB, 2, 200), after + STOPPED), Verdict::Wait);
        }
    }

    #[test]
    fn a_frame_beyond_half_of_the_window_is_not_paced() {
        let now = Instant::now();
        for (credit, longest) in [(4 * CREDIT, WINDOW / 2), (1024 * KIB, 256 * KIB)] {
            let judge = |len| Pacing::new(Window::new(credit), now).judge(len, IN_PLACE, Progress::default(), now);
            assert_eq!([longest, longest + 1].map(judge), [Verdict::Main, Verdict::Side]);
        }
    }
}
