//! A channel that has one stream and makes numbered calls, and the hosts behind its address. Times are milliseconds.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::socket::{End, Message};
use crate::channel::outage::{ClientRules, Load, MAX_PATIENCE, Role, ServerRules, Traffic, Trouble, Verdict};

const TICK: u64 = 100;
const LAST_CALL: u64 = 35_000;
const END: u64 = 75_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Outage,
    /// The server's process stops.
    Pause,
    /// From its start on, the packets of earlier connections lead nowhere.
    Replaced,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) role: Role,
    pub(super) outage_timeout: Option<Duration>,
    pub(super) has_heartbeat: bool,
    /// An old peer agrees to nothing, and resets no socket.
    pub(super) is_client_old: bool,
    pub(super) is_server_old: bool,
    /// The mean time between calls.
    pub(super) calls_every: Option<u64>,
    /// Callers give up after about half a second.
    pub(super) abandons: bool,
    pub(super) loss: f64,
    pub(super) faults: Vec<(Fault, Range<u64>)>,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The calls in the order of their handlers.
    pub(super) ran: Vec<u32>,
    pub(super) calls_failed_at: Vec<u64>,
    pub(super) stream_failed_at: Option<u64>,
    /// The calls without an end, and the connections of which only one side has ended.
    pub(super) left_waiting: usize,
}

struct Conn {
    opened: u64,
    client: End,
    server: End,
    client_rules: ClientRules,
    server_rules: ServerRules,
    has_stream: bool,
    takes_calls: bool,
    waiting: Vec<u32>,
    running: Vec<u32>,
}

impl Plan {
    pub(super) fn run(&self, mut random: fastrand::Rng) -> Outcome {
        let start = Instant::now();
        let mut outcome = Outcome::default();
        let mut conns = vec![Conn { has_stream: true, ..self.dial(0, start) }];
        if !self.is_server_old {
            conns[0].client_rules.on_offer(MAX_PATIENCE);
        }
        conns[0].client_rules.on_stream();

        let mut unsent = 0..0;
        for at in (TICK..END).step_by(TICK as usize) {
            let now = start + Duration::from_millis(at);
            let has = |wanted| self.faults.iter().any(|(fault, time)| *fault == wanted && time.contains(&at));
            let (is_cut, is_paused) = (has(Fault::Outage), has(Fault::Pause));

            unsent.end += u32::from(at < LAST_CALL && self.calls_every.is_some_and(|every| random.u64(..every) < TICK));
            if let Some(conn) = conns.last_mut().filter(|conn| conn.takes_calls) {
                for call in unsent.by_ref() {
                    conn.waiting.push(call);
                    conn.client.send(Message::Call(call), now);
                }
            } else if !unsent.is_empty() && !is_cut {
                conns.push(self.dial(at, now));
            }

            for conn in &mut conns {
                let life = conn.opened..=at;
                let is_lost =
                    self.faults.iter().any(|(fault, time)| *fault == Fault::Replaced && life.contains(&time.start));
                let mut passes = || !is_cut && !is_lost && random.f64() >= self.loss;
                conn.client.transmit(&mut conn.server, now, &mut passes);
                conn.server.transmit(&mut conn.client, now, &mut passes);

                if self.abandons && random.u8(..5) == 0 && conn.waiting.pop().is_some() {
                    conn.client_rules.on_abandoned();
                }
                if !conn.client.is_closed && conn.run_client(now) == Verdict::GiveUp {
                    conn.client.close(!self.is_client_old);
                    outcome.calls_failed_at.extend(conn.waiting.drain(..).map(|_| at));
                    outcome.stream_failed_at = outcome.stream_failed_at.or(conn.has_stream.then_some(at));
                }
                if !conn.server.is_closed && !is_paused {
                    conn.run_server(self.is_server_old, &mut outcome.ran, &mut random, now);
                }
            }
        }

        let left = |conn: &Conn| conn.waiting.len() + usize::from(conn.client.is_closed != conn.server.is_closed);
        Outcome { left_waiting: unsent.len() + conns.iter().map(left).sum::<usize>(), ..outcome }
    }

    fn dial(&self, opened: u64, now: Instant) -> Conn {
        let mut client_rules = if self.is_client_old {
            ClientRules::default()
        } else {
            ClientRules::new(self.role, self.outage_timeout, false)
        };
        client_rules.on_hello();
        Conn {
            opened,
            client: End::new(self.has_heartbeat, now),
            server: End::new(self.has_heartbeat, now),
            client_rules,
            server_rules: ServerRules::default(),
            has_stream: false,
            takes_calls: true,
            waiting: Vec::new(),
            running: Vec::new(),
        }
    }
}

impl Conn {
    fn run_client(&mut self, now: Instant) -> Verdict {
        let rules = &mut self.client_rules;
        for message in self.client.read(now) {
            match message {
                Message::Terms(terms) => rules.on_answer(terms),
                Message::Call(call) => self.waiting.retain(|waiting| *waiting != call),
                Message::Ping | Message::Pong => {}
            }
        }
        let has_calls = !self.waiting.is_empty();
        let traffic = Traffic { has_calls, has_streams: self.has_stream, ..Traffic::default() };
        if let Some(terms) = rules.ask(traffic) {
            self.client.send(Message::Terms(terms), now);
        }

        let verdict = if self.client.is_reset || self.client.watch(rules.patience(), now).is_err() {
            Verdict::GiveUp
        } else {
            let trouble = self.client.proto.peer.cut_off().map(|outage| Trouble::Silent(outage.cause));
            trouble.map_or(Verdict::Wait, |trouble| rules.judge(trouble, traffic))
        };
        self.takes_calls &= verdict == Verdict::Wait;
        verdict
    }

    fn run_server(&mut self, is_old: bool, ran: &mut Vec<u32>, random: &mut fastrand::Rng, now: Instant) {
        let rules = &mut self.server_rules;
        for message in self.server.read(now) {
            match message {
                Message::Terms(terms) if !is_old => rules.on_question(terms),
                Message::Call(call) => {
                    ran.push(call);
                    self.running.push(call);
                }
                _ => {}
            }
        }
        if let Some(terms) = rules.answer() {
            self.server.send(Message::Terms(terms), now);
            rules.on_answered();
        }
        if random.u8(..8) == 0 {
            self.running.drain(..).for_each(|call| self.server.send(Message::Call(call), now));
        }

        let load = Load { has_calls: !self.running.is_empty(), has_streams: self.has_stream };
        let has_failed = self.server.is_reset || self.server.watch(rules.patience(), now).is_err();
        if has_failed || (self.server.proto.peer.cut_off().is_some() && rules.verdict(load, false) == Verdict::GiveUp) {
            self.server.close(!is_old);
        }
    }
}
