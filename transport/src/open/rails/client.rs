//! The client's side: it chooses the paths, judges the probes, and decides when to use TCP.

use std::{
    sync::{Arc, MutexGuard},
    task::Poll,
    time::Instant,
};

use bytes::Bytes;

use super::{
    event::{Arrival, Event, Outcome, unexpected},
    prepare::{Preparing, Surveying},
    validator::PathValidator,
};
use crate::{
    Error, ErrorKind, FallbackReason, Result,
    error::FallbackReasonExt,
    link::ucx::pairing::NoEndpoint,
    lock::Mutex,
    log_rate_limit::should_log,
    memory::per_process::PerProcess,
    open::{
        endpoint::{close_endpoint, connect, last_call, on_address_sent, unusable},
        setup::Cx,
        socket::PING,
        terms::Terms,
    },
    proto::{
        auth::Transcript,
        hello::{
            self, Accept, Fallback, Message, Ready, Response, Transport, UcxInfo,
            rails::{Obstacle, RailsMessage},
        },
        negotiate::{self, Local},
        rails::{
            MAX_ATTEMPTS, Ports, Rail, Topology,
            history::History,
            probe::{Fault, Probe, Step},
            search::Search,
        },
        validation_timeout::{Silence, Verdict},
    },
    retry::{Goal, Shortfall},
    ucx::{EndpointId, Survey},
};

fn history() -> MutexGuard<'static, History> {
    static HISTORY: PerProcess<Mutex<History>> = PerProcess::new(Mutex::default);
    HISTORY.get().lock()
}

fn goal(cx: &Cx<'_>) -> Option<Goal> {
    cx.core.config.retry.as_ref()?.goal
}

/// `Channel::connected` waits for a channel's first handshake, which must therefore turn to TCP if the server is too busy. The next one
/// has time.
fn before_channel_timeout(cx: &Cx<'_>) -> Option<Instant> {
    let config = &cx.core.config;
    let timeout = config.channel_timeout.filter(|_| goal(cx).is_none())?;
    let timeout = timeout.max(config.connect_timeout).max(config.prove_timeout.saturating_mul(2));
    cx.core.last_frame.checked_add(timeout - timeout / 5)
}

/// Begins the wait for the probe that was just sent.
fn begin_wait(cx: &Cx<'_>, shown_at: Instant) -> Silence {
    Silence::in_attempt(shown_at, cx.core.config.handshake_timeouts(), Instant::now())
}

enum State {
    Surveying(Surveying),
    /// It has sent its ports, and waits for the server's.
    Listed(Arc<Survey>, Ports),
    Preparing(Preparing),
    /// It has sent its worker's address, and waits for the server's.
    Shown(UcxInfo),
    /// It waits for the payload that it has `sent` to come back.
    Validating {
        validator: PathValidator,
        sent: Bytes,
        silence: Silence,
    },
    /// It has sent a Fallback, and waits for the Accept over TCP. Its last endpoint stays until then: the request of a server that is
    /// paused must still find it, or UCX would answer with one that nobody can close.
    Leaving(FallbackReason, Option<EndpointId>),
}

/// Why an attempt has ended.
enum Setback {
    /// No other path would do better.
    Final(FallbackReason),
    /// The side at this end of the rails has no worker for them.
    NoWorker(fn(&Rail) -> usize, FallbackReason),
    /// One side's UCX has given the endpoint up, as it also does if the other has ended or paused.
    Endpoint,
    Fault(Fault),
}

pub(in crate::open) struct Client {
    local: Local,
    transcript: Transcript,
    wrong_mac: FallbackReason,
    state: State,
    /// Set when the ports of both sides are known.
    search: Option<(Arc<Survey>, Search)>,
    /// How many Responses it has sent.
    attempts: u8,
    /// When it has sent the last one.
    shown_at: Instant,
    /// After this, a failed attempt is followed only by one that has worked before, because streams wait for the connection. If TCP is no
    /// way out, only a channel has such a time, so that its calls learn the reason before their timeout.
    last_start: Option<Instant>,
    /// When to turn to TCP in any state.
    last_call: Option<Instant>,
}

impl Client {
    pub(in crate::open) fn new(cx: &Cx<'_>, local: Local, transcript: Transcript, wrong_mac: FallbackReason) -> Self {
        let left = cx.setup.deadline.saturating_duration_since(cx.io.now).min(cx.core.config.connect_timeout);
        // Two failed proofs could outlast the timeout of `Channel::connected`.
        let stretches = cx.core.config.paused_connect_timeout.is_some();

        let (last_start, last_call) = if cx.setup.requires_rdma {
            // Giving up on a busy server would only put the client at the end of its queue again.
            (before_channel_timeout(cx).and_then(|at| at.checked_sub(cx.core.config.prove_timeout / 2)), last_call(cx))
        } else {
            let last_start = cx.io.now + if stretches { left / 4 } else { left / 2 };
            (Some(last_start), last_call(cx).or_else(|| before_channel_timeout(cx)))
        };

        Self {
            local,
            transcript,
            wrong_mac,
            state: State::Surveying(Surveying::begin(cx)),
            search: None,
            attempts: 0,
            shown_at: cx.io.now,
            last_start,
            last_call,
        }
    }

