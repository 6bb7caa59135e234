//! A TCP socket with Linux's backoff and probes, and the connection that watches it as the transport does.

use std::time::{Duration, Instant};

use crate::{
    Keepalive, Result,
    channel::outage::{Acknowledgements, Answers, Cause, MAX_PATIENCE, Terms},
    connection::{
        Agreed, Connection, Settings,
        peer::{PeerAction, Sign},
    },
};

const FIRST_RTO: Duration = Duration::from_millis(200);
/// A second, and the timer is a little late.
const PROBE_AFTER: Duration = Duration::from_millis(1100);

#[derive(Debug, Clone, Copy)]
pub(super) enum Message {
    Ping,
    Pong,
    Terms(Terms),
    /// A request or its response.
    Call(u32),
}

pub(super) struct End {
    pub(super) proto: Connection<()>,
    answers: Answers,
    pub(super) is_closed: bool,
    /// The peer's kernel has answered with a reset.
    pub(super) is_reset: bool,
    unacked: Vec<Message>,
    arrived: Vec<Message>,
    heard: Instant,
    /// When the next packet leaves. It is a probe if there is no data.
    sends_at: Instant,
    rto: Duration,
    is_unanswered: bool,
}

impl End {
    pub(super) fn new(has_heartbeat: bool, now: Instant) -> Self {
        let keepalive = Some(Keepalive::default());
        let settings = Settings { keepalive, pause_timeout: Some(MAX_PATIENCE), ..Settings::default() };
        let mut proto = Connection::new(&settings, now);
        proto.open(Agreed { has_goodbye: has_heartbeat, ..Agreed::default() }, now);
        Self {
            proto,
            answers: Answers::new(keepalive.filter(|_| !has_heartbeat), now),
            is_closed: false,
            is_reset: false,
            unacked: Vec::new(),
            arrived: Vec::new(),
            heard: now,
            sends_at: now + PROBE_AFTER,
            rto: FIRST_RTO,
            is_unanswered: false,
        }
    }

    pub(super) fn send(&mut self, message: Message, now: Instant) {
        if self.unacked.is_empty() {
            self.sends_at = now;
        }
        self.unacked.push(message);
    }

    /// Without a reset, the kernel goes on repeating what it has.
    pub(super) fn close(&mut self, resets: bool) {
        self.is_closed = true;
        if resets {
            self.unacked.clear();
        }
    }

    /// Lets the kernel send a packet if one is due.
    pub(super) fn transmit(&mut self, peer: &mut Self, now: Instant, passes: impl FnOnce() -> bool) {
        if now < self.sends_at || (self.is_closed && self.unacked.is_empty()) {
            return;
        }

        self.sends_at = now + PROBE_AFTER;
        self.is_unanswered = !passes();
        if self.is_unanswered {
            if !self.unacked.is_empty() {
                self.sends_at = now + self.rto;
                self.rto *= 2;
            }
            return;
        }

        if !self.unacked.is_empty() {
            peer.heard = now;
        }
        peer.arrived.append(&mut self.unacked);
        self.is_reset |= peer.is_closed;
        self.heard = now;
        self.rto = FIRST_RTO;
    }

    pub(super) fn read(&mut self, now: Instant) -> Vec<Message> {
        let messages = std::mem::take(&mut self.arrived);
        for message in &messages {
            self.proto.heard(now);
            if matches!(message, Message::Ping) {
                self.send(Message::Pong, now);
            }
        }
        messages
    }

    pub(super) fn watch(&mut self, patience: Duration, now: Instant) -> Result<()> {
        let silence = now - self.heard;
        let is_probed = self.is_unanswered && self.unacked.is_empty();
        let acks = Acknowledgements { owed: (self.is_unanswered && !is_probed).then_some(silence), is_probed, silence };

        if self.answers.is_due(now) {
            match self.answers.judge(acks, Keepalive::default(), now) {
                Ok(true) => self.sends_at = now,
                Ok(false) => {}
                Err(error) => self.proto.peer.on_cut_off(Cause::Host, error, now),
            }
        }
        if !self.proto.peer.has_heartbeat() && self.proto.peer.cut_off().is_some_and(|outage| self.heard > outage.since)
        {
            self.proto.peer.on_host_back();
        }

        self.proto.on_time(now, false);
        while let Some(action) = self.proto.peer.on_time(patience, now) {
            match action {
                PeerAction::Ping(_) => {
                    self.send(Message::Ping, now);
                    break;
                }
                PeerAction::Look(_) => {
                    if is_probed {
                        self.sends_at = now;
                    }
                    self.proto.peer.on_sign(
                        if self.is_unanswered { Sign::Unreachable } else { Sign::Paused },
                        false,
                        now,
                    )?;
                }
                PeerAction::GiveUp(error) => return Err(error),
            }
        }
        Ok(())
    }
}
