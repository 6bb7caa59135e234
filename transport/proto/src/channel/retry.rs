//! The one policy that decides when RDMA, or anything else that is faster, is tried again. It does no I/O, and reads no clock.
//!
//! Each handshake ends with a [`Route`], which says what the connection has got, and why not more. A channel shows its routes and its
//! broken connections to a [`Retry`], which answers when to dial again and whether to move. The paths that have failed
//! (`proto/rdma/rails/history.rs`) are avoided by the same schedule.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// What has happened is forgotten after this long.
pub(crate) const FORGOTTEN: Duration = Duration::from_secs(3600);

/// The most processes behind one address whose broken connections are remembered.
const MAX_SERVERS: usize = 16;

/// The longest pause between the handshakes of a channel that requires RDMA. With the 2 s of a proof that has just missed the link's
/// return, and the next handshake, that makes 3 s.
pub const PAUSE_WITHOUT_TCP: Duration = Duration::from_millis(750);

/// Pauses that double.
struct Schedule {
    first: Duration,
    longest: Duration,
    /// The share by which a channel may shorten each, so that the channels of a job do not dial together.
    jitter: f64,
}

const FAULT: Schedule = Schedule { first: Duration::from_secs(30), longest: Duration::from_secs(600), jitter: 0.2 };
const SHORTAGE: Schedule = Schedule { first: Duration::from_secs(1), longest: Duration::from_secs(300), jitter: 0.5 };
/// Such an attempt fails without a wait, so the pause does not grow.
const PORTS_DOWN: Schedule = Schedule { first: Duration::from_secs(20), longest: Duration::from_secs(20), jitter: 0.2 };
const NEXT_PATH: Schedule = Schedule { first: Duration::from_secs(1), longest: Duration::from_secs(1), jitter: 0.5 };

impl Schedule {
    fn pause(&self, earlier_pauses: u32, luck: u32) -> Duration {
        let whole = self.first.saturating_mul(2_u32.saturating_pow(earlier_pauses)).min(self.longest);
        whole.mul_f64(1.0 - self.jitter * f64::from(luck) / f64::from(u32::MAX))
    }
}

/// The faults in a row of something, which is avoided for a growing pause.
#[derive(Debug, Clone, Copy)]
pub struct Strikes {
    pub count: u32,
    pub until: Instant,
}

impl Strikes {
    pub fn none(now: Instant) -> Self {
        Self { count: 0, until: now }
    }

    /// A fault during the pause does not count, because several connections have then met the same one.
    pub fn add(&mut self, now: Instant) {
        if self.pause(now).is_none() {
            self.until = now + FAULT.pause(self.count, 0);
            self.count = self.count.saturating_add(1);
        }
    }

    /// What is left of the pause.
    pub fn pause(self, now: Instant) -> Option<Duration> {
        (now < self.until).then(|| self.until - now)
    }
}

/// Why a later connection may be faster, without a restart of either side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortfall {
    /// A side was too slow for the handshake. That says nothing about the network.
    Busy,
    /// A side has no port that is up.
    PortsDown,
    /// The handshake had no time for a better path that is likely to work.
    PathsLeft,
    /// All that is better has failed or is unlikely to work. Another attempt is useless for this long.
    Lasting(Duration),
}

/// What an RDMA path is worth. More is better, and earlier fields count more: see `proto/rdma/rails.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Grade {
    pub(crate) is_configured: bool,
    /// Of each rail, in Gb/s.
    pub rate: u16,
    /// Grows with the number of ports that both hosts have in the path's network.
    pub(crate) breadth: u16,
    pub(crate) is_direct: bool,
    pub rails: u8,
}

/// A random number that tells a server from its successor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessId(pub u64);