    pub(super) fn endpoint(&self) -> Option<EndpointId> {
        match &self.state {
            State::Validating { validator, .. } => Some(validator.ep),
            State::Leaving(_, ep) => *ep,
            _ => None,
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let own = match &self.state {
            State::Surveying(surveying) => Some(surveying.until),
            State::Preparing(preparing) => Some(preparing.until),
            State::Validating { silence, .. } => silence.next_deadline(),
            State::Listed(..) | State::Shown(_) => None,
            State::Leaving(..) => return None,
        };
        own.into_iter().chain(self.last_call).min()
    }

    /// Adds the messages for the server to `out`.
    pub(super) fn on_event(&mut self, cx: &mut Cx<'_>, out: &mut Vec<u8>, event: Event<'_>) -> Result<Outcome> {
        let mut result = match event {
            Event::Message(message, bytes) => self.on_message(cx, out, *message, bytes)?,
            Event::Probe(probe, arrival) => self.on_probe(cx, out, probe, arrival),
            Event::EndpointFailed(_) if let State::Leaving(_, ep) = &mut self.state => {
                ep.take().into_iter().for_each(|ep| close_endpoint(cx.io, ep));
                Ok(Outcome::Wait)
            }
            Event::EndpointFailed(error) => Err(self.on_error(error)),
            Event::Poll | Event::Frame => self.poll(cx, out),
        };

        loop {
            result = match result {
                Ok(outcome) => return Ok(outcome),
                Err(setback) => self.on_setback(cx, out, setback),
            };
        }
    }

    fn poll(&mut self, cx: &mut Cx<'_>, out: &mut Vec<u8>) -> Result<Outcome, Setback> {
        if let State::Validating { validator, silence, .. } = &mut self.state {
            match silence.poll(cx.io.now) {
                Verdict::Wait => {}
                Verdict::Ask => out.extend(hello::encode(&PING)),
                Verdict::Lost => return Err(Setback::Fault(Fault::Lost(validator.step))),
                Verdict::Excused => return Err(Setback::Final(FallbackReason::too_busy())),
            }
        }

        match &mut self.state {
            State::Leaving(..) => {}
            _ if self.last_call.is_some_and(|at| cx.io.now >= at) => return Err(self.out_of_time(cx)),
            State::Surveying(surveying) => {
                if let Poll::Ready((survey, ports)) = surveying.poll(cx).map_err(Setback::Final)? {
                    out.extend(self.transcript.seal_encoded(RailsMessage::Ports(ports.clone()).encode()));
                    self.state = State::Listed(survey, ports);
                }
            }
            State::Preparing(preparing) => match preparing.poll(cx) {
                Poll::Ready(Ok((_, ours))) => self.show(cx, out, ours, None),
                Poll::Ready(Err((obstacle, reason))) => {
                    return Err(self.on_obstacle(obstacle, |rail| rail.client, reason));
                }
                Poll::Pending => {}
            },
            State::Listed(..) | State::Shown(_) | State::Validating { .. } => {}
        }
        Ok(Outcome::Wait)
    }

    /// The outer error ends the connection, and the inner one only the attempt.
    fn on_message(
        &mut self,
        cx: &mut Cx<'_>,
        out: &mut Vec<u8>,
        message: RailsMessage,
        bytes: &[u8],
    ) -> Result<Result<Outcome, Setback>> {
        use RailsMessage as M;
        if let M::Other(Message::Accept(accept)) = &message {
            negotiate::check_terms(&self.local, accept)?;
        }

        Ok(match (&self.state, message) {
            (State::Leaving(reason, ep), M::Other(Message::Accept(accept))) if accept.transport == Transport::Tcp => {
                ep.iter().for_each(|ep| close_endpoint(cx.io, *ep));
                Ok(Outcome::Tcp { terms: Terms::from(&accept), reason: reason.clone() })
            }
            (_, M::Other(Message::Pong(_))) => {
                if let State::Validating { silence, .. } = &mut self.state {
                    silence.on_pong(Instant::now());
                }
                Ok(Outcome::Wait)
            }
            (
                State::Listed(..) | State::Shown(_) | State::Validating { .. },
                M::Failed { attempt, obstacle, reason },
            ) if attempt == self.attempts => {
                Err(self.on_obstacle(obstacle, |rail| rail.server, negotiate::from_wire(reason.code, &reason.text)))
            }
            // The server sent these before it learned that this side had gone on.
            (State::Leaving(..), M::Ports(_) | M::Other(Message::Accept(_))) | (_, M::Failed { .. }) => {
                Ok(Outcome::Wait)
            }
            (State::Listed(..), M::Ports(_)) | (State::Shown(_), M::Other(Message::Accept(_)))
                if !self.transcript.verify(bytes) =>
            {
                Err(Setback::Final(self.wrong_mac.clone()))
            }
            (State::Listed(survey, ours), M::Ports(server)) => {
                let search = Search::new(Topology { client: ours.clone(), server }, goal(cx));
                let luck = || getrandom::u32().unwrap_or_default();
                let search = if cx.setup.requires_rdma { search.without_tcp(luck()) } else { search };
                self.search = Some((survey.clone(), search));
                self.try_next(cx, out)
            }
            (State::Shown(ours), M::Other(Message::Accept(accept))) if accept.transport == Transport::Ucx => {
                self.on_accept(cx, out, ours.clone(), accept.ucx.as_ref().ok_or_else(unexpected)?, &accept)
            }
            _ => return Err(unexpected()),
        })
    }

    fn try_next(&mut self, cx: &mut Cx<'_>, out: &mut Vec<u8>) -> Result<Outcome, Setback> {
        let Some((survey, search)) = &mut self.search else { unreachable!("attempts follow the exchange of ports") };
        let is_late = self.last_start.is_some_and(|at| cx.io.now >= at);
        let mut history = history();
        if self.attempts >= MAX_ATTEMPTS || !search.advance(&history, cx.io.now, is_late) {
            return Err(Setback::Final(search.reason(&history, cx.io.now)));
        }
        search.note_attempt(&mut history, cx.io.now);
        drop(history);

        self.state = State::Preparing(Preparing::begin(cx, survey, &search.topology, &search.current().rails));
        self.poll(cx, out)
    }

    fn show(&mut self, cx: &mut Cx<'_>, out: &mut Vec<u8>, ours: UcxInfo, least_endpoint: Option<u16>) {
        let Some((_, search)) = &self.search else { unreachable!("attempts follow the exchange of ports") };
        let attempt =
            RailsMessage::Attempt(Response { ucx: ours.clone(), least_endpoint }, search.current().rails.clone());
        out.extend(self.transcript.seal_encoded(attempt.encode()));

        on_address_sent(cx);
        self.attempts += 1;
        self.shown_at = Instant::now();
        self.state = State::Shown(ours);
    }

    fn on_accept(
        &mut self,
        cx: &mut Cx<'_>,
        out: &mut Vec<u8>,
        ours: UcxInfo,
        theirs: &UcxInfo,
        accept: &Accept,
    ) -> Result<Outcome, Setback> {
        negotiate::compatible_on_one_path(&ours, theirs).map_err(Setback::Final)?;

        match connect(cx, theirs, accept.endpoint) {
            Ok(ep) => {
                let validator = PathValidator::new(ep, Terms::from(accept), self.attempts);
                let result = validator.send(cx.io, Bytes::new());
                let silence = begin_wait(cx, self.shown_at);
                self.state = State::Validating { validator, sent: Bytes::new(), silence };
                result.map_err(|error| self.on_error(&error))?;
            }
            // Both sides have dialled each other at once, or one of them has given a connection up.
            Err(NoEndpoint::Taken(next)) if self.attempts < MAX_ATTEMPTS => self.show(cx, out, ours, Some(next)),
            Err(NoEndpoint::Taken(_)) => {
                let text = "the other side insists on an endpoint number that is in use here";
                return Err(Setback::Final(FallbackReason::Failed(text.into())));
            }
            Err(NoEndpoint::Failed(error)) => return Err(Setback::NoWorker(|rail| rail.client, unusable(&error))),
        }
        Ok(Outcome::Wait)
    }

    fn on_probe(
        &mut self,
        cx: &mut Cx<'_>,
        out: &mut Vec<u8>,
        probe: Probe,
        arrival: Arrival,
    ) -> Result<Outcome, Setback> {
        let State::Validating { validator, sent, silence } = &mut self.state else { return Ok(Outcome::Wait) };
        if silence.has_failed() {
            return Ok(Outcome::Wait);
        }

        match validator.receive(cx.io, probe, arrival) {
            Ok(Some(payload)) if payload == *sent => {}
            Ok(Some(_)) => return Err(Setback::Fault(Fault::Corrupt)),
            Ok(None) => return Ok(Outcome::Wait),
            Err(error) => return Err(self.on_error(&error)),
        }

        let Some(step) = validator.step.next() else {
            if let Some((_, search)) = &self.search {
                search.note_success(&mut history(), cx.io.now);
                cx.setup.route.grade = Some(search.current().grade());
                cx.setup.route.shortfall = search.shortfall(&history(), cx.setup.route.grade, cx.io.now);
            }
            out.extend(hello::encode(&Message::Ready(Ready)));
            return Ok(Outcome::Rdma { ep: validator.ep, terms: validator.terms, is_ready_due: false });
        };

        validator.step = step;
        *sent = validator.payload().map_err(|error| Setback::Final(unusable(&error)))?;
        let result = validator.send(cx.io, sent.clone());
        *silence = begin_wait(cx, self.shown_at);
        result.map(|()| Outcome::Wait).map_err(|error| self.on_error(&error))
    }

    /// Judges an error of UCX during the proof.
    fn on_error(&self, error: &Error) -> Setback {
        let obstacle = if error.kind() == ErrorKind::System { Obstacle::Everywhere } else { Obstacle::Endpoint };
        self.on_obstacle(obstacle, |rail| rail.client, unusable(error))
    }

    /// Judges what the side at this `end` of the rails has met.
    fn on_obstacle(&self, obstacle: Obstacle, end: fn(&Rail) -> usize, reason: FallbackReason) -> Setback {
        log!(debug, ?obstacle, %reason, "an attempt to use an rdma path has failed");
        match (obstacle, &self.state) {
            (Obstacle::Everywhere, _) | (_, State::Listed(..)) => Setback::Final(reason),
            (Obstacle::NoWorker, _) => Setback::NoWorker(end, reason),
            (Obstacle::Unresolved, _) => Setback::Fault(Fault::Unresolved),
            (Obstacle::Endpoint, _) => Setback::Endpoint,
        }
    }

    /// If the timeouts let no probe expire, the end of the handshake counts against the path. Otherwise no connection would try another.
    fn out_of_time(&self, cx: &Cx<'_>) -> Setback {
        let config = &cx.core.config;
        let is_hasty = config.paused_connect_timeout.is_none() && config.prove_timeout > config.connect_timeout / 2;
        match (&self.state, &self.search) {
            (_, Some((_, search))) if search.has_failed => Setback::Final(search.reason(&history(), cx.io.now)),
            (State::Validating { validator, silence, .. }, _) if is_hasty && silence.is_evidence() => {
                Setback::Fault(Fault::Lost(validator.step))
            }
            _ => Setback::Final(FallbackReason::too_busy()),
        }
    }

    /// Ends the attempt, and begins another if there is time.
    fn on_setback(&mut self, cx: &mut Cx<'_>, out: &mut Vec<u8>, setback: Setback) -> Result<Outcome, Setback> {
        if !matches!(setback, Setback::Final(_)) {
            self.endpoint().into_iter().for_each(|ep| close_endpoint(cx.io, ep));
        }
        let worker = cx.setup.engine.take();

        match (setback, &mut self.search) {
            (Setback::Final(reason), _) => {
                self.leave(cx, out, reason);
                return Ok(Outcome::Wait);
            }
            (Setback::Endpoint, _) => {
                // UCX's own thread makes the queue pairs if the server's request arrives before its Accept.
                if let Some(full) = worker.and_then(|id| cx.io.engine(id)?.worker.context().lack_of_queue_pairs()) {
                    return Err(Setback::NoWorker(|rail| rail.client, unusable(&full)));
                }
                let State::Validating { silence, .. } = &mut self.state else {
                    return Err(Setback::Fault(Fault::Lost(Step::Short)));
                };
                silence.on_failure();
                return self.poll(cx, out);
            }
            (Setback::NoWorker(end, reason), Some((_, search))) => {
                if should_log(reason.to_string()) {
                    log!(info, %reason, "an rdma path is passed over");
                }
                search.note_no_worker(end, reason);
            }
            (Setback::Fault(fault), Some((_, search))) => {
                let finding = search.note_fault(&mut history(), fault, cx.io.now);
                if finding.is_alarming {
                    log!(warn, cause = %finding.text, "an rdma path is avoided for a while");
                } else if should_log(&finding.text) {
                    log!(info, reason = %finding.text, "an rdma path is passed over");
                }
            }
            (_, None) => unreachable!("attempts follow the exchange of ports"),
        }
        self.try_next(cx, out)
    }

    /// Turns to TCP.
    fn leave(&mut self, cx: &mut Cx<'_>, out: &mut Vec<u8>, reason: FallbackReason) {
        if let Some((_, search)) = self.search.as_ref().filter(|_| reason.shortfall() != Some(Shortfall::Busy)) {
            cx.setup.route.shortfall = search.shortfall(&history(), None, cx.io.now);
        }

        let (code, text) = negotiate::to_wire(&reason);
        out.extend(hello::encode(&Message::Fallback(Fallback { code, text })));
        self.state = State::Leaving(reason, self.endpoint());
    }
}
