//! The events of a negotiation, and which stage takes each.

use std::{mem, time::Instant};

use super::{Negotiation, Next, Owed, Stage, offer};
use crate::{
    Error, ErrorKind, FallbackReason, Result,
    open::{
        rails::Event,
        setup::{Cx, Role},
        socket::answer_ping,
    },
    proto::{
        hello::{self, Decoded, Message, Ready},
        negotiate::{self, Policy, RejectCode},
    },
    shared::listener::ShmInvite,
};

impl Negotiation {
    /// Sends the hello, unless the connection uses another protocol.
    pub(crate) fn greet(&mut self, cx: &mut Cx<'_>) -> Result<Next> {
        let framer = cx.core.config.framers.first().cloned();
        let is_foreign = if cx.core.config.byte_stream { self.gives_socket(cx) } else { framer.is_some() };
        if is_foreign && cx.setup.policy == Policy::TcpOnly && !self.shares_memory(cx) && !cx.core.config.needs_key {
            return Ok(Next::foreign(framer));
        }
        if self.may_be_invited(cx) {
            self.check_supply(cx, cx.core.config.max_message);
        }
        let mut hello = self.local(cx).client_hello(cx.core.key.index, cx.core.key.generation, offer::nonce()?)?;
        if let (Some(shortage @ FallbackReason::NoSharedMemory(_)), Some(reason)) =
            (&cx.setup.fallback, &mut hello.no_ucx_reason)
        {
            *reason = negotiate::to_wire(shortage);
        }
        let bytes = self.with_origin(&hello, hello::encode(&Message::ClientHello(hello.clone())));
        let bytes = if cx.setup.requires_rdma { hello::with_demand(bytes) } else { bytes };
        self.hello = self.with_opening_id(cx, bytes)?;
        self.socket.outbox.extend_from_slice(&self.hello);
        self.silent_at = cx.core.config.answer_timeout.map(|after| cx.io.after(after));
        self.on_edge(cx)
    }

    /// Handles an edge of the socket.
    pub(crate) fn on_edge(&mut self, cx: &mut Cx<'_>) -> Result<Next> {
        self.socket.write()?;
        if let Stage::Sharing(terms) = self.stage {
            // Reading would lose the descriptors.
            return self.share(cx, terms);
        }
        self.socket.read()?;
        if cx.setup.is_parked && !self.socket.inbox.is_empty() {
            cx.unpark();
        }
        self.on_bytes(cx)
    }

    /// Handles the messages that were read, one after another.
    fn on_bytes(&mut self, cx: &mut Cx<'_>) -> Result<Next> {
        loop {
            if matches!(self.stage, Stage::Rails(_)) {
                return self.on_rails_bytes(cx);
            }
            let expects_hello = !cx.dials() && matches!(self.stage, Stage::Greeting);
            if expects_hello && let Some(next) = self.on_first_bytes(cx)? {
                return Ok(next);
            }
            if matches!(self.stage, Stage::Challenged(_)) && cx.io.in_doubt && cx.io.is_unclear() {
                return self.wait(cx);
            }
            let (message, bytes) = match hello::decode(&self.socket.inbox) {
                Ok(Decoded::NeedMore(_)) if matches!(self.stage, Stage::Starting(_)) => {
                    self.socket.expect_more(cx.setup.role)?;
                    return self.ask_for_worker(cx);
                }
                Ok(Decoded::NeedMore(_)) => return self.wait(cx),
                Ok(Decoded::Message(message, used)) => (message, self.socket.inbox.split_to(used)),
                // A client of another release goes on another way if it knows that.
                Err(error) if expects_hello => return self.reject(RejectCode::Hello, error.to_string()),
                Err(error) => return Err(error.into()),
            };
            match self.on_message(cx, message, &bytes)? {
                Next::Wait => {}
                next => return Ok(next),
            }
        }
    }

    /// Waits for more bytes, or fails if the peer has closed the socket.
    pub(super) fn wait(&self, cx: &Cx<'_>) -> Result<Next> {
        if self.socket.eof && matches!(self.stage, Stage::Invited(_)) {
            return Err(Error::new(ErrorKind::PeerClosed, "the client continues over shared memory"));
        }
        self.socket.expect_more(cx.setup.role).map(|()| Next::Wait)
    }

