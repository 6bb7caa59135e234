//! The server's side: it follows the client from path to path, and sends the probes back.

use std::{
    sync::{Arc, MutexGuard},
    task::Poll,
    time::Instant,
};

use super::{
    event::{Arrival, Event, Outcome, unexpected},
    prepare::{Preparing, Surveying},
    validator::PathValidator,
};
use crate::{
    Error, FallbackReason, Result,
    lock::Mutex,
    memory::per_process::PerProcess,
    open::{
        endpoint::{close_endpoint, connect_back, unusable},
        setup::Cx,
        socket::answer_ping,
        terms::Terms,
    },
    proto::{
        auth::Transcript,
        hello::{
            self, Fallback, Message, Response, UcxInfo,
            rails::{Obstacle, RailsMessage},
        },
        negotiate::{self, Local},
        rails::{
            MAX_ATTEMPTS, Ports, Topology,
            probe::{Probe, Step},
            throttle::{PathId, Throttle},
        },
    },
    ucx::{EndpointId, Survey, WorkerId},
};

fn throttle() -> MutexGuard<'static, Throttle> {
    static THROTTLE: PerProcess<Mutex<Throttle>> = PerProcess::new(Mutex::default);
    THROTTLE.get().lock()
}

enum State {
    /// It waits for the client's ports, whose MAC proves the key.
    Challenged,
    Surveying(Surveying, Ports),
    /// It waits for the client's next attempt.
    Idle,
    Preparing(Preparing, Response),
    /// It has this worker, and waits for a place for the proof.
    Queued(WorkerId, UcxInfo, Response),
    Validating(PathValidator),
    /// It has sent the last probe back, and waits for the client's verdict.
    Proved(EndpointId),
    /// It has said that no path will work, and waits for the client's Fallback.
    Refused,
}

type Setback = (Obstacle, FallbackReason);

pub(in crate::open) struct Server {
    local: Local,
    transcript: Transcript,
    wrong_mac: FallbackReason,
    terms: Terms,
    state: State,
    /// Set when the ports of both sides are known.
    ports: Option<(Arc<Survey>, Topology)>,
    /// How many Responses it has received.
    attempts: u8,
    /// The path of the current attempt.
    path: Option<PathId>,
    /// The client has sent a Ping during the current attempt. One that gives up without any has a problem of its own.
    has_waited: bool,
}

impl Server {
    pub(in crate::open) fn new(local: Local, transcript: Transcript, wrong_mac: FallbackReason, terms: Terms) -> Self {
        Self {
            local,
            transcript,
            wrong_mac,
            terms,
            state: State::Challenged,
            ports: None,
            attempts: 0,
            path: None,
            has_waited: false,
        }
    }

    pub(super) fn endpoint(&self) -> Option<EndpointId> {
        match self.state {
            State::Validating(PathValidator { ep, .. }) | State::Proved(ep) => Some(ep),
            _ => None,
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Surveying(surveying, _) => Some(surveying.until),
            State::Preparing(preparing, _) => Some(preparing.until),
            _ => None,
        }
    }

    /// Adds the messages for the client to `out`.
    pub(super) fn on_event(&mut self, cx: &mut Cx<'_>, out: &mut Vec<u8>, event: Event<'_>) -> Result<Outcome> {
        let result = match (event, &self.state) {
            (Event::Message(message, bytes), _) => return self.on_message(cx, out, *message, bytes),
            (Event::Frame, &State::Proved(ep)) => {
                return Ok(Outcome::Rdma { ep, terms: self.terms, is_ready_due: true });
            }
            (Event::Probe(probe, arrival), _) => self.on_probe(cx, probe, arrival).map_err(|error| broken(&error)),
            (Event::EndpointFailed(error), _) => Err(broken(error)),
            (Event::Poll | Event::Frame, _) => self.poll(cx, out),
        };

        if let Err(setback) = result {
            self.fail(cx, out, setback);
        }
        Ok(Outcome::Wait)
    }

