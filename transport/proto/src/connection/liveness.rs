//! Detects a peer that no longer answers.
//!
//! A socket reports when a peer has ended, but not when it has stopped, hangs or is cut off. So this side sends a PING
//! after some silence, and gives the connection up after more of it.

use std::time::{Duration, Instant};

use crate::config::Keepalive;

/// Longest keepalive time. Longer ones are reduced to it, so that no `Instant` overflows.
pub const MAX_KEEPALIVE: Duration = Duration::from_secs(24 * 3600);

/// If a poll is late by more than this fraction of the interval (one third), our own thread was not running.
const STALL_SHARE: u32 = 3;

/// How often our own thread may stall during one silence and postpone the end by the length of the stall. Without this
/// limit, a dead peer could be kept forever.
const MAX_GRACES: u8 = 3;

/// What to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LivenessAction {
    /// Send a PING with this id.
    Ping(u64),
    /// Give the connection up, since nothing has arrived for this long.
    Dead(Duration),
}

/// The state of one connection's peer.
///
/// Before calling [`Liveness::poll`], read everything that has arrived and report it with [`Liveness::heard`]. An
/// answer may already wait in a socket buffer.
#[derive(Clone, Debug)]
pub struct Liveness {
    interval: Duration,
    /// How long the peer has to answer a PING.
    grace: Duration,
    last_heard: Instant,
    next_id: u64,
    /// The last PING that was not answered.
    ping: Option<(u64, Instant)>,
    state: State,
    graces: u8,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Quiet,
    /// A PING was sent, and nothing has arrived since. `seen` is when our own thread was last known to run.
    Asked {
        dead_at: Instant,
        seen: Instant,
    },
    Off,
}

impl Liveness {
    /// Starts with a peer that is alive at `now`.
    pub fn new(keepalive: Keepalive, now: Instant) -> Self {
        let interval = keepalive.interval.min(MAX_KEEPALIVE);
        let deadline = keepalive.deadline.min(2 * MAX_KEEPALIVE).max(2 * interval);
        Self {
            interval,
            grace: deadline - interval,
            last_heard: now,
            next_id: 1,
            ping: None,
            state: if interval.is_zero() { State::Off } else { State::Quiet },
            graces: MAX_GRACES,
        }
    }

    /// Reports that something arrived from the peer. One call per batch suffices.
    #[inline]
    pub fn heard(&mut self, now: Instant) {
        self.last_heard = now;
        if let State::Asked { .. } = self.state {
            self.state = State::Quiet;
            self.graces = MAX_GRACES;
        }
    }

    /// Reports a PONG. Returns the round-trip time if it answers the last PING. Also counts as [`Liveness::heard`].
    pub fn on_pong(&mut self, id: u64, now: Instant) -> Option<Duration> {
        self.heard(now);
        let (_, sent) = self.ping.take_if(|(asked, _)| *asked == id)?;
        Some(now.saturating_duration_since(sent))
    }

    pub fn last_heard(&self) -> Instant {
        self.last_heard
    }

    /// Returns true if a PING was sent, and nothing has arrived since.
    #[inline]
    pub(crate) fn is_asking(&self) -> bool {
        matches!(self.state, State::Asked { .. })
    }

    /// Goes on waiting for the answer after [`LivenessAction::Dead`]. Do not poll until the peer has been heard.
    pub(crate) fn keep_asking(&mut self, now: Instant) {
        self.state = State::Asked { dead_at: now, seen: now };
    }

    /// The time between two looks at a silent peer, and how long it has to answer a PING.
    pub(crate) fn step_and_grace(&self) -> (Duration, Duration) {
        (self.interval / STALL_SHARE, self.grace)
    }

    /// When to call [`Liveness::poll`], at the latest. [`Liveness::heard`] postpones this time. Calling earlier is
    /// harmless, so a timer need not follow every change.
    pub fn next_timeout(&self) -> Option<Instant> {
        match self.state {
            State::Quiet => Some(self.last_heard + self.interval),
            // While waiting for the answer, look more often than necessary. A gap between two looks shows that our own
            // thread was not running, and then the silence is not the peer's fault.
            State::Asked { dead_at, seen } => Some(dead_at.min(seen + self.interval / STALL_SHARE)),
            State::Off => None,
        }
    }

