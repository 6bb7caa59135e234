//! One task on a channel with one connection, and an ordered server. Only [`Gate`] and [`ClientRules`] decide what the channel does.
//!
//! The checks know guarantee 3 of `docs/guarantees.md` with its exceptions, and nothing of the state of those two.

use crate::channel::gate::{Change, Facts, Gate, Step};
use crate::channel::outage::{Cause, ClientRules, PATIENCE, Role, Terms, Traffic, Trouble, Verdict};

/// Calls and messages share one series of numbers, in the order in which the task has started them.
type Number = u8;

const NUMBERS: Number = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Settings {
    pub(super) has_outage_timeout: bool,
    pub(super) has_heartbeats: bool,
    pub(super) is_ucrpc: bool,
}

/// What happens to the current connection, or to the path below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Fault {
    SilentHost,
    SilentPath,
    Stuck,
    Paused,
    /// The server is paused, a call has timed out, and another process answers.
    Superseded,
    /// A connection without heartbeats carries nothing, and a call has timed out.
    Stalled,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Call,
    /// The caller that the connection has admitted sends its request.
    Send,
    /// That caller finds no room, and joins the queue.
    Withdraw,
    /// The task sends a message on its byte stream, which it opens if necessary.
    Message,
    CloseStream,
    /// The task drops its oldest call that has left.
    Cancel,
    /// A faster spare opens.
    Faster,
    SpareLost,
    GoAway,
    Token,
    /// The reader runs. It may be late by any number of other events.
    Review,
    /// The reader sends the head of the queue.
    Drain,
    /// The server reads and answers the next frame.
    Deliver,
    /// The server confirms that it has dropped all requests.
    Confirm,
    Fail(Fault),
    Recover,
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Frame {
    /// With whether its caller waits.
    Request(Number, bool),
    Message(Number),
    Fence,
    Question(Terms),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Conn {
    gate: Gate,
    rules: ClientRules,
    wire: Vec<Frame>,
    admitted: Option<Number>,
    has_byte_stream: bool,
    has_got_go_away: bool,
    has_old_token: bool,
    has_sent_fence: bool,
    is_leaving: bool,
    fault: Option<Fault>,
}

/// A connection that the channel has left needs no state: either nothing can arrive on it, or an exception covers all that can.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    settings: Settings,
    conn: Conn,
    queue: Vec<Number>,
    started: Number,
    /// The highest number of a call that has started on the server.
    latest: Option<Number>,
}

impl Conn {
    fn new(settings: Settings) -> Self {
        let mut rules = ClientRules::new(Role::Single, settings.has_outage_timeout.then_some(PATIENCE), false);
        rules.on_hello();
        let mut gate = Gate::default();
        assert!(gate.open());
        let (wire, admitted, fault) = Default::default();
        let [has_byte_stream, has_got_go_away, has_old_token, has_sent_fence, is_leaving] = [false; 5];
        Self {
            gate,
            rules,
            wire,
            admitted,
            has_byte_stream,
            has_got_go_away,
            has_old_token,
            has_sent_fence,
            is_leaving,
            fault,
        }
    }

    fn traffic(&self) -> Traffic {
        Traffic {
            has_calls: self.admitted.is_some() || self.wire.iter().any(|it| matches!(it, Frame::Request(_, true))),
            has_streams: self.has_byte_stream,
            has_byte_streams: self.has_byte_stream,
            is_ordered: true,
        }
    }

    fn is_silent(&self) -> bool {
        self.fault.is_some_and(|fault| !matches!(fault, Fault::Stuck | Fault::Stalled))
    }

    fn send(&mut self, number: Number) -> Result<(), String> {
        self.wire.push(Frame::Request(number, true));
        if self.has_sent_fence { Err(format!("call {number} follows the fence")) } else { Ok(()) }
    }
}

impl World {
    pub(super) fn new(settings: Settings) -> Self {
        Self { settings, conn: Conn::new(settings), queue: Vec::new(), started: 0, latest: None }
    }

