//! The state of a connection's peer: whether it answers, is paused or busy, or is cut off.
//!
//! After an unanswered PING, the driver looks at the peer's sockets at short intervals, and reports a [`Sign`]:
//!
//! | the peer's kernel | its process, on the control socket of UCX | at the keepalive's deadline |
//! |---|---|---|
//! | is silent | | cut off: the host is lost |
//! | answers | answers | cut off: the path of the data is broken |
//! | answers | is silent, or there is no such socket | paused or busy |
//!
//! One answer on the control socket does not prove a broken path, because the peer may stop right after it. So only the time between answers
//! counts, and the peer must keep answering until the deadline is used up. [`outage`] decides how long a peer may stay cut off.

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use crate::{
    Error, ErrorKind, Keepalive,
    channel::outage::{self, Cause},
    connection::liveness::{Liveness, LivenessAction},
};

/// At most this much of the time between two checks of a peer that is cut off counts against it.
const CUT_OFF_CAP: Duration = Duration::from_secs(2);

/// What a look at a silent peer has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sign {
    /// Its host does not answer, or there is no way to ask.
    Unreachable,
    /// Its process runs, so it would answer the PING if the path worked.
    Runs,
    /// Only its kernel answers, or its RDMA card has acknowledged the PING.
    Paused,
}

/// What the driver must do.
#[derive(Debug)]
pub enum PeerAction {
    /// Send a PING with this id.
    Ping(u64),
    /// Look at the peer, and call [`PeerWatch::on_sign`]. A kernel that has acknowledged something within this time answers.
    Look(Duration),
    /// End the connection.
    GiveUp(Error),
}

/// How long this side has waited, without the time in which its own thread did not run.
#[derive(Debug, Clone, Copy)]
struct Wait {
    updated: Instant,
    total: Duration,
}

impl Wait {
    /// Adds the time since the last update, and returns it. Beyond `cap`, this thread was not running, and knows nothing about the peer.
    fn advance(&mut self, now: Instant, cap: Duration) -> Duration {
        let time = now.saturating_duration_since(self.updated).min(cap);
        *self = Self { updated: now, total: self.total.saturating_add(time) };
        time
    }
}

/// The sum of the signs since the PING.
#[derive(Debug, Clone, Copy)]
struct Signs {
    wait: Wait,
    /// For how much of that wait the peer's process has run.
    ran: Duration,
    /// For how long in a row its host has been silent.
    unreachable: Duration,
    /// For how long in a row it has held our memory.
    holding: Duration,
}

impl Signs {
    fn new(now: Instant) -> Self {
        let [total, ran, unreachable, holding] = [Duration::ZERO; 4];
        Self { wait: Wait { updated: now, total }, ran, unreachable, holding }
    }
}

/// A peer whose host or path is silent beyond the keepalive's deadline.
#[derive(Debug)]
pub struct CutOff {
    pub cause: Cause,
    /// What the connection ends with, whenever that happens.
    pub error: Error,
    /// When the deadline passed.
    pub since: Instant,
    /// It includes the deadline.
    wait: Wait,
    /// The looks go on, because the host may return while its process is paused.
    signs: Signs,
}

/// Any message from a peer with a heartbeat leads back to `Heard`.
#[derive(Debug)]
enum PeerState {
    Heard,
    /// A PING is unanswered, and the keepalive's deadline has not passed.
    Asked(Signs),
    /// The deadline has passed, but the signs do not show a lost host or a broken path.
    Paused(Signs),
    CutOff(Box<CutOff>),
}

/// How a silent peer is judged, if a paused one may stay.
#[derive(Debug, Clone, Copy)]
struct Looks {
    /// The time between two looks.
    step: Duration,
    /// How long a peer that is not paused has to answer the PING.
    grace: Duration,
    pause_timeout: Duration,
}

impl Looks {
    fn next(self, signs: &Signs) -> Instant {
        let left = self.grace.saturating_sub(signs.ran + signs.unreachable);
        signs.wait.updated + if left.is_zero() { self.step } else { left.clamp(self.step / 4, self.step) }
    }
}

/// Watches the peer of one connection.
#[derive(Debug)]
pub struct PeerWatch {
    state: PeerState,
    /// `None` without a heartbeat. The driver then learns of a silent host from [`Answers`](crate::channel::outage::Answers).
    liveness: Option<Liveness>,
    pause_timeout: Option<Duration>,
    /// The keepalive's deadline.
    deadline: Duration,
    /// A [`PROBE`](crate::connection::PROBE) has not been answered.
    is_probing: bool,
}

