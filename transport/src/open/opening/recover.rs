//! Finds another way when an address is slow or has failed.
//!
//! An address that takes the connection must also answer the hello: another program may listen there, or a load balancer without
//! servers. An opening works on one socket at a time. Slow ones wait, and take its place when they get an answer.

use std::mem;

use super::{Opening, Slow, State};
use crate::{
    Error, Result,
    error::ErrorExt,
    link::{core::ConnCore, io::Io},
    open::{negotiation::Stage, opened::Step, secure::Securing, setup::Role},
};

impl Slow {
    fn has_news(&self) -> bool {
        match &self.state {
            State::Securing(socket, Securing::Handshake(handshake)) => handshake.has_news(&socket.stream),
            state => state.socket().is_some_and(|socket| socket.stream.has_data()),
        }
    }
}

impl Opening {
    /// Handles an edge of any of the opening's sockets.
    pub(crate) fn on_edge(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        let mut step = self.on_socket(core, io)?;
        // Each has one turn, so two peers that keep sending cannot keep the dispatcher here.
        for _ in 0..self.slow.len() {
            let waits = matches!(step, Step::Wait) && self.is_unanswered();
            let Some(index) = self.slow.iter().position(|slow| waits && slow.has_news()) else { break };
            self.resume_slow(io, index);
            step = self.on_socket(core, io)?;
        }
        Ok(step)
    }

    /// Whether this side dials, and waits for a server's first answer.
    pub(super) fn is_unanswered(&self) -> bool {
        let is_early = match &self.state {
            State::Dialling | State::Securing(..) => true,
            State::Negotiating(negotiation) => matches!(negotiation.stage, Stage::Greeting),
            _ => false,
        };
        is_early && self.setup.role == Role::Dial && self.over_tcp.is_none()
    }

    /// Lets the current socket wait, if there is one.
    pub(super) fn keep_slow(&mut self) {
        if self.state.socket().is_some() {
            let state = mem::replace(&mut self.state, State::Dialling);
            self.slow.push(Slow { state, address: self.current.take(), fallback: self.setup.fallback.take() });
        }
    }

    /// Makes a waiting socket the current one.
    fn resume_slow(&mut self, io: &mut Io, index: usize) {
        let slow = self.slow.remove(index);
        self.keep_slow();
        self.dialler.postpone(io);
        self.state = slow.state;
        self.current = slow.address;
        self.setup.fallback = slow.fallback;
    }

    /// Dials the same listener again.
    pub(super) fn dial_again(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        self.close(io);
        self.current.take().into_iter().for_each(|address| self.dialler.more.push_front(address));
        self.dial(core, io)
    }

    /// After a failure, tries the ways that are left: TCP instead of shared memory, other addresses, and the slow ones.
    pub(crate) fn recover(&mut self, core: &mut ConnCore, io: &mut Io, mut error: Error) -> Result<Step> {
        let left = |opening: &Self| opening.dialler.more.len() + opening.slow.len();
        // A way may fail without using up an address, as when this side has no UCX. Each address has at most two ways.
        for _ in 0..=2 * left(self) {
            let may_go_on = self.is_unanswered() || matches!(self.state, State::StartingCm | State::Cm(_));
            let next = if let Some(mut tcp) = self.over_tcp.take() {
                self.close_current(io);
                self.setup.deadline = tcp.deadline;
                let said = tcp.negotiation.decline_invite(&mut self.setup.with(core, io), &error);
                self.state = State::Negotiating(tcp.negotiation);
                said.and_then(|()| self.on_edge(core, io))
            } else if may_go_on && left(self) > 0 && io.now < self.setup.deadline {
                self.dial_next(core, io, error)
            } else {
                break;
            };
            match next {
                Ok(step) => return Ok(step),
                Err(next) => error = next,
            }
        }
        // The first address that took the connection says more than one that nobody listens on.
        Err(self.setup.failure.take().unwrap_or_else(|| error.at(self.current)))
    }

    fn dial_next(&mut self, core: &mut ConnCore, io: &mut Io, error: Error) -> Result<Step> {
        if !matches!(self.state, State::Dialling) {
            self.setup.failure.get_or_insert(error.at(self.current.take()));
        }
        self.close_current(io);
        if !self.dialler.more.is_empty() {
            return self.dial(core, io);
        }
        self.resume_slow(io, 0);
        self.on_edge(core, io)
    }
}