    fn on_message(
        &mut self,
        cx: &mut Cx<'_>,
        out: &mut Vec<u8>,
        message: RailsMessage,
        bytes: &[u8],
    ) -> Result<Outcome> {
        use RailsMessage as M;
        match (&self.state, message) {
            (_, M::Other(Message::Fallback(fallback))) => {
                self.end_attempt(cx);
                let reason = negotiate::from_wire(fallback.code, &fallback.text);
                let accept = self.local.accept_tcp(Some(&reason), cx.core.key.index, cx.core.key.generation);
                out.extend(hello::encode(&Message::Accept(accept)));
                return Ok(Outcome::Tcp { terms: self.terms, reason });
            }
            (&State::Proved(ep), M::Other(Message::Ready(_))) => {
                return Ok(Outcome::Rdma { ep, terms: self.terms, is_ready_due: false });
            }
            (_, M::Other(Message::Ping(id))) if self.attempts > 0 => {
                self.has_waited = true;
                answer_ping(out, id)?;
            }
            (State::Challenged, M::Ports(theirs)) => {
                if self.admit(cx, out, bytes) {
                    self.state = State::Surveying(Surveying::begin(cx), theirs);
                }
            }
            (State::Idle | State::Validating(_) | State::Proved(_), M::Attempt(response, rails))
                if self.attempts < MAX_ATTEMPTS =>
            {
                self.end_attempt(cx);
                self.attempts += 1;
                if self.admit(cx, out, bytes) {
                    let ports = self.ports.as_ref().filter(|(_, topology)| topology.allows(&rails));
                    let (survey, topology) = ports.ok_or_else(unexpected)?;
                    let path = PathId::new(topology, &rails);
                    // Other clients avoid a failed path for at least as long as its endpoint stays.
                    if !cx.setup.route.is_rdma_required || throttle().admit(path, cx.io.now) {
                        self.state = State::Preparing(Preparing::begin(cx, survey, topology, &rails), response);
                        self.path = Some(path);
                    } else {
                        let reason = FallbackReason::Unreachable("the last proof over this path was silent".into());
                        self.fail(cx, out, (Obstacle::Endpoint, reason));
                    }
                }
            }
            _ => return Err(unexpected()),
        }
        Ok(Outcome::Wait)
    }

    /// Checks the MAC of a message, and refuses the client if it is wrong.
    fn admit(&mut self, cx: &mut Cx<'_>, out: &mut Vec<u8>, bytes: &[u8]) -> bool {
        if !self.transcript.verify(bytes) {
            self.fail(cx, out, (Obstacle::Everywhere, self.wrong_mac.clone()));
            return false;
        }
        allow_time(cx);
        true
    }

    fn poll(&mut self, cx: &mut Cx<'_>, out: &mut Vec<u8>) -> Result<(), Setback> {
        let everywhere = |reason| (Obstacle::Everywhere, reason);
        match &mut self.state {
            State::Surveying(surveying, theirs) => {
                let Poll::Ready((survey, ours)) = surveying.poll(cx).map_err(everywhere)? else { return Ok(()) };
                out.extend(self.transcript.seal_encoded(RailsMessage::Ports(ours.clone()).encode()));

                self.ports = Some((survey, Topology { client: theirs.clone(), server: ours }));
                self.state = State::Idle;
            }
            State::Preparing(preparing, response) => {
                let Poll::Ready((worker, ours)) = preparing.poll(cx)? else { return Ok(()) };
                negotiate::compatible_on_one_path(&ours, &response.ucx).map_err(everywhere)?;

                self.state = State::Queued(worker, ours, response.clone());
                return self.poll(cx, out);
            }
            State::Queued(worker, ours, response) => {
                let Poll::Ready(made) = connect_back(cx, *worker, response) else { return Ok(()) };
                let (ep, number) = made.map_err(|reason| (Obstacle::NoWorker, reason))?;

                let accept = self.local.accept_ucx(ours.clone(), number, cx.core.key.index, cx.core.key.generation);
                out.extend(self.transcript.seal(&Message::Accept(accept)));
                self.state = State::Validating(PathValidator::new(ep, self.terms, self.attempts));
                allow_time(cx);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_probe(&mut self, cx: &mut Cx<'_>, probe: Probe, arrival: Arrival) -> Result<()> {
        let State::Validating(validator) = &mut self.state else { return Ok(()) };
        let Some(payload) = validator.receive(cx.io, probe, arrival)? else { return Ok(()) };
        if let Some(path) = self.path.filter(|_| validator.step == Step::Short) {
            throttle().note_arrival(path);
        }
        validator.send(cx.io, payload)?;

        match validator.step.next() {
            Some(step) => validator.step = step,
            None => self.state = State::Proved(validator.ep),
        }
        allow_time(cx);
        Ok(())
    }

    fn fail(&mut self, cx: &mut Cx<'_>, out: &mut Vec<u8>, (obstacle, reason): Setback) {
        self.end_attempt(cx);
        if obstacle == Obstacle::Everywhere {
            self.state = State::Refused;
        }

        let (code, text) = negotiate::to_wire(&reason);
        out.extend(RailsMessage::Failed { attempt: self.attempts, obstacle, reason: Fallback { code, text } }.encode());
    }

    fn end_attempt(&mut self, cx: &mut Cx<'_>) {
        let has_waited = std::mem::take(&mut self.has_waited);
        let is_silent = matches!(self.state, State::Validating(PathValidator { step: Step::Short, .. }));
        if let Some(path) = self.path.take().filter(|_| has_waited && is_silent) {
            throttle().note_silence(path, cx.io.now);
        }

        self.endpoint().into_iter().for_each(|ep| close_endpoint(cx.io, ep));
        cx.io.end_validation(cx.core.key);
        cx.setup.engine = None;
        self.state = State::Idle;
    }
}

/// Restarts the opening's timeout after a step of a client that has the key. The client cannot know how much time was left.
fn allow_time(cx: &mut Cx<'_>) {
    cx.setup.deadline = cx.setup.deadline.max(cx.io.after(cx.core.config.connect_timeout));
}

fn broken(error: &Error) -> Setback {
    (Obstacle::Endpoint, unusable(error))
}
