//! How a channel and a server agree to wait through outages, and what each end of a connection does during one.
//!
//! The client *asks* when it first has something that may wait, and so promises to reset a socket that it gives up. The server
//! answers in its turn, unless it does not wait. An answer thus also shows that all earlier requests have started, so the client asks
//! again whenever a caller has abandoned one, or its byte streams have closed.
//!
//! The first answer may wait for seconds behind the messages of a stream. So a server *offers* to wait before its first stream opens.

use std::time::Duration;

use super::{Cause, MAX_PATIENCE, PATIENCE};

/// What a client asks for, or a server grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Terms {
    pub patience: Duration,
    /// Calls wait too.
    pub covers_calls: bool,
}

/// What a client's connection belongs to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Role {
    /// A channel to one address, whose calls start in order.
    #[default]
    Single,
    /// A cluster, which sends new calls to its other servers.
    Cluster,
    /// tonic's tunnel, whose calls count as streams and have no order.
    Tunnel,
}

/// What uses a client's connection at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct Traffic {
    /// Calls wait for their answers.
    pub has_calls: bool,
    pub has_streams: bool,
    pub has_byte_streams: bool,
    /// The channel's later calls must start after those of this connection.
    pub is_ordered: bool,
}

/// Why a client's connection may have to give way to another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// The server is cut off.
    Silent(Cause),
    /// A transfer over RDMA is stuck. The card may still succeed, so this fails no call and no stream.
    Stuck {
        /// All waiting calls can be sent again on the next connection.
        are_repeatable: bool,
        /// The server would confirm the end of the connection, without which a request could still start.
        can_leave: bool,
    },
    /// The server is paused, a call has timed out meanwhile, and another process answers at its address.
    Superseded,
}

/// What waits on a server's connection.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    pub has_calls: bool,
    pub has_streams: bool,
}

/// What to do with a connection whose peer is cut off. Ask again when its load changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    GiveUp,
    Wait,
    /// What has begun waits, and new calls take another connection.
    Redial,
}

/// How far the client's last question has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Question {
    #[default]
    Unasked,
    Open,
    Answered,
}

/// What may still arrive at the server, although no caller waits for it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Backlog {
    requests: bool,
    messages: bool,
}

/// The client's end. The default never waits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ClientRules {
    role: Role,
    wish: Option<Terms>,
    /// Something has begun that may wait.
    is_wanted: bool,
    /// The server is known to be ucrpc, so it must agree. brpc's servers never give a client up so early.
    is_ucrpc: bool,
    granted: Duration,
    question: Question,
    /// The channel wishes that calls wait, even if this connection cannot be cut off.
    covers_calls: bool,
    /// What has left after the last question, and what the answer to the open one will confirm.
    unasked: Backlog,
    asked: Backlog,
    is_holding: bool,
}

impl ClientRules {
    /// `outage_timeout` and `has_own_keepalive` are what the program has set.
    pub fn new(role: Role, outage_timeout: Option<Duration>, has_own_keepalive: bool) -> Self {
        let wish = match outage_timeout {
            Some(Duration::ZERO) => None,
            Some(timeout) => Some(Terms { patience: timeout.min(MAX_PATIENCE), covers_calls: true }),
            None if has_own_keepalive || role == Role::Cluster => None,
            None => Some(Terms { patience: PATIENCE, covers_calls: role == Role::Tunnel }),
        };
        let covers_calls = wish.is_some_and(|wish| wish.covers_calls);
        Self { role, wish, covers_calls, is_wanted: covers_calls, ..Self::default() }
    }

    /// The connection cannot wait through an outage, so it asks for nothing.
    pub fn never_ask(&mut self) {
        self.wish = None;
        self.is_wanted = false;
    }

    /// The patience that the first request states, if calls wait and the server has not said yet that it is ucrpc. A question could
    /// only follow that request, and so would not cover it.
    pub fn first_terms(&self) -> Option<Duration> {
        self.wish
            .filter(|wish| wish.covers_calls && self.role != Role::Tunnel && !self.is_ucrpc)
            .map(|wish| wish.patience)
    }

    /// The server has turned out to be ucrpc.
    pub fn on_hello(&mut self) {
        self.is_ucrpc = true;
    }

    /// A stream has opened.
    pub fn on_stream(&mut self) {
        self.is_wanted = self.wish.is_some();
    }

    pub fn on_byte_stream(&mut self) {
        self.unasked.messages = self.role == Role::Single;
    }

    /// A caller no longer waits for a request that may have left.
    pub fn on_abandoned(&mut self) {
        self.unasked.requests = self.role == Role::Single;
    }

    /// Returns true if a request or a message may still arrive at the server, although no caller waits for it.
    pub fn has_backlog(&self) -> bool {
        [self.unasked, self.asked] != [Backlog::default(); 2]
    }

    /// Returns true if calls wait through outages too.
    pub fn covers_calls(&self) -> bool {
        self.covers_calls
    }

