//! Negotiates UCX: both sides prove that they have the cluster key before either shows its worker address.
//!
//! ```text
//! client                                              server
//!   ClientHello(offer) ─────────────────────────────▶  starts nothing
//!   checks the MAC  ◀─────────────────── Challenge ──
//!   starts UCX, Response(worker address) ───────────▶  checks the MAC, versions and settings; starts UCX, makes its endpoint
//!   checks the MAC  ◀──────── Accept(worker address) ──
//! ```
//!
//! If either side can't continue, it says why, and the connection opens over TCP. That includes a side whose UCX takes too long
//! to start. The start goes on, and serves later connections.

use std::{
    task::Poll,
    time::{Duration, Instant},
};

use crate::{
    Error, ErrorKind, FallbackReason, Result,
    config::Lanes,
    link::{core::ConnCore, io::Io},
    open::{
        Opening, Stage, Step,
        prove::connect_back,
        terms::{Terms, ucx_info},
    },
    proto::{
        auth::{self, Transcript, Trust},
        hello::{Accept, Challenge, ClientHello, Fallback, Message, Response, Transport, UcxInfo, Want},
        negotiate::{self, Answer, Policy, Verdict},
    },
    ucx::WorkerId,
};

/// The longest wait for a worker on a connection whose deadline stretches for a paused peer. Streams wait for that connection.
const PATIENCE: Duration = Duration::from_secs(15);

const STILL_STARTING: &str = "ucx is still starting: later connections will use it";

/// The state after sending a Challenge.
pub(crate) struct Challenged {
    transcript: Transcript,
    lanes: Lanes,
    want: Want,
    terms: Terms,
}

/// The state while this side's worker is being started.
pub(crate) struct Starting {
    lanes: Lanes,
    /// When to go on over TCP, if both sides allow that.
    pub(crate) until: Option<Instant>,
    owed: Owed,
}

/// The message that needs the worker's address.
enum Owed {
    Response(Transcript),
    Accept(Challenged, Response),
}

/// A worker with its description, or why there is none.
type Ours = Result<(WorkerId, UcxInfo), FallbackReason>;

/// The state after sending our worker address to the server.
pub(crate) struct Shown {
    transcript: Transcript,
    ours: UcxInfo,
}

/// Random bytes for one handshake.
pub(crate) fn nonce() -> Result<[u8; auth::LEN]> {
    let mut bytes = [0; auth::LEN];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::new(ErrorKind::System, format!("the system provides no random numbers: {error}")))?;
    Ok(bytes)
}

impl Opening {
    /// Answers a client that offers UCX. Proves that this side has the key, and asks the client for the same proof.
    pub(crate) fn challenge(&mut self, hello: (&ClientHello, &[u8]), lanes: Lanes, trust: &Trust) -> Result<Step> {
        let (hello, bytes) = hello;
        let mut transcript = self.transcript(trust, bytes);
        let challenge = Challenge { nonce: nonce()?, lanes, open: *trust == Trust::Open };
        self.say_bytes(&transcript.seal(&Message::Challenge(challenge)))?;
        let challenged = Challenged { transcript, lanes, want: hello.want, terms: Terms::from(hello) };
        self.stage = Stage::Challenged(Box::new(challenged));
        Ok(Step::Wait)
    }

    /// Sends our worker address to a server that has proved that it has the key.
    pub(crate) fn on_challenge(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        challenge: &Challenge,
        bytes: &[u8],
    ) -> Result<Step> {
        let trust = negotiate::accept_challenge(&self.local(core, io), challenge)?;
        let mut transcript = self.transcript(&trust, &self.hello);
        if !transcript.verify(bytes) {
            return self.send_response(transcript, Err(self.wrong_mac()));
        }
        self.need_worker(core, io, challenge.lanes, Owed::Response(transcript))
    }

    /// Sends what is `owed` as soon as there is a worker. This side waits for half of the time that the opening has left, which
    /// leaves time for the other side's start and for the proof.
    fn need_worker(&mut self, core: &mut ConnCore, io: &mut Io, lanes: Lanes, owed: Owed) -> Result<Step> {
        let peer_insists = matches!(&owed, Owed::Accept(challenged, _) if challenged.want == Want::Ucx);
        let wait = match core.config.paused_connect_timeout {
            Some(limit) => PATIENCE.min(limit.max(core.config.connect_timeout) / 2),
            None => self.deadline.saturating_duration_since(io.now) / 2,
        };
        let until = (self.policy != Policy::UcxRequired && !peer_insists).then(|| io.after(wait));
        (self.stage, self.plain_at) = (Stage::Starting(Box::new(Starting { lanes, until, owed })), None);
        self.ask_for_worker(core, io)
    }