impl PeerWatch {
    pub(crate) fn new(keepalive: Option<Keepalive>, pause_timeout: Option<Duration>, now: Instant) -> Self {
        Self {
            state: PeerState::Heard,
            liveness: keepalive.map(|keepalive| Liveness::new(keepalive, now)),
            pause_timeout,
            deadline: keepalive.map_or(Duration::ZERO, |keepalive| keepalive.deadline),
            is_probing: false,
        }
    }

    /// The handshake has shown that the peer's protocol has no PINGs.
    pub(crate) fn stop_heartbeat(&mut self) {
        self.liveness = None;
    }

    /// Something of the peer has arrived.
    #[inline]
    pub(crate) fn on_heard(&mut self, now: Instant) {
        let Some(liveness) = &mut self.liveness else { return };
        let was_asking = liveness.is_asking();
        liveness.heard(now);
        if was_asking {
            self.end_silence();
        }
    }

    #[cold]
    fn end_silence(&mut self) {
        self.state = PeerState::Heard;
    }

    /// Returns the round-trip time if this PONG answers the last PING.
    pub(crate) fn on_pong(&mut self, id: u64, now: Instant) -> Option<Duration> {
        self.on_heard(now);
        self.liveness.as_mut()?.on_pong(id, now)
    }

    /// Returns true if the last [`PROBE`](crate::connection::PROBE) was answered. The caller then sends the next one.
    pub fn begin_probe(&mut self) -> bool {
        !std::mem::replace(&mut self.is_probing, true)
    }

    pub(crate) fn on_probe_answered(&mut self) {
        self.is_probing = false;
    }

    /// Returns the next thing to do. Call it again after a look, but read the input after a PING, whose answer may be overdue at once.
    /// The peer may stay cut off until it has been silent for `patience`.
    pub fn on_time(&mut self, patience: Duration, now: Instant) -> Option<PeerAction> {
        if let Some((looks, signs)) = self.looks().zip(self.signs()) {
            if now >= looks.next(signs) {
                return Some(PeerAction::Look(looks.step));
            }
        } else if let Some(id) = self.poll_liveness(now) {
            return Some(PeerAction::Ping(id));
        }

        let PeerState::CutOff(cut_off) = &mut self.state else { return None };
        cut_off.wait.advance(now, CUT_OFF_CAP);
        (cut_off.wait.total >= patience).then(|| PeerAction::GiveUp(cut_off.error.clone()))
    }

    /// Returns the id of a PING to send. If a paused peer may not stay, this also judges the answer.
    fn poll_liveness(&mut self, now: Instant) -> Option<u64> {
        let liveness = self.liveness.as_mut().filter(|_| !matches!(self.state, PeerState::CutOff(_)))?;
        match liveness.poll(now)? {
            LivenessAction::Ping(id) => {
                self.state = PeerState::Asked(Signs::new(now));
                Some(id)
            }
            LivenessAction::Dead(silence) => {
                liveness.keep_asking(now);
                let silence = silence.as_millis();
                let text = format!("no sign of life from the peer for {silence} ms, the deadline of `keepalive`");
                self.on_cut_off(Cause::Unknown, Error::new(ErrorKind::TimedOut, text), now);
                None
            }
        }
    }

    /// Takes the result of a [look](PeerAction::Look). `holds_memory` says whether frames wait in our memory for the peer.
    ///
    /// # Errors
    /// The peer has paused for too long.
    pub fn on_sign(&mut self, sign: Sign, holds_memory: bool, now: Instant) -> Result<(), Error> {
        let Some((looks, &(mut signs))) = self.looks().zip(self.signs()) else { return Ok(()) };
        let time = signs.wait.advance(now, 2 * looks.step);
        let in_a_row = |so_far: Duration, goes_on: bool| if goes_on { so_far + time } else { Duration::ZERO };
        signs.ran += if sign == Sign::Runs { time } else { Duration::ZERO };
        signs.unreachable = in_a_row(signs.unreachable, sign == Sign::Unreachable);
        signs.holding = in_a_row(signs.holding, holds_memory);

        let is_overdue = signs.wait.total >= looks.grace;
        match &mut self.state {
            PeerState::CutOff(cut_off) => cut_off.signs = signs,
            state => *state = if is_overdue { PeerState::Paused(signs) } else { PeerState::Asked(signs) },
        }

        let is_used_up = signs.ran + signs.unreachable >= looks.grace;
        match sign {
            Sign::Unreachable if is_used_up => {
                self.on_cut_off(Cause::Host, self.error("its host does not answer", now), now)
            }
            Sign::Runs if is_used_up => {
                self.on_cut_off(Cause::Path, self.error("its process runs, but nothing arrives over ucx", now), now);
            }
            _ if is_overdue && signs.holding >= looks.pause_timeout => {
                let why = "it is paused or busy, and has not taken its frames within `ConnectionConfig::pause_timeout`";
                return Err(self.error(why, now));
            }
            Sign::Paused => self.on_host_back(),
            Sign::Unreachable | Sign::Runs => {}
        }
        Ok(())
    }