    /// The events that are possible now.
    pub(super) fn events(&self) -> Vec<Event> {
        use Event::*;
        let mut events = vec![Faster, SpareLost, GoAway, Token, Review, Drain, End];
        match self.conn.admitted {
            Some(_) => events.extend([Send, Withdraw]),
            None if self.started < NUMBERS => events.extend([Call, Message, CloseStream, Cancel]),
            None => events.extend([CloseStream, Cancel]),
        }
        if self.conn.is_leaving {
            events.extend([Deliver, Confirm]);
        }
        match self.conn.fault {
            Some(_) => events.push(Recover),
            None if self.settings.has_heartbeats => {
                let faults = [Fault::SilentHost, Fault::SilentPath, Fault::Stuck, Fault::Paused, Fault::Superseded];
                events.extend(faults.map(Fail).into_iter().chain([Deliver]));
            }
            None => events.extend([Fail(Fault::Stalled), Deliver]),
        }
        events
    }

    pub(super) fn apply(&mut self, event: Event) -> Result<(), String> {
        let conn = &mut self.conn;
        let takes_requests = conn.gate.is_open() && !conn.rules.is_holding();
        match event {
            Event::Call => {
                if takes_requests && self.queue.is_empty() {
                    conn.admitted = Some(self.started);
                } else {
                    self.queue.push(self.started);
                }
                self.started += 1;
            }
            Event::Send => conn.admitted.take().map_or(Ok(()), |number| conn.send(number))?,
            Event::Withdraw => self.queue.extend(conn.admitted.take()),
            Event::Drain if takes_requests && !self.queue.is_empty() => conn.send(self.queue.remove(0))?,
            Event::Drain => {}
            Event::Message => self.message(),
            Event::CloseStream => conn.has_byte_stream = false,
            Event::Cancel => {
                if let Some(Frame::Request(_, waits)) =
                    conn.wire.iter_mut().find(|it| matches!(it, Frame::Request(_, true)))
                {
                    *waits = false;
                    conn.rules.on_abandoned();
                }
            }
            Event::Faster => conn.gate.request(Change::Faster),
            Event::SpareLost => conn.gate.on_spare_lost(),
            Event::GoAway => {
                conn.has_got_go_away = true;
                conn.gate.request(Change::GoAway);
            }
            Event::Token => {
                conn.has_old_token = true;
                conn.gate.request(Change::Credentials);
            }
            Event::Review => self.review()?,
            Event::Deliver => self.deliver()?,
            Event::Confirm if conn.wire.iter().any(|it| matches!(it, Frame::Message(_))) => {
                return Err("the channel has had a message dropped".into());
            }
            Event::Confirm | Event::End => self.end()?,
            Event::Fail(fault) => conn.fault = Some(fault),
            Event::Recover => {
                conn.fault = None;
                conn.rules.on_recovery();
            }
        }
        Ok(())
    }

    /// Lets the network recover, and the server read everything. No call may wait then, although a byte stream may stay open.
    pub(super) fn recover(mut self) -> Result<(), String> {
        for event in [Event::Recover, Event::Send] {
            self.apply(event)?;
        }
        for _ in 0..4 * NUMBERS {
            if self.queue.is_empty() && self.conn.wire.is_empty() {
                return Ok(());
            }
            let answer = if self.conn.is_leaving { Event::Confirm } else { Event::Deliver };
            [Event::Review, Event::Drain, answer].into_iter().try_for_each(|event| self.apply(event))?;
        }
        Err(format!("{:?} and {:?} wait for ever", self.queue, self.conn.wire))
    }

    fn facts(&self) -> Facts {
        let conn = &self.conn;
        let traffic = self.conn.traffic();
        Facts {
            is_ordered: true,
            may_arrive: traffic.has_calls || conn.rules.has_backlog(),
            has_byte_streams: conn.has_byte_stream,
            has_senders: conn.admitted.is_some(),
            has_waiting_call: !self.queue.is_empty(),
            is_brpc: !self.settings.is_ucrpc,
            is_silent: conn.is_silent(),
            seems_stalled: conn.fault == Some(Fault::Stalled) && conn.gate.is_fenced(),
            has_outage_timeout: self.settings.has_outage_timeout,
        }
    }