    /// A transition gets the data of its stage. Unless it enters another one, the negotiation is in [`Stage::Greeting`] afterwards.
    fn on_message(&mut self, cx: &mut Cx<'_>, message: Message, bytes: &[u8]) -> Result<Next> {
        use {Message as M, Role::*, Stage as S};
        if !matches!(message, M::Proof(_) | M::Reject(_)) {
            self.check_proven(cx)?;
        }
        if matches!(message, M::Challenge(_) | M::Accept(_)) && matches!(self.stage, S::Greeting) {
            cx.setup.route.server = hello::rails::process_of(bytes);
        }
        match (cx.setup.role, mem::replace(&mut self.stage, S::Greeting), message) {
            (_, S::Greeting, M::Proof(proof)) if self.is_invited(cx) && self.proven.is_none() => {
                self.on_session_proof(cx, &proof)
            }
            (Accept, S::Greeting, M::ClientHello(hello)) if cx.core.config.needs_key => {
                self.demand_key(cx, hello, bytes)
            }
            (Accept, S::Greeting, M::ClientHello(hello)) => self.on_hello(cx, &hello, bytes),
            (Accept, S::Demanded(demanded), M::KeyProof(proof)) => self.on_key_proof(cx, *demanded, &proof),
            (Dial, S::Greeting, M::KeyDemand(nonce)) if cx.core.config.byte_stream => self.on_key_demand(cx, &nonce),
            (Accept, S::Invited(invited), M::Fallback(fallback)) => self.on_declined(cx, invited, &fallback),
            (Accept, S::Challenged(mut challenged), M::Response(response)) => {
                if !challenged.transcript.verify(bytes) {
                    return self.without_ucx(cx, &challenged, self.wrong_mac());
                }
                self.need_worker(cx, challenged.lanes, Owed::Accept(challenged, response))
            }
            (Accept, S::Challenged(challenged), M::Fallback(fallback)) => {
                self.without_ucx(cx, &challenged, negotiate::from_wire(fallback.code, &fallback.text))
            }
            // The client sends READY after our PROVED has arrived, so its PROVE must have come first.
            (Accept, S::Validating(validating), M::Ready(Ready)) if validating.has_prove => Ok(validating.open(false)),
            (Dial, S::Greeting, M::ShmInvite(name)) => self.on_invite(cx, ShmInvite(name)),
            (Dial, S::Greeting, M::Challenge(challenge)) => self.on_challenge(cx, &challenge, bytes),
            (Dial, S::Greeting, M::Accept(accept)) => self.on_accept(cx, None, &accept, bytes),
            (Dial, S::Shown(shown), M::Accept(accept)) => self.on_accept(cx, Some(shown), &accept, bytes),
            (_, S::FallingBack { terms, reason }, M::Fallback(_)) => Ok(Next::native(terms, Some(reason))),
            (_, stage, message) => {
                // These may end the opening, which must then release what the stage holds.
                self.stage = stage;
                match (cx.setup.role, &self.stage, message) {
                    (_, &S::Validating(validating), M::Fallback(fallback)) => {
                        self.on_fallback(cx, validating.terms, &fallback)
                    }
                    (Accept, S::Validating(_), M::Ping(id)) => {
                        answer_ping(&mut self.socket.outbox, id)?;
                        self.socket.write().map(|()| Next::Wait)
                    }
                    (Dial, &S::Validating(mut validating), M::Pong(_)) => {
                        validating.silence.iter_mut().for_each(|silence| silence.on_pong(Instant::now()));
                        self.judge_silence(cx, validating)
                    }
                    // Only frames may follow this side's Fallback.
                    (Accept, S::FallingBack { .. }, M::Ping(_)) | (Dial, S::FallingBack { .. }, M::Pong(_)) => {
                        Ok(Next::Wait)
                    }
                    (Dial, _, M::Reject(reject)) => Err(negotiate::reject_error(reject.code, &reject.text)),
                    (.., other) => Err(unexpected(&other)),
                }
            }
        }
    }

    /// Continues after a UCX worker has started, or after a doubt about one has been resolved.
    pub(crate) fn go_on(&mut self, cx: &mut Cx<'_>) -> Result<Next> {
        match self.stage {
            Stage::Challenged(_) => self.on_bytes(cx),
            Stage::Rails(_) => self.on_rails(cx, Event::Poll),
            _ => self.ask_for_worker(cx),
        }
    }

    /// The deadline of the stage, if it has one of its own.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Greeting => self.silent_at,
            Stage::Starting(starting) => starting.until,
            Stage::Validating(validating) => {
                validating.silence?.next_deadline().into_iter().chain(validating.until).min()
            }
            Stage::Rails(rails) => rails.next_deadline(),
            _ => None,
        }
    }

    pub(crate) fn on_timeout(&mut self, cx: &mut Cx<'_>) -> Result<Next> {
        let is_due = self.next_deadline().is_some_and(|at| cx.io.now >= at);
        match self.stage {
            Stage::Starting(_) => self.ask_for_worker(cx),
            Stage::Rails(_) => self.on_rails(cx, Event::Poll),
            Stage::Validating(validating) if is_due => self.judge_silence(cx, validating),
            Stage::Greeting if is_due => {
                self.silent_at = None;
                match cx.setup.role {
                    Role::Dial => Err(Error::new(ErrorKind::TimedOut, "the server did not answer the hello")),
                    // A client that says nothing may speak another protocol.
                    Role::Accept => self.on_bytes(cx),
                }
            }
            _ => Ok(Next::Wait),
        }
    }
}

fn unexpected(message: &Message) -> Error {
    let name = match message {
        Message::Fallback(_) => return Error::new(ErrorKind::Protocol, "a fallback without an agreement on ucx"),
        Message::ClientHello(_) => "hello",
        Message::Accept(_) => "accept",
        Message::Reject(_) => "reject",
        Message::Ready(_) => "ready",
        Message::Ping(_) => "ping",
        Message::Pong(_) => "pong",
        Message::Challenge(_) => "challenge",
        Message::Response(_) => "response",
        Message::ShmInvite(_) => "invite",
        Message::Proof(_) | Message::KeyProof(_) => "proof",
        Message::KeyDemand(_) => "demand for the key",
    };
    Error::new(ErrorKind::Protocol, format!("unexpected {name} in the handshake"))
}