    /// Goes on if the worker has started, has failed, or has taken too long.
    pub(crate) fn ask_for_worker(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        let Stage::Starting(starting) = &self.stage else { return Ok(Step::Wait) };
        let is_late = starting.until.is_some_and(|until| io.now >= until);
        let ours = match io.worker_for_new(starting.lanes) {
            Poll::Ready(worker) => worker.and_then(|worker| match &worker.context().hazard {
                Some(hazard) if starting.until.is_some() => Err(hazard.clone()),
                _ => Ok((worker.id(), ucx_info(worker)?)),
            }),
            Poll::Pending if is_late => Err(FallbackReason::Failed(STILL_STARTING.into())),
            Poll::Pending => return Ok(Step::Wait),
        };
        let Stage::Starting(starting) = std::mem::replace(&mut self.stage, Stage::Done) else { return Ok(Step::Wait) };
        match starting.owed {
            Owed::Response(transcript) => self.send_response(transcript, ours),
            Owed::Accept(challenged, response) => self.send_accept(core, io, challenged, &response, ours),
        }
    }

    fn send_response(&mut self, mut transcript: Transcript, ours: Ours) -> Result<Step> {
        self.stage = Stage::Greeting;
        match ours {
            Ok((worker, ours)) => {
                self.engine = Some(worker);
                let response = Response { ucx: ours.clone(), least_endpoint: self.least_endpoint };
                self.say_bytes(&transcript.seal(&Message::Response(response)))?;
                self.stage = Stage::Shown(Box::new(Shown { transcript, ours }));
            }
            Err(reason) if self.policy == Policy::UcxRequired => return Err(negotiate::no_ucx(&reason)),
            Err(reason) => {
                // The server will answer with an Accept over TCP.
                let (code, text) = negotiate::to_wire(&reason);
                self.say(&Message::Fallback(Fallback { code, text }))?;
            }
        }
        Ok(Step::Wait)
    }

    /// Checks the client's answer to the Challenge: its worker address and, if required, its proof of the key.
    pub(crate) fn on_response(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        response: Response,
        bytes: &[u8],
    ) -> Result<Step> {
        let Stage::Challenged(mut challenged) = std::mem::replace(&mut self.stage, Stage::Done) else {
            return Ok(Step::Wait);
        };
        if !challenged.transcript.verify(bytes) {
            return self.without_ucx(core, io, challenged.want, challenged.terms, self.wrong_mac());
        }
        self.need_worker(core, io, challenged.lanes, Owed::Accept(*challenged, response))
    }

    fn send_accept(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        challenged: Challenged,
        response: &Response,
        ours: Ours,
    ) -> Result<Step> {
        let Challenged { mut transcript, want, terms, .. } = challenged;
        let matched = ours.and_then(|(worker, ours)| {
            negotiate::compatible(&ours, &response.ucx)?;
            let (ep, number) = connect_back(core, io, worker, response)?;
            Ok((ours, ep, number))
        });
        match matched {
            Ok((ours, ep, number)) => {
                self.engine = Some(ep.worker());
                let local = self.local(core, io);
                let accept = local.accept_ucx(ours, number, core.key.index, core.key.generation);
                self.say_bytes(&transcript.seal(&Message::Accept(accept)))?;
                self.stage = Stage::Proving { ep, terms, deadline: self.deadline, started: io.now, proved: false };
                Ok(Step::Wait)
            }
            Err(reason) => self.without_ucx(core, io, want, terms, reason),
        }
    }

    /// Handles a client that found after the Challenge that it can't use UCX.
    pub(crate) fn on_declined(&mut self, core: &mut ConnCore, io: &mut Io, fallback: &Fallback) -> Result<Step> {
        let Stage::Challenged(challenged) = std::mem::replace(&mut self.stage, Stage::Done) else {
            return Ok(Step::Wait);
        };
        let reason = negotiate::from_wire(fallback.code, &fallback.text);
        self.without_ucx(core, io, challenged.want, challenged.terms, reason)
    }

    fn without_ucx(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        want: Want,
        terms: Terms,
        reason: FallbackReason,
    ) -> Result<Step> {
        let local = self.local(core, io);
        match negotiate::without_ucx(&local, want, reason) {
            Answer::Reject { code, text } => self.reject(code, text),
            Answer::AcceptTcp(reason) => self.accept_tcp(core, io, &local, terms, reason),
            Answer::Challenge(..) => Err(Error::new(ErrorKind::Protocol, "a second challenge")),
        }
    }

    /// Decides how to continue after the server's answer.
    pub(crate) fn judge(&mut self, core: &ConnCore, io: &Io, accept: &Accept, bytes: &[u8]) -> Result<Verdict> {
        let local = self.local(core, io);
        let Stage::Shown(shown) = std::mem::replace(&mut self.stage, Stage::Greeting) else {
            return negotiate::judge(&local, None, accept);
        };
        let Shown { mut transcript, ours } = *shown;
        if accept.transport == Transport::Ucx && !transcript.verify(bytes) {
            return Ok(Verdict::Decline(self.wrong_mac()));
        }
        negotiate::judge(&local, Some(&ours), accept)
    }
}
