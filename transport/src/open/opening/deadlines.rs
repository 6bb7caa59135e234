//! The deadline of an opening. It stretches for a paused peer, and a silent client of a foreign protocol has none.

use std::time::{Duration, Instant};

use super::{Opening, State};
use crate::{
    Error, ErrorKind, Result,
    error::ErrorExt,
    link::{core::ConnCore, io::Io},
    open::{
        negotiation::{Negotiation, Stage},
        opened::Step,
        setup::Role,
    },
    os::TcpInfo,
};

/// A host counts as lost after so many retransmissions in a row, which take Linux at least 3 s.
const RETRANSMISSIONS: u8 = 4;

/// How often to look at the host of a paused peer. The kernel's keepalive notices its loss only while nothing is in flight.
const RECHECK: Duration = Duration::from_secs(1);

impl Opening {
    /// When the opening next needs attention.
    pub(crate) fn next_deadline(&self) -> Instant {
        let own = match &self.state {
            _ if self.may_dial_another() => Some(self.dialler.next_try),
            State::Negotiating(negotiation) => negotiation.next_deadline(),
            _ => None,
        };
        own.into_iter().chain(self.recheck_at).fold(self.setup.deadline, Instant::min)
    }

    /// Handles a deadline that has passed.
    pub(crate) fn on_timeout(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        if self.recheck_at.is_some_and(|at| io.now >= at) {
            self.recheck_at = Some(io.after(RECHECK));
            if self.is_host_lost() {
                self.setup.deadline = io.now;
            }
        }

        if io.now >= self.setup.deadline && self.over_tcp.is_some() {
            return Err(Error::new(ErrorKind::TimedOut, "the server took too long to share memory"));
        }
        if io.now >= self.setup.deadline && !self.waits_for_paused_peer(core, io) {
            let waited = io.now.saturating_duration_since(core.last_frame);
            let limit = core.config.paused_connect_timeout.filter(|limit| waited >= *limit);
            let (limit, step) = (limit.unwrap_or_default().max(core.config.connect_timeout).as_millis(), self.step());
            let text = format!("opening the connection took longer than {limit} ms (`connect_timeout`), while {step}");
            let slowest = self.slow.first().and_then(|slow| slow.address);
            return Err(Error::new(ErrorKind::TimedOut, text).at(slowest));
        }
        if self.may_dial_another() && io.now >= self.dialler.next_try {
            self.keep_slow();
            let connected = self.dialler.try_next(&mut self.setup.with(core, io))?;
            return self.on_dialled(core, io, connected);
        }
        self.negotiate(core, io, Negotiation::on_timeout)
    }

    /// Postpones the deadline if the peer's host takes what is sent, and its process has yet to answer.
    fn waits_for_paused_peer(&mut self, core: &mut ConnCore, io: &Io) -> bool {
        let Some(timeout) = core.config.paused_connect_timeout else { return false };
        let left = timeout.saturating_sub(io.now.saturating_duration_since(core.last_frame));
        let has_begun = match (&self.state, self.stage()) {
            (_, Some(Stage::Greeting)) => self.setup.role == Role::Dial,
            (_, Some(Stage::Invited(_))) => false,
            (state, _) => matches!(state, State::Negotiating(_) | State::Sharing(_)),
        };
        if !has_begun || self.is_host_lost() || left.is_zero() {
            return false;
        }

        self.stream().into_iter().for_each(|stream| core.watch_by_kernel(stream));
        core.is_probed_by_kernel = true;
        self.recheck_at = Some(io.after(RECHECK));
        self.setup.deadline = io.after(left);
        true
    }

    fn is_host_lost(&self) -> bool {
        self.stream().is_some_and(|stream| TcpInfo::of(stream).retransmissions() >= RETRANSMISSIONS)
    }

    /// What is under way, for the text of a timeout.
    pub(crate) fn step(&self) -> &'static str {
        match (&self.state, self.stage()) {
            (State::Dialling, _) => "waiting for the host to take the connection",
            (State::Securing(..), _) => "waiting for the peer in the TLS handshake",
            (State::Sharing(_), _) | (_, Some(Stage::Invited(_) | Stage::Sharing(_))) => "setting up shared memory",
            (State::StartingCm, _) | (_, Some(Stage::Starting(_))) => "starting ucx",
            (_, Some(Stage::Challenged(_) | Stage::Shown(_))) => "waiting for the peer to start ucx",
            (_, Some(Stage::Validating(_) | Stage::FallingBack { .. })) => "testing the path over ucx",
            (_, Some(Stage::Rails(_))) => "looking for an rdma path that works",
            (_, Some(Stage::Demanded(_))) => "waiting for the client to prove the cluster key",
            (_, Some(Stage::Greeting)) if self.setup.role == Role::Accept => "waiting for the client's first message",
            (_, Some(Stage::Greeting) | None) => "waiting for an answer to the hello",
        }
    }

    fn stage(&self) -> Option<&Stage> {
        if let State::Negotiating(negotiation) = &self.state { Some(&negotiation.stage) } else { None }
    }

    /// Whether no server has answered yet, and there is another address.
    fn may_dial_another(&self) -> bool {
        self.is_unanswered() && !self.dialler.more.is_empty()
    }

    /// Returns true for an accepted client that has sent nothing so far, except a TLS handshake.
    pub(crate) fn is_silent(&self) -> bool {
        self.setup.role == Role::Accept
            && matches!(self.stage(), Some(Stage::Greeting))
            && self.state.socket().is_some_and(|socket| socket.inbox.is_empty())
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.setup.is_parked
    }

    /// Parks the client if it has sent nothing so far. Returns whether it did so.
    pub(crate) fn park(&mut self, core: &ConnCore, io: &Io) -> bool {
        if !self.is_silent() || self.is_parked() {
            return false;
        }
        self.setup.is_parked = true;
        self.setup.deadline = io.after(Duration::MAX);
        match self.stream() {
            Some(stream) if core.config.adapts_to_idleness => core.probe_slowly(stream),
            Some(stream) => core.watch_by_kernel(stream),
            None => {}
        }
        true
    }
}
