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
//!
//! If both sides choose their RDMA ports themselves, [`crate::open::rails`] takes over after the Challenge.

use std::task::Poll;

use super::{Challenged, Negotiation, Next, Owed, Shown, Stage, Starting, Validating, chooses_rails, is_tcp_first};
use crate::{
    Error, ErrorKind, FallbackReason, Result,
    config::Lanes,
    error::FallbackReasonExt,
    link::ucx::pairing::NoEndpoint,
    open::{
        endpoint::{connect, connect_back, on_address_sent, start_timeout, unusable},
        rails::{Client, Event, Rails, Server},
        setup::Cx,
        terms::{Terms, introduce, ucx_info},
    },
    proto::{
        auth::{self, Transcript, Trust},
        hello::{self, Accept, Challenge, ClientHello, Message, Response, Transport, UcxInfo},
        negotiate::{self, Answer, Local, Policy, Verdict},
    },
    ucx::{EndpointId, Scope, WorkerId},
};

/// A worker with its description, or why there is none.
type Ours = Result<(WorkerId, UcxInfo), FallbackReason>;

/// Random bytes for one handshake.
pub(super) fn nonce() -> Result<[u8; auth::LEN]> {
    let mut bytes = [0; auth::LEN];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::new(ErrorKind::System, format!("the system provides no random numbers: {error}")))?;
    Ok(bytes)
}

/// Makes the server's endpoint if the two workers suit each other. Returns the description of ours, the endpoint and its number.
fn meet(cx: &mut Cx<'_>, ours: Ours, response: &Response) -> Poll<Result<(UcxInfo, EndpointId, u16), FallbackReason>> {
    let (worker, ours) = ours?;
    negotiate::compatible(&ours, &response.ucx)?;
    connect_back(cx, worker, response).map_ok(|(ep, number)| (ours, ep, number))
}

impl Negotiation {
    /// Answers a client that offers UCX. Proves that this side has the key, and asks the client for the same proof.
    pub(super) fn challenge(
        &mut self,
        local: Local,
        hello: &ClientHello,
        bytes: &[u8],
        lanes: Lanes,
        trust: &Trust,
    ) -> Result<Next> {
        let mut transcript = self.transcript(trust, bytes);
        let challenge = Challenge { nonce: nonce()?, lanes, open: *trust == Trust::Open };

        if chooses_rails(local.supported_features & hello.supported_features, lanes) {
            let challenge = introduce(hello::rails::confirming(challenge));
            self.socket.say_bytes(&transcript.seal_encoded(challenge))?;
            let server = Server::new(local, transcript, self.wrong_mac(), Terms::from(hello));
            self.stage = Stage::Rails(Rails::Server(Box::new(server)));
            return Ok(Next::Wait);
        }

        let challenge = introduce(hello::encode(&Message::Challenge(challenge)));
        self.socket.say_bytes(&transcript.seal_encoded(challenge))?;
        self.stage = Stage::Challenged(Challenged { transcript, lanes, want: hello.want, terms: Terms::from(hello) });
        Ok(Next::Wait)
    }

    /// Sends our worker address to a server that has proved that it has the key.
    pub(super) fn on_challenge(&mut self, cx: &mut Cx<'_>, challenge: &Challenge, bytes: &[u8]) -> Result<Next> {
        let local = self.local(cx);
        let trust = negotiate::accept_challenge(&local, challenge)?;
        let mut transcript = self.transcript(&trust, &self.hello);
        if !transcript.verify(bytes) {
            return self.send_response(cx, transcript, Err(self.wrong_mac()));
        }

        if chooses_rails(local.supported_features, challenge.lanes) && hello::rails::is_confirming(bytes) {
            self.stage = Stage::Rails(Rails::Client(Box::new(Client::new(cx, local, transcript, self.wrong_mac()))));
            return self.on_rails(cx, Event::Poll);
        }
        self.need_worker(cx, challenge.lanes, Owed::Response(transcript))
    }

    /// Sends what is `owed` as soon as there is a worker.
    pub(super) fn need_worker(&mut self, cx: &mut Cx<'_>, lanes: Lanes, owed: Owed) -> Result<Next> {
        let until = (!cx.needs_ucx()).then(|| cx.io.after(start_timeout(cx)));
        self.stage = Stage::Starting(Starting { lanes, until, owed });
        self.silent_at = None;
        self.ask_for_worker(cx)
    }

    /// Confines UCX's TCP to the interface of this socket, unless the server listens on all of them.
    fn scope(&self, cx: &Cx<'_>, lanes: Lanes) -> Scope {
        let bound = cx.setup.address.host_port().and_then(|at| at.literal()).filter(|_| !cx.dials());
        match self.socket.stream.addresses().1 {
            Some(local) if lanes == Lanes::All && bound.is_none_or(|at| !at.ip().is_unspecified()) => {
                Scope::at(local.ip())
            }
            _ => lanes.into(),
        }
    }