/// The result of a client's handshake.
#[derive(Debug, Clone, Copy, Default)]
pub struct Route {
    /// The connection runs over RDMA.
    pub is_rdma: bool,
    /// Set if ucrpc has chosen its ports.
    pub grade: Option<Grade>,
    /// It runs over TCP because the client has asked for that, or because shared memory lacks a resource.
    pub is_interim: bool,
    pub shortfall: Option<Shortfall>,
    /// On a server: the client requires RDMA, so it closes a connection over TCP at once.
    pub is_rdma_required: bool,
    /// `None` without a handshake.
    pub server: Option<ProcessId>,
}

impl Route {
    /// Returns true if the handshake has not tried for more.
    pub fn has_yet_to_try(self) -> bool {
        self.is_interim && self.shortfall.is_none()
    }
}

/// What a handshake should know if an earlier one of its channel has fallen short.
#[derive(Debug, Clone, Copy)]
pub struct Goal {
    /// The path that the channel has. It looks for a better one.
    pub above: Option<Grade>,
    /// A random number.
    pub(crate) luck: u32,
}

/// The state of the policy for one of a channel's connections, and its successors.
#[derive(Debug, Clone, Default)]
pub struct Retry {
    /// That of the connection which calls use.
    current: Route,
    /// The growing pauses since that has opened.
    pauses: u32,
    pub goal: Option<Goal>,
    /// The best rate so far. A handshake cannot see ports that are down on both sides.
    best_rate: u16,
    /// A path can pass its proof and still break. Each new connection over it would fail further calls.
    breaks: VecDeque<(Option<ProcessId>, Strikes)>,
}

impl Retry {
    /// Calls use a connection with this route from now on. The default route stands for no connection.
    pub fn adopt(&mut self, route: Route) {
        self.current = route;
        self.pauses = 0;
        self.goal = None;
        self.best_rate = self.best_rate.max(route.grade.map_or(0, |grade| grade.rate));
    }

    /// Returns true if calls should move to a new connection. One over TCP replaces another only to tell the application a reason.
    /// `names_other_fault` says that its handshake has found a fault of the network that the current reason does not name.
    pub fn prefers(&self, new: Route, names_other_fault: bool) -> bool {
        if self.current.is_rdma {
            return new.grade > self.current.grade;
        }

        match (self.current.shortfall, new.shortfall) {
            _ if new.is_rdma => true,
            (_, Some(Shortfall::Lasting(_))) if names_other_fault => true,
            (None, _) | (_, None) | (Some(Shortfall::Busy), Some(Shortfall::Lasting(_))) => !new.is_interim,
            (Some(_), Some(_)) => false,
        }
    }

    /// The pause before the next attempt, given the result of the `last` one and a random number. `None` if there is nothing to gain.
    pub fn pause_after(&mut self, last: Route, luck: u32) -> Option<Duration> {
        self.goal = Some(Goal { above: self.current.grade, luck });
        let was_faster = self.current.grade.is_some_and(|grade| grade.rate < self.best_rate);

        let pause = match last.shortfall {
            Some(Shortfall::PathsLeft) => return Some(NEXT_PATH.pause(0, luck)),
            Some(Shortfall::PortsDown) => return Some(PORTS_DOWN.pause(0, luck)),
            Some(Shortfall::Lasting(least)) => FAULT.pause(self.pauses, luck).max(least),
            Some(Shortfall::Busy) => SHORTAGE.pause(self.pauses, luck),
            None if last.is_interim => SHORTAGE.pause(self.pauses, luck),
            None if was_faster => FAULT.pause(self.pauses, luck),
            None => return None,
        };
        self.pauses = self.pauses.saturating_add(1);
        Some(pause)
    }

    /// A connection has ended although neither side wanted that. The first break with each process causes no pause, because the end of
    /// that process looks the same.
    pub fn note_break(&mut self, route: Route, now: Instant) {
        if !route.is_rdma {
            return;
        }

        self.breaks.retain(|(_, strikes)| now < strikes.until + FORGOTTEN);
        match self.breaks.iter_mut().find(|(server, _)| *server == route.server) {
            Some((_, strikes)) => strikes.add(now),
            None => self.breaks.push_front((route.server, Strikes::none(now))),
        }
        self.breaks.truncate(MAX_SERVERS);
    }