    fn error(&self, why: &str, now: Instant) -> Error {
        let silence = now.saturating_duration_since(self.last_heard().unwrap_or(now)).as_millis();
        Error::new(ErrorKind::TimedOut, format!("no sign of life from the peer for {silence} ms: {why}"))
    }

    /// The keepalive's deadline has passed, and the peer's host or path is silent.
    pub fn on_cut_off(&mut self, cause: Cause, error: Error, now: Instant) {
        let signs = match &mut self.state {
            PeerState::CutOff(cut_off) => return (cut_off.cause, cut_off.error) = (cause, error),
            // With a heartbeat, only an unanswered PING counts.
            PeerState::Heard if self.liveness.is_some() => return,
            PeerState::Heard => Signs::new(now),
            PeerState::Asked(signs) | PeerState::Paused(signs) => *signs,
        };
        let wait = Wait { updated: now, total: self.deadline };
        self.state = PeerState::CutOff(Box::new(CutOff { cause, error, since: now, wait, signs }));
    }

    /// The peer's kernel has answered since it was cut off.
    pub fn on_host_back(&mut self) {
        if let Some(cut_off) = self.cut_off().filter(|cut_off| cut_off.cause == Cause::Host) {
            self.state = if self.has_heartbeat() { PeerState::Paused(cut_off.signs) } else { PeerState::Heard };
        }
    }

    /// When to call [`Self::on_time`].
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        match (&self.state, self.looks()) {
            (PeerState::CutOff(cut_off), _) => Some(cut_off.wait.updated + outage::STEP),
            (PeerState::Asked(signs) | PeerState::Paused(signs), Some(looks)) => Some(looks.next(signs)),
            _ => self.liveness.as_ref()?.next_timeout(),
        }
    }

    fn looks(&self) -> Option<Looks> {
        let (pause_timeout, (step, grace)) = (self.pause_timeout?, self.liveness.as_ref()?.step_and_grace());
        Some(Looks { step: step.max(Duration::from_millis(1)), grace, pause_timeout })
    }

    fn signs(&self) -> Option<&Signs> {
        match &self.state {
            PeerState::Heard => None,
            PeerState::Asked(signs) | PeerState::Paused(signs) => Some(signs),
            PeerState::CutOff(cut_off) => Some(&cut_off.signs),
        }
    }

    pub fn has_heartbeat(&self) -> bool {
        self.liveness.is_some()
    }

    /// When the peer has last sent anything. `None` without a heartbeat.
    pub fn last_heard(&self) -> Option<Instant> {
        self.liveness.as_ref().map(Liveness::last_heard)
    }

    /// Returns true if a PING was sent, and nothing has arrived since.
    pub fn is_asking(&self) -> bool {
        self.has_heartbeat() && !matches!(self.state, PeerState::Heard)
    }

    /// Returns true if a PING is unanswered, and it is not known yet whether the peer is lost or paused.
    pub fn awaits_pong(&self) -> bool {
        match &self.state {
            PeerState::Asked(_) => true,
            PeerState::Paused(signs) => !signs.unreachable.is_zero(),
            PeerState::Heard | PeerState::CutOff(_) => false,
        }
    }

    /// Returns true if the peer is silent beyond the keepalive's deadline, and may stay. That includes one that is cut off.
    pub fn is_paused(&self) -> bool {
        matches!(self.state, PeerState::Paused(_) | PeerState::CutOff(_))
    }

    #[inline]
    pub fn cut_off(&self) -> Option<&CutOff> {
        if let PeerState::CutOff(cut_off) = &self.state { Some(cut_off) } else { None }
    }
}
