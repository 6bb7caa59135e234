//! Decides which connection takes the requests of a channel that has one connection, and so keeps their order.
//!
//! Each connection has a [`Gate`], and at most one gate of a channel is between [`Gate::open`] and [`Step::Pass`]. That connection is
//! the *current* one. The next one is a *spare*, which has carried no call, so a better one simply replaces it. Calls that cannot
//! leave wait in the channel's queue, and belong to no connection.
//!
//! The last request of a connection is its *fence*: a frame that no handler takes, so the server refuses it in its turn. That answer shows
//! that all earlier calls have started, and that the messages of byte streams have arrived. The calls need not have ended, so a
//! channel moves even if it is never idle. [`Gate::is_released`] lists the cases in which a channel moves without that answer.

#[cfg(all(test, not(loom)))]
mod tests;

/// Why a channel leaves a connection. A later variant overrides an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Change {
    /// A faster spare is open. Only this change waits for byte streams to end.
    Faster,
    /// The server has asked for it.
    GoAway,
    /// The channel has new credentials, or the server has refused the old ones.
    Credentials,
    /// The [rules for outages](crate::channel::outage::ClientRules::judge) send new calls to another connection.
    Redial,
    /// The connection or the channel has ended.
    End,
}

/// What a connection knows at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct Facts {
    /// The server is not known to be concurrent.
    pub is_ordered: bool,
    /// A request or a message of a byte stream may still arrive at the server.
    pub may_arrive: bool,
    pub has_byte_streams: bool,
    /// A caller has been admitted, and has neither sent nor withdrawn its request.
    pub has_senders: bool,
    /// A call waits in the channel's queue.
    pub has_waiting_call: bool,
    /// A response has shown that the server is not ucrpc.
    pub is_brpc: bool,
    /// The server is paused or cut off.
    pub is_silent: bool,
    /// The connection has no heartbeats, a call has timed out since its last frame, and the fence has waited in vain for a while.
    pub seems_stalled: bool,
    pub has_outage_timeout: bool,
}

/// What a connection must do after [`Gate::review`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Wait,
    SendFence,
    /// Let the spare open its gate.
    Pass,
}

/// A gate may skip phases, but never returns to an earlier one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Phase {
    #[default]
    Spare,
    Open,
    Closing,
    Fenced,
    Answered,
    /// The server was asked to drop the requests of a stuck transfer. It confirms that by ending the connection.
    Leaving,
    Passed,
}

/// Says whether one connection takes requests. Call [`Self::review`] after each event, and when the [`Facts`] change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Gate {
    phase: Phase,
    change: Option<Change>,
}

impl Gate {
    /// Makes a spare the current connection. Returns false if the channel has left it.
    pub fn open(&mut self) -> bool {
        let opens = self.phase == Phase::Spare && self.change.is_none();
        self.advance(opens, Phase::Open)
    }

    fn advance(&mut self, is_due: bool, next: Phase) -> bool {
        if is_due {
            self.phase = self.phase.max(next);
        }
        is_due
    }

    /// Returns true if the connection admits requests.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Returns true if later calls wait for this connection, although it admits none.
    pub fn is_closing(&self) -> bool {
        Phase::Open < self.phase && self.phase < Phase::Passed
    }

    /// Returns true if the fence has left, and later calls wait for its answer.
    pub fn is_fenced(&self) -> bool {
        self.phase == Phase::Fenced
    }

    pub fn has_passed(&self) -> bool {
        self.phase == Phase::Passed
    }

    /// Returns true if a change is wanted or under way.
    pub fn is_changing(&self) -> bool {
        self.change.is_some() && !self.has_passed()
    }

    pub fn request(&mut self, change: Change) {
        self.change = self.change.max(Some(change));
        self.advance(change > Change::Faster && self.is_open(), Phase::Closing);
    }

    /// Withdraws [`Change::Faster`], unless the gate has closed for it.
    pub fn on_spare_lost(&mut self) {
        self.change = self.change.filter(|_| !self.is_open());
    }

    pub fn on_fence_answered(&mut self) {
        self.advance(self.phase == Phase::Fenced, Phase::Answered);
    }

    pub fn on_leaving(&mut self) {
        self.advance(true, Phase::Leaving);
    }

    /// Closes the gate for a faster spare, if no byte stream needs the connection. Call this before each byte stream is admitted, so
    /// that the shortest gap between two of them is enough.
    pub fn use_gap(&mut self, facts: Facts) {
        let is_needed = facts.has_byte_streams && facts.is_ordered;
        self.advance(self.is_open() && self.change.is_some() && !is_needed, Phase::Closing);
    }

    pub fn review(&mut self, facts: Facts) -> Step {
        let Some(change) = self.change.filter(|_| !self.has_passed()) else { return Step::Wait };
        self.use_gap(facts);
        let is_free = matches!(self.phase, Phase::Spare | Phase::Answered) || self.is_released(change, facts);
        if self.advance(is_free && !self.is_open(), Phase::Passed) {
            return Step::Pass;
        }

        // The later the fence leaves, the more messages of an open byte stream it covers.
        let is_due = !facts.has_senders && (!facts.has_byte_streams || facts.has_waiting_call);
        if self.advance(is_due && self.phase == Phase::Closing, Phase::Fenced) { Step::SendFence } else { Step::Wait }
    }

    /// Returns true if later calls need not wait for the answer to a fence. `docs/guarantees.md` lists the same exceptions.
    fn is_released(&self, change: Change, facts: Facts) -> bool {
        match change {
            Change::End => true,
            _ if self.phase == Phase::Leaving => false,
            _ if !facts.may_arrive || !facts.is_ordered => true,
            Change::Redial => true,
            // brpc starts calls in any order.
            Change::Credentials if facts.is_brpc => true,
            // Without heartbeats, new credentials are a program's only way to leave a stalled connection.
            Change::Credentials if facts.seems_stalled => !facts.has_outage_timeout,
            Change::Credentials | Change::GoAway => facts.is_silent && !facts.has_outage_timeout,
            Change::Faster => false,
        }
    }
}
