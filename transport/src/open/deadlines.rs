//! The deadlines of an opening.

use std::time::Instant;

use crate::{
    Error, ErrorKind, FallbackReason, Result,
    link::{core::ConnCore, io::Io},
    open::{Opening, Role, Stage, Step},
    proto::negotiate::Policy,
};

/// With a slow server, the proof may take so many times as long as the handshake before it. UCX needs several round trips
/// to connect its endpoints, and each waits for a turn of the server.
const SLOW_PROOF: u32 = 4;

impl Opening {
    /// When the opening next needs attention.
    pub(crate) fn next_deadline(&self) -> Instant {
        match &self.stage {
            Stage::Proving { deadline, .. } if self.role == Role::Dial => self.deadline.min(*deadline),
            Stage::Starting(starting) => starting.until.map_or(self.deadline, |at| self.deadline.min(at)),
            _ if self.may_dial_another() => self.deadline.min(self.next_try),
            Stage::Greeting => self.plain_at.map_or(self.deadline, |at| self.deadline.min(at)),
            _ => self.deadline,
        }
    }

    /// Handles a deadline that has passed.
    pub(crate) fn on_timeout(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        if io.now >= self.deadline && self.tcp_socket.is_some() {
            return Err(Error::new(ErrorKind::TimedOut, "the server took too long to share memory"));
        }
        if io.now >= self.deadline && !self.waits_for_paused_peer(core, io) {
            let waited = io.now.saturating_duration_since(core.last_frame);
            let limit = core.config.paused_connect_timeout.filter(|limit| waited >= *limit);
            let (limit, step) = (limit.unwrap_or_default().max(core.config.connect_timeout).as_millis(), self.step());
            let text = format!("opening the connection took longer than {limit} ms (`connect_timeout`), while {step}");
            return Err(Error::new(ErrorKind::TimedOut, text).at(self.slowest()));
        }
        if matches!(self.stage, Stage::Starting(_)) {
            return self.ask_for_worker(core, io);
        }
        if self.may_dial_another() && io.now >= self.next_try {
            self.keep_slow();
            return self.try_next(core, io);
        }
        if self.plain_at.take_if(|at| io.now >= *at).is_some() {
            return self.on_silence(core, io);
        }
        if let Stage::Proving { terms, deadline, started, .. } = self.stage {
            if io.now >= deadline && self.role == Role::Dial && !self.waits_for_slow_proof(core, io) {
                let waited = io.now.saturating_duration_since(started).as_millis() as u64;
                return self.give_up_ucx(io, terms, FallbackReason::ProofTimedOut(waited));
            }
        }
        Ok(Step::Wait)
    }

    /// Postpones the deadline if the peer's host has taken all that was sent, and its process has yet to answer.
    fn waits_for_paused_peer(&mut self, core: &ConnCore, io: &Io) -> bool {
        let Some(timeout) = core.config.paused_connect_timeout else { return false };
        let left = timeout.saturating_sub(io.now.saturating_duration_since(core.last_frame));
        let has_begun = match self.stage {
            Stage::Greeting => self.role == Role::Dial,
            Stage::Challenged(_) | Stage::Shown(_) | Stage::Proving { .. } | Stage::FallingBack { .. } => true,
            Stage::Sharing(_) | Stage::Starting(_) => true,
            _ => false,
        };
        let is_lost = self.stream.as_ref().is_some_and(|stream| crate::ucx::unanswered(&**stream).is_some());
        if !has_begun || is_lost || left.is_zero() {
            return false;
        }
        // The kernel ends the connection if the host is lost from now on.
        self.stream.iter().for_each(|stream| core.watch_by_kernel(stream));
        self.deadline = io.after(left);
        true
    }

    /// Postpones the end of the proof if the server was slow before it, and there is no TCP to fall back to. The handshake has no
    /// message that would tell a busy server from a path that does not work.
    fn waits_for_slow_proof(&mut self, core: &ConnCore, io: &Io) -> bool {
        let Stage::Proving { deadline, started, .. } = &mut self.stage else { return false };
        let before = started.saturating_duration_since(core.last_frame);
        let is_slow = core.config.paused_connect_timeout.is_some() && before >= core.config.prove_timeout;
        if is_slow && self.policy == Policy::UcxRequired {
            *deadline = *started + before * SLOW_PROOF;
        }
        io.now < *deadline
    }

    /// What is under way, for the text of a timeout.
    pub(crate) fn step(&self) -> &'static str {
        match self.stage {
            Stage::Connecting => "waiting for the host to take the connection",
            Stage::Securing(_) | Stage::Refusing => "waiting for the peer in the TLS handshake",
            Stage::Greeting if self.role == Role::Accept => "waiting for the client's first message",
            Stage::Greeting | Stage::Cm { .. } | Stage::Done => "waiting for an answer to the hello",
            Stage::Invited(_) | Stage::Sharing(_) => "setting up shared memory",
            Stage::Starting(_) | Stage::StartingCm => "starting ucx",
            Stage::Challenged(_) | Stage::Shown(_) => "waiting for the peer to start ucx",
            Stage::Proving { .. } | Stage::FallingBack { .. } => "testing the path over ucx",
        }
    }

    /// Whether no server has answered yet, and there is another address.
    fn may_dial_another(&self) -> bool {
        self.is_unanswered() && !self.more.is_empty()
    }
}
