//! Tests the path that UCX has chosen with a short message in each direction, and falls back to TCP if that fails.

use std::time::Instant;

use super::{Negotiation, Next, Stage, Validating};
use crate::{
    Error, ErrorKind, FallbackReason, Result,
    link::{io::Io, ucx},
    open::{
        endpoint::{close_endpoint, last_call, unusable},
        rails::Event,
        setup::{Cx, Role},
        socket::PING,
        terms::Terms,
    },
    proto::{
        header::{FrameHeader, Kind, MAX_HEADER},
        hello::{Fallback, Message, Ready},
        negotiate::{self, Policy},
        validation_timeout::{Silence, Verdict},
    },
    retry::Shortfall,
    ucx::EndpointId,
};

impl Validating {
    /// `is_ready_due` says that data has overtaken the client's READY.
    pub(super) fn open(self, is_ready_due: bool) -> Next {
        Next::Ucx { ep: self.ep, terms: self.terms, is_ready_due }
    }

    fn send(self, io: &mut Io, kind: Kind) -> Result<()> {
        let header = FrameHeader::new(kind, self.terms.key.index, self.terms.key.generation, 0);
        let mut bytes = [0; MAX_HEADER];
        let len = header.encode(&mut bytes);
        let Some(worker) = io.worker_of(self.ep) else { return Err(ucx::workers::gone()) };
        worker.prove(self.ep, &bytes[..len])
    }
}

impl Negotiation {
    /// Begins the dialling side's test of the path.
    pub(super) fn prove(&mut self, cx: &mut Cx<'_>, ep: EndpointId, terms: Terms) -> Result<Next> {
        let config = &cx.core.config;
        let silence = Some(Silence::new(config.handshake_timeouts(), Instant::now()));
        let until = last_call(cx).map(|at| at.max(cx.io.after(config.prove_timeout)));
        self.send_proof(cx, Validating { ep, terms, started: cx.io.now, silence, until, has_prove: false }, Kind::Prove)
    }

    fn send_proof(&mut self, cx: &mut Cx<'_>, validating: Validating, kind: Kind) -> Result<Next> {
        self.stage = Stage::Validating(validating);
        validating.send(cx.io, kind).map_or_else(|error| self.on_ucx_failed(cx, &error), |()| Ok(Next::Wait))
    }

    /// Handles a message that arrived over UCX.
    pub(crate) fn on_proof(&mut self, cx: &mut Cx<'_>, kind: Kind) -> Result<Next> {
        let Stage::Validating(validating) = self.stage else { return self.on_rails(cx, Event::Frame) };
        match (cx.setup.role, kind) {
            (Role::Accept, Kind::Prove) => {
                self.send_proof(cx, Validating { has_prove: true, ..validating }, Kind::Proved)
            }
            (Role::Dial, Kind::Proved) => self.socket.say(&Message::Ready(Ready)).map(|()| validating.open(false)),
            (Role::Accept, kind) if kind != Kind::Proved => Ok(validating.open(true)),
            (_, kind) => Err(Error::new(ErrorKind::Protocol, format!("unexpected {kind:?} message in the handshake"))),
        }
    }

    /// Gives UCX up if the server runs and its PROVED does not come, or if the opening cannot wait any longer.
    pub(super) fn judge_silence(&mut self, cx: &mut Cx<'_>, mut validating: Validating) -> Result<Next> {
        let Some(silence) = &mut validating.silence else { return Ok(Next::Wait) };
        let verdict = silence.poll(cx.io.now);
        let is_evidence = silence.is_evidence();
        self.stage = Stage::Validating(validating);

        let has_time = validating.until.is_none_or(|until| cx.io.now < until);
        match verdict {
            Verdict::Wait if has_time => return Ok(Next::Wait),
            Verdict::Ask if has_time => return self.socket.say(&PING).map(|()| Next::Wait),
            _ if is_evidence => {}
            _ => cx.setup.route.shortfall = Some(Shortfall::Busy),
        }

        let waited = cx.io.now.saturating_duration_since(validating.started).as_millis() as u64;
        self.give_up_ucx(cx, validating.terms, FallbackReason::ProofTimedOut(waited))
    }

    /// The UCX worker that the peer knows was retired. Over shared memory, nothing may arrive there any more.
    pub(crate) fn on_retired(&mut self, cx: &mut Cx<'_>) -> Result<Next> {
        match (cx.setup.role, &self.stage) {
            (Role::Dial, Stage::Shown(_) | Stage::Validating(_)) => {
                cx.setup.engine = None;
                // The next worker counts its endpoints separately.
                cx.setup.least_endpoint = None;
                Ok(Next::DialAgain)
            }
            (Role::Accept, &Stage::Validating(validating)) if cx.io.may_be_over_memory(validating.ep) => {
                let text = "the ucx worker was replaced meanwhile: connect again";
                self.give_up_ucx(cx, validating.terms, FallbackReason::Failed(text.into()))
            }
            _ => Ok(Next::Wait),
        }
    }

    /// Handles a broken endpoint, or a PROVE or PROVED that can't be sent.
    pub(crate) fn on_ucx_failed(&mut self, cx: &mut Cx<'_>, error: &Error) -> Result<Next> {
        let Stage::Validating(validating) = self.stage else { return self.on_rails(cx, Event::EndpointFailed(error)) };
        self.give_up_ucx(cx, validating.terms, unusable(error))
    }

    /// The peer has given UCX up during the proof.
    pub(super) fn on_fallback(&mut self, cx: &mut Cx<'_>, terms: Terms, fallback: &Fallback) -> Result<Next> {
        let reason = negotiate::from_wire(fallback.code, &fallback.text);
        self.give_up_ucx(cx, terms, reason.clone())?;
        Ok(Next::native(terms, Some(reason)))
    }

    /// Gives UCX up and tells the peer, which will do the same. Fails if the address demands UCX.
    pub(super) fn give_up_ucx(&mut self, cx: &mut Cx<'_>, terms: Terms, reason: FallbackReason) -> Result<Next> {
        self.endpoint().into_iter().for_each(|ep| close_endpoint(cx.io, ep));
        cx.setup.engine = None;
        if cx.setup.policy == Policy::UcxRequired {
            return Err(negotiate::no_ucx(&reason));
        }
        self.say_fallback(&reason)?;
        self.stage = Stage::FallingBack { terms, reason };
        Ok(Next::Wait)
    }

    pub(super) fn say_fallback(&mut self, reason: &FallbackReason) -> Result<()> {
        let (code, text) = negotiate::to_wire(reason);
        self.socket.say(&Message::Fallback(Fallback { code, text }))
    }
}