    /// Opening a stream is a call, so it succeeds only on a connection that works and has delivered all requests.
    fn message(&mut self) {
        if !self.conn.has_byte_stream {
            let is_busy = self.conn.wire.iter().any(|it| matches!(it, Frame::Request(..) | Frame::Message(_)));
            let facts = self.facts();
            self.conn.gate.use_gap(facts);
            if is_busy || !self.queue.is_empty() || self.conn.fault.is_some() || !self.conn.gate.is_open() {
                return;
            }
            self.conn.has_byte_stream = true;
            self.conn.rules.on_byte_stream();
            self.conn.rules.on_stream();
        }
        // After a forced change, the messages of an open stream have no order once a call has started.
        let has_order = self.queue.is_empty() || !(self.conn.has_got_go_away || self.conn.has_old_token);
        if has_order {
            self.conn.wire.push(Frame::Message(self.started));
        }
        self.started += 1;
    }

    fn deliver(&mut self) -> Result<(), String> {
        match (!self.conn.wire.is_empty()).then(|| self.conn.wire.remove(0)) {
            Some(Frame::Fence) => self.conn.gate.on_fence_answered(),
            Some(Frame::Question(terms)) => self.conn.rules.on_answer(terms),
            Some(Frame::Request(number, _) | Frame::Message(number)) if self.latest > Some(number) => {
                return Err(format!("call {:?} has passed {number}", self.latest));
            }
            Some(Frame::Request(number, _)) => self.latest = Some(number),
            Some(Frame::Message(_)) | None => {}
        }
        Ok(())
    }

    /// Whatever has left on a connection may still arrive after its end, or never. A request that has not left takes the next one.
    fn end(&mut self) -> Result<(), String> {
        self.conn.gate.request(Change::End);
        let facts = self.facts();
        if self.conn.gate.review(facts) != Step::Pass {
            return Err("calls wait for a connection that has ended".into());
        }
        self.queue.extend(std::mem::replace(&mut self.conn, Conn::new(self.settings)).admitted);
        Ok(())
    }

    fn review(&mut self) -> Result<(), String> {
        let traffic = self.conn.traffic();
        let conn = &mut self.conn;
        conn.wire.extend(conn.rules.ask(traffic).map(Frame::Question));
        let trouble = match conn.fault {
            Some(Fault::SilentHost) => Some(Trouble::Silent(Cause::Host)),
            _ if conn.is_leaving => None,
            Some(Fault::SilentPath) => Some(Trouble::Silent(Cause::Path)),
            Some(Fault::Stuck) => Some(Trouble::Stuck { are_repeatable: conn.admitted.is_none(), can_leave: true }),
            Some(Fault::Superseded) => Some(Trouble::Superseded),
            Some(Fault::Paused | Fault::Stalled) | None => None,
        };
        let is_under_way = |it: &Frame| matches!(it, Frame::Request(..) | Frame::Message(_));
        match trouble.map_or(Verdict::Wait, |trouble| conn.rules.judge(trouble, traffic)) {
            Verdict::Wait => {}
            Verdict::Redial => conn.gate.request(Change::Redial),
            Verdict::GiveUp if conn.fault == Some(Fault::Stuck) => {
                conn.is_leaving = true;
                conn.gate.on_leaving();
                conn.gate.request(Change::Redial);
            }
            Verdict::GiveUp if self.settings.has_outage_timeout && conn.wire.iter().any(is_under_way) => {
                return Err(format!("the channel has given {:?} up in spite of `outage_timeout`", conn.wire));
            }
            Verdict::GiveUp => return self.end(),
        }

        let facts = self.facts();
        match self.conn.gate.review(facts) {
            Step::Wait => {}
            Step::SendFence => {
                self.conn.has_sent_fence = true;
                self.conn.wire.push(Frame::Fence);
            }
            Step::Pass if self.is_exception() || !self.conn.wire.iter().any(is_under_way) && !facts.has_senders => {
                self.conn = Conn::new(self.settings);
            }
            Step::Pass => return Err(format!("later calls may pass {:?}", self.conn.wire)),
        }
        Ok(())
    }

    /// Returns true if the manual lets new calls leave the connection without their order.
    fn is_exception(&self) -> bool {
        let conn = &self.conn;
        let leaves_silence = match conn.fault {
            _ if (conn.has_got_go_away || conn.has_old_token) && conn.is_silent() => true,
            Some(Fault::SilentHost) => true,
            Some(Fault::Stalled) => conn.has_old_token,
            Some(Fault::Superseded) => !conn.has_byte_stream,
            _ => false,
        };
        let is_unheeded = conn.has_old_token && !self.settings.is_ucrpc;
        !conn.is_leaving && (is_unheeded || leaves_silence && !self.settings.has_outage_timeout)
    }
}