    /// Returns what to do at `now`. After [`LivenessAction::Dead`], nothing more is to be done.
    ///
    /// A dead peer is detected within the deadline, plus the caller's delay. If our own thread was not running
    /// (SIGSTOP, a suspended machine, a handler that blocks), the peer gets another PING, and that time does not count:
    /// this side may have missed the answer.
    #[must_use]
    pub fn poll(&mut self, now: Instant) -> Option<LivenessAction> {
        let due = self.next_timeout().filter(|due| now >= *due)?;
        let late = now - due;
        let stalled = late > self.interval / STALL_SHARE;
        let mut dead_at = now + self.grace;
        match self.state {
            State::Asked { dead_at, .. } if !(stalled && self.graces > 0) => {
                if now >= dead_at {
                    self.state = State::Off;
                    return Some(LivenessAction::Dead(now.saturating_duration_since(self.last_heard)));
                }
                self.state = State::Asked { dead_at, seen: now };
                return None;
            }
            State::Asked { dead_at: before, .. } => {
                self.graces -= 1;
                dead_at = before + late;
            }
            State::Quiet | State::Off => {}
        }
        let id = self.next_id;
        self.next_id += 1;
        self.ping = Some((id, now));
        self.state = State::Asked { dead_at, seen: now };
        Some(LivenessAction::Ping(id))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Polls on time, starting at `from`, until there is an action.
    fn next_action(live: &mut Liveness, from: Instant) -> (Instant, LivenessAction) {
        let mut now = from;
        for _ in 0..100 {
            if let Some(action) = live.poll(now) {
                return (now, action);
            }
            now = now.max(live.next_timeout().expect("alive"));
        }
        panic!("nothing happens");
    }

    #[test]
    fn a_dead_peer_is_detected_within_three_seconds() {
        let start = Instant::now();
        let mut live = Liveness::new(Keepalive::default(), start);
        assert_eq!(live.next_timeout(), Some(start + ms(600)));
        assert_eq!(live.poll(start + ms(599)), None);
        assert_eq!(next_action(&mut live, start), (start + ms(600), LivenessAction::Ping(1)));
        let (when, action) = next_action(&mut live, start + ms(600));
        assert_eq!((when, action), (start + ms(2300), LivenessAction::Dead(ms(2300))));
        assert_eq!((live.next_timeout(), live.poll(start + ms(9000))), (None, None));
    }

    #[test]
    fn three_seconds_suffice_even_if_polls_are_late() {
        let start = Instant::now();
        let mut live = Liveness::new(Keepalive::default(), start);
        let late = ms(200);
        assert_eq!(live.poll(start + ms(600) + late), Some(LivenessAction::Ping(1)));
        let mut dead = None;
        while dead.is_none() {
            let now = live.next_timeout().unwrap() + late;
            dead = live.poll(now);
        }
        let Some(LivenessAction::Dead(silence)) = dead else { panic!("{dead:?}") };
        assert!(silence <= ms(2700), "{silence:?}");
    }

    /// Under load, a turn may be long. The end is then late by that time, and not by the time for a whole answer.
    #[test]
    fn a_short_stall_delays_the_end_by_its_own_length() {
        let start = Instant::now();
        for stall in [210, 370, 600] {
            let mut live = Liveness::new(Keepalive::default(), start);
            assert_eq!(live.poll(start + ms(600)), Some(LivenessAction::Ping(1)));
            let back = start + ms(800 + stall);
            assert_eq!(live.poll(back), Some(LivenessAction::Ping(2)));
            assert_eq!(
                next_action(&mut live, back),
                (start + ms(2300 + stall), LivenessAction::Dead(ms(2300 + stall)))
            );
        }
    }

    #[test]
    fn a_peer_that_answers_is_never_given_up() {
        let mut now = Instant::now();
        let mut live = Liveness::new(Keepalive::default(), now);
        for id in 1..50 {
            let (when, action) = next_action(&mut live, now);
            assert_eq!(action, LivenessAction::Ping(id));
            assert_eq!(when, now + ms(600));
            now = when + ms(1650);
            assert_eq!(live.on_pong(id + 1, now), None, "not our ping");
            assert_eq!(live.on_pong(id, now), Some(ms(1650)));
            assert_eq!(live.on_pong(id, now), None, "twice");
        }
    }

    #[test]
    fn traffic_replaces_pings() {
        let start = Instant::now();
        let mut live = Liveness::new(Keepalive::default(), start);
        for step in 1..100 {
            let now = start + ms(550 * step);
            live.heard(now);
            assert_eq!(live.poll(now + ms(549)), None);
        }
        let now = start + ms(550 * 99);
        assert_eq!(live.poll(now + ms(600)), Some(LivenessAction::Ping(1)));
        live.heard(now + ms(601));
        assert_eq!(live.next_timeout(), Some(now + ms(1201)));
        assert_eq!(live.on_pong(1, now + ms(610)), Some(ms(10)), "a round trip even if other data came first");
    }

    #[test]
    fn a_stop_of_this_side_does_not_end_the_connection() {
        let start = Instant::now();
        // This side stops before the PING.
        let mut live = Liveness::new(Keepalive::default(), start);
        let back = start + ms(10_000);
        assert_eq!(live.poll(back), Some(LivenessAction::Ping(1)));
        assert_eq!(live.on_pong(1, back + ms(1)), Some(ms(1)));
        // This side stops while the PING is in flight.
        let mut live = Liveness::new(Keepalive::default(), start);
        assert_eq!(live.poll(start + ms(600)), Some(LivenessAction::Ping(1)));
        assert_eq!(live.poll(back), Some(LivenessAction::Ping(2)));
        assert_eq!(live.poll(back + ms(200)), None);
        live.heard(back + ms(300));
        assert_eq!(live.next_timeout(), Some(back + ms(900)));
        // This side stops for most of the waiting time, and continues just before it ends.
        let mut live = Liveness::new(Keepalive::default(), start);
        assert_eq!(live.poll(start + ms(600)), Some(LivenessAction::Ping(1)));
        assert_eq!(live.poll(start + ms(2310)), Some(LivenessAction::Ping(2)));
    }

    #[test]
    fn a_dead_peer_is_detected_after_a_stop_of_this_side() {
        let start = Instant::now();
        let mut live = Liveness::new(Keepalive::default(), start);
        assert_eq!(live.poll(start + ms(600)), Some(LivenessAction::Ping(1)));
        let back = start + ms(60_000);
        assert_eq!(live.poll(back), Some(LivenessAction::Ping(2)));
        let (when, action) = next_action(&mut live, back);
        assert_eq!(when, back + ms(1500));
        assert_eq!(action, LivenessAction::Dead(ms(61_500)));
    }

    #[test]
    fn a_dead_peer_is_detected_even_if_this_side_keeps_stalling() {
        let mut now = Instant::now();
        let mut live = Liveness::new(Keepalive::default(), now);
        let mut pings = 0;
        loop {
            now = live.next_timeout().unwrap() + ms(5000);
            match live.poll(now) {
                Some(LivenessAction::Ping(_)) => pings += 1,
                Some(LivenessAction::Dead(_)) => break,
                None => {}
            }
            assert!(pings <= 1 + MAX_GRACES);
        }
    }

    #[test]
    fn disabled_and_extreme_settings_work() {
        let now = Instant::now();
        let mut live = Liveness::new(Keepalive { interval: Duration::ZERO, deadline: Duration::ZERO }, now);
        assert_eq!((live.next_timeout(), live.poll(now + ms(1_000_000))), (None, None));
        let mut live = Liveness::new(Keepalive { interval: ms(100), deadline: ms(1) }, now);
        assert_eq!(live.poll(now + ms(100)), Some(LivenessAction::Ping(1)));
        assert_eq!(next_action(&mut live, now + ms(100)).1, LivenessAction::Dead(ms(200)));
        let mut live = Liveness::new(Keepalive { interval: Duration::MAX, deadline: Duration::MAX }, now);
        assert_eq!(live.poll(now + MAX_KEEPALIVE), Some(LivenessAction::Ping(1)));
    }

    proptest! {
        /// Our own thread needs up to 1600 ms of running time to see the answer to a PING, and stops again and again.
        /// The peer is never declared dead because of that.
        #[test]
        fn stops_of_this_side_never_end_the_connection(
            steps in prop::collection::vec((any::<bool>(), 300u64..9000, 0u64..1600), 1..200),
        ) {
            let mut now = Instant::now();
            let mut live = Liveness::new(Keepalive::default(), now);
            let mut answer_needs: Option<Duration> = None;
            let mut stops = 0;
            for (stop, time, delay) in steps {
                let due = live.next_timeout().unwrap();
                let runs = due - now;
                now = due;
                if let Some(needs) = answer_needs.take() {
                    match needs.checked_sub(runs) {
                        Some(left) => answer_needs = Some(left),
                        None => {
                            live.heard(now);
                            stops = 0;
                            continue;
                        }
                    }
                }
                if stop && stops < MAX_GRACES {
                    stops += u8::from(answer_needs.is_some());
                    now += ms(time);
                }
                match live.poll(now) {
                    Some(LivenessAction::Ping(_)) => answer_needs = answer_needs.or(Some(ms(delay))),
                    Some(LivenessAction::Dead(silence)) => prop_assert!(false, "dead after {silence:?}"),
                    None => {}
                }
            }
        }
    }
}