    /// Goes on if the worker has started, has failed, or has taken too long.
    pub(super) fn ask_for_worker(&mut self, cx: &mut Cx<'_>) -> Result<Next> {
        let Stage::Starting(starting) = &self.stage else { return Ok(Next::Wait) };
        let is_late = starting.until.is_some_and(|until| cx.io.now >= until);
        let scope = self.scope(cx, starting.lanes);
        let ours = match cx.book_worker(scope) {
            Poll::Ready(worker) => worker.and_then(|worker| Ok((worker.id(), ucx_info(worker)?))),
            Poll::Pending if is_late => Err(FallbackReason::still_starting()),
            Poll::Pending => {
                cx.io.end_validation(cx.core.key);
                return Ok(Next::Wait);
            }
        };
        let Stage::Starting(starting) = std::mem::replace(&mut self.stage, Stage::Greeting) else {
            unreachable!("matched above")
        };
        match starting.owed {
            Owed::Response(transcript) => self.send_response(cx, transcript, ours),
            Owed::Accept(challenged, response) => match meet(cx, ours, &response) {
                Poll::Ready(Ok((ours, ep, number))) => self.send_accept(cx, challenged, ours, ep, number),
                Poll::Ready(Err(reason)) => self.without_ucx(cx, &challenged, reason),
                Poll::Pending if is_late => self.without_ucx(cx, &challenged, FallbackReason::too_busy()),
                Poll::Pending => {
                    self.stage = Stage::Starting(Starting { owed: Owed::Accept(challenged, response), ..starting });
                    Ok(Next::Wait)
                }
            },
        }
    }

    fn send_response(&mut self, cx: &mut Cx<'_>, mut transcript: Transcript, ours: Ours) -> Result<Next> {
        match ours {
            Ok((worker, ours)) => {
                cx.setup.engine = Some(worker);
                on_address_sent(cx);
                let response = Response { ucx: ours.clone(), least_endpoint: cx.setup.least_endpoint };
                self.socket.say_bytes(&transcript.seal(&Message::Response(response)))?;
                self.stage = Stage::Shown(Shown { transcript, ours });
            }
            Err(reason) if cx.setup.policy == Policy::UcxRequired => return Err(negotiate::no_ucx(&reason)),
            // The server will answer with an Accept over TCP.
            Err(reason) => self.say_fallback(&reason)?,
        }
        Ok(Next::Wait)
    }

    fn send_accept(
        &mut self,
        cx: &mut Cx<'_>,
        mut challenged: Challenged,
        ours: UcxInfo,
        ep: EndpointId,
        number: u16,
    ) -> Result<Next> {
        cx.setup.engine = Some(ep.worker());
        let terms = challenged.terms;
        self.stage = Stage::Validating(Validating {
            ep,
            terms,
            started: cx.io.now,
            silence: None,
            until: None,
            has_prove: false,
        });
        let accept = self.local(cx).accept_ucx(ours, number, cx.core.key.index, cx.core.key.generation);
        self.socket.say_bytes(&challenged.transcript.seal(&Message::Accept(accept))).map(|()| Next::Wait)
    }

    /// Answers a client after one side has found that it cannot use UCX.
    pub(super) fn without_ucx(&mut self, cx: &Cx<'_>, challenged: &Challenged, reason: FallbackReason) -> Result<Next> {
        let local = self.local(cx);
        match negotiate::without_ucx(&local, challenged.want, reason) {
            Answer::Reject { code, text } => self.reject(code, text),
            Answer::AcceptTcp(reason) => self.accept_tcp(cx, &local, challenged.terms, reason),
            Answer::Challenge(..) => Err(Error::new(ErrorKind::Protocol, "a second challenge")),
        }
    }

    /// Handles the server's last answer, to the hello or to the worker address that this side has `shown`.
    pub(super) fn on_accept(
        &mut self,
        cx: &mut Cx<'_>,
        mut shown: Option<Shown>,
        accept: &Accept,
        bytes: &[u8],
    ) -> Result<Next> {
        let terms = Terms::from(accept);
        self.faster_possible = is_tcp_first(cx) && accept.supported_features & negotiate::TCP_FIRST != 0;
        if accept.transport == Transport::Ucx && shown.as_mut().is_some_and(|shown| !shown.transcript.verify(bytes)) {
            return self.give_up_ucx(cx, terms, self.wrong_mac());
        }
        match negotiate::judge(&self.local(cx), shown.as_ref().map(|shown| &shown.ours), accept)? {
            Verdict::Tcp(_) if self.shares_memory(cx) => self.share(cx, terms),
            Verdict::Tcp(_) if self.faster_possible => Ok(Next::native(terms, None)),
            // On one host, this side's lack of RDMA is not why a server on `tcp://` has sent no invitation.
            Verdict::Tcp(Some(_)) if self.may_be_invited(cx) && negotiate::is_tcp_only(accept) => {
                Ok(Next::native(terms, accept.fallback.as_ref().map(|(code, text)| negotiate::from_wire(*code, text))))
            }
            Verdict::Tcp(reason) => Ok(Next::native(terms, reason)),
            Verdict::Decline(reason) => self.give_up_ucx(cx, terms, reason),
            Verdict::TryUcx(info) => match connect(cx, &info, accept.endpoint) {
                Ok(ep) => self.prove(cx, ep, terms),
                // Both sides have dialled each other at once, or one of them has given a connection up.
                Err(NoEndpoint::Taken(next)) if cx.setup.least_endpoint.is_none_or(|least| least < next) => {
                    cx.setup.least_endpoint = Some(next);
                    Ok(Next::DialAgain)
                }
                Err(NoEndpoint::Taken(_)) => {
                    let text = "the other side insists on an endpoint number that is in use here";
                    self.give_up_ucx(cx, terms, FallbackReason::Failed(text.into()))
                }
                Err(NoEndpoint::Failed(error)) => self.give_up_ucx(cx, terms, unusable(&error)),
            },
        }
    }
}