    /// Nobody listens at the address. That is the only sign of the end of a server that names no process.
    pub fn note_refusal(&mut self) {
        self.breaks.clear();
    }

    /// For how much longer connections to the server of this route avoid RDMA, because they keep breaking.
    pub fn avoidance(&self, route: Route, now: Instant) -> Option<Duration> {
        let (_, strikes) = self.breaks.iter().find(|(server, _)| *server == route.server)?;
        strikes.pause(now)
    }

    /// Returns true if the next connection must begin over TCP, to learn whether it reaches such a server.
    pub fn may_avoid(&self, now: Instant) -> bool {
        self.breaks.iter().any(|(_, strikes)| strikes.pause(now).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rdma(server: Option<u64>, rate: u16) -> Route {
        let grade = Grade { is_configured: true, rate, breadth: 1, is_direct: true, rails: 1 };
        Route { is_rdma: true, grade: Some(grade), server: server.map(ProcessId), ..Route::default() }
    }

    #[test]
    fn the_pause_begins_with_the_second_break_and_doubles_until_the_path_has_been_sound() {
        let route = rdma(Some(1), 200);
        let mut retry = Retry::default();
        let mut now = Instant::now();

        for (life, pause) in [(0, 0), (1, 30), (3599, 60), (1, 120), (1, 240), (1, 480), (1, 600), (3600, 0), (1, 30)] {
            now += Duration::from_secs(life);
            retry.note_break(Route { is_rdma: false, ..route }, now);
            assert!(!retry.may_avoid(now));

            retry.note_break(route, now);
            assert_eq!(retry.avoidance(route, now).unwrap_or_default().as_secs(), pause);
            assert_eq!(retry.avoidance(rdma(Some(2), 200), now), None);
            now += Duration::from_secs(pause);
        }
    }

    #[test]
    fn restarts_cause_no_pause() {
        let mut retry = Retry::default();
        let now = Instant::now();
        (0..100).for_each(|server| retry.note_break(rdma(Some(server), 200), now));
        assert!(!retry.may_avoid(now) && retry.breaks.len() == MAX_SERVERS);

        retry.note_break(rdma(None, 200), now);
        retry.note_refusal();
        retry.note_break(rdma(None, 200), now);
        assert!(!retry.may_avoid(now));

        retry.note_break(rdma(None, 200), now);
        assert!(retry.may_avoid(now));
    }

    #[test]
    fn each_shortfall_has_its_pauses() {
        for (shortfall, expected) in [
            (Shortfall::Busy, [1, 2, 4]),
            (Shortfall::PortsDown, [20, 20, 20]),
            (Shortfall::PathsLeft, [1, 1, 1]),
            (Shortfall::Lasting(Duration::from_secs(45)), [45, 60, 120]),
        ] {
            let route = Route { shortfall: Some(shortfall), ..Route::default() };
            let mut retry = Retry::default();
            retry.adopt(route);
            assert!(!retry.prefers(route, false) && retry.prefers(rdma(None, 25), false));
            assert_eq!(expected.map(|_| retry.pause_after(route, 0).expect("a pause").as_secs()), expected);
        }
    }

    #[test]
    fn a_channel_looks_for_the_rate_that_it_has_had() {
        let mut retry = Retry::default();
        for (rate, looks) in [(25, false), (200, false), (25, true), (200, false)] {
            retry.adopt(rdma(None, rate));
            assert_eq!(retry.pause_after(rdma(None, rate), 0).is_some(), looks);
            assert_eq!(retry.prefers(rdma(None, 200), false), rate < 200);
            assert!(!retry.prefers(Route::default(), true));
        }
    }
}