    /// Returns false as long as there is neither a question nor any patience.
    pub fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// Returns true if a question could leave now.
    pub fn may_ask(&self) -> bool {
        self.question != Question::Open && self.is_wanted && self.is_ucrpc
    }

    /// What to send to the server now, behind all requests that have left.
    pub fn ask(&mut self, traffic: Traffic) -> Option<Terms> {
        // An open byte stream may send behind the question.
        let backlog = Backlog { messages: self.unasked.messages && !traffic.has_byte_streams, ..self.unasked };
        let is_useful = backlog != Backlog::default() || self.question == Question::Unasked;
        let wish = self.wish.filter(|_| self.may_ask() && is_useful)?;
        self.unasked = Backlog { requests: false, messages: self.unasked.messages && !backlog.messages };
        self.question = Question::Open;
        self.asked = backlog;
        Some(wish)
    }

    /// The server would grant this much.
    pub fn on_offer(&mut self, patience: Duration) {
        self.granted = patience;
    }

    pub fn on_answer(&mut self, terms: Terms) {
        if self.question != Question::Unasked {
            self.question = Question::Answered;
            self.asked = Backlog::default();
            self.granted = terms.patience;
        }
    }

    /// How long the connection may be cut off.
    pub fn patience(&self) -> Duration {
        let own = self.wish.filter(|_| self.is_wanted).map_or(Duration::ZERO, |wish| wish.patience);
        if self.is_ucrpc { own.min(self.granted) } else { own }
    }

    /// Returns true while the path is silent with messages under way. Requests then stay unsent: one on this connection would fail
    /// the messages, and one on another connection would pass them.
    pub fn is_holding(&self) -> bool {
        self.is_holding
    }

    /// The server is no longer cut off.
    pub fn on_recovery(&mut self) {
        self.is_holding = false;
    }

    /// Decides what a connection in trouble does. Ask again when its traffic changes, and let no call enter before the verdict has its
    /// effect. For a stuck transfer, [`Verdict::GiveUp`] means asking the server to end the connection.
    pub fn judge(&mut self, trouble: Trouble, traffic: Traffic) -> Verdict {
        let Self { role, covers_calls, unasked, asked, .. } = *self;
        let has_requests = traffic.has_calls || unasked.requests || asked.requests;
        let has_messages = unasked.messages || asked.messages;

        match trouble {
            _ if self.is_holding => Verdict::Wait,
            Trouble::Silent(cause) => match role {
                Role::Tunnel | Role::Cluster if !traffic.has_calls && !traffic.has_streams => Verdict::GiveUp,
                Role::Tunnel => Verdict::Redial,
                Role::Cluster => Verdict::Wait,
                Role::Single if covers_calls && (has_requests || has_messages || cause != Cause::Path) => Verdict::Wait,
                Role::Single if has_requests => Verdict::GiveUp,
                Role::Single if has_messages && cause == Cause::Path && traffic.is_ordered => {
                    self.is_holding = true;
                    Verdict::Wait
                }
                Role::Single if traffic.has_streams => Verdict::Redial,
                Role::Single => Verdict::GiveUp,
            },
            Trouble::Stuck { are_repeatable, can_leave } => {
                let keeps_calls = traffic.has_calls && (covers_calls || !are_repeatable);
                match (has_requests, !can_leave || traffic.has_streams || keeps_calls) {
                    _ if has_messages => Verdict::Wait,
                    (true, false) => Verdict::GiveUp,
                    (true, true) if role == Role::Single => Verdict::Wait,
                    _ => Verdict::Redial,
                }
            }
            Trouble::Superseded if role != Role::Tunnel && (covers_calls || traffic.has_byte_streams) => Verdict::Wait,
            Trouble::Superseded => Verdict::Redial,
        }
    }
}

/// The server's end.
#[derive(Debug, Default)]
pub struct ServerRules {
    granted: Option<Terms>,
    owes_answer: bool,
}

impl ServerRules {
    /// A server with a keepalive of its own does not call this.
    pub fn on_question(&mut self, terms: Terms) {
        self.granted = Some(Terms { patience: terms.patience.min(MAX_PATIENCE), ..terms });
        self.owes_answer = true;
    }

    /// What to send to the client. Call [`Self::on_answered`] then.
    pub fn answer(&self) -> Option<Terms> {
        self.granted.filter(|_| self.owes_answer)
    }

    pub fn on_answered(&mut self) {
        self.owes_answer = false;
    }

    /// How long the connection may be cut off.
    pub fn patience(&self) -> Duration {
        self.granted.map_or(Duration::ZERO, |terms| terms.patience)
    }

    /// A server also waits without any load, because the end of a stream or a request may be under way.
    pub fn verdict(&self, load: Load, is_stopping: bool) -> Verdict {
        match self.granted {
            _ if is_stopping && !load.has_calls && !load.has_streams => Verdict::GiveUp,
            Some(terms) if terms.covers_calls || !load.has_calls => Verdict::Wait,
            _ => Verdict::GiveUp,
        }
    }
}
