//! The attempt that has opened a stream. It lasts until the stream ends, and tells the server's records how that went.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::balance::choice::Load;
use super::balance::{Outcome, outcome_of};
use super::subchannel::{Picked, Subchannel};
use crate::{Code, Origin, Status};

/// The record of an open stream at its server. It must be ended with [`Self::end`].
pub(super) struct StreamAttempt {
    /// Weak, because a subchannel holds its newest connection, which need not be the stream's.
    subchannel: Weak<Subchannel>,
    pub(super) server: Arc<str>,
    /// `None` outside a cluster.
    load: Option<Arc<Load>>,
    began: Instant,
    /// The time to the opening response, or to the first message once that has been measured.
    latency: Duration,
    has_reported_latency: bool,
    /// The reader has found no message at least once, so the first one is read when it arrives.
    has_waited: bool,
    has_message: bool,
    is_probe: bool,
    key: u16,
    is_addressed: bool,
}

impl StreamAttempt {
    /// Takes over the records of the attempt that `began` on `picked`, and whose response has just opened a stream.
    pub(super) fn new(picked: &mut Picked, began: Instant) -> Self {
        let subchannel = &picked.conn.subchannel;
        let counted = picked.is_timed.take().zip(subchannel.membership.as_ref());
        Self {
            subchannel: Arc::downgrade(subchannel),
            server: subchannel.name.clone(),
            is_probe: counted.is_some_and(|(is_timed, member)| member.load.open_stream(is_timed)),
            load: counted.map(|(_, member)| member.load.clone()),
            began,
            latency: began.elapsed(),
            has_reported_latency: false,
            has_waited: false,
            has_message: false,
            key: picked.key,
            is_addressed: picked.is_addressed,
        }
    }

    /// Tells the server's records the latency that is known so far, unless they have one from this stream. If the client streams, it
    /// calls this at the opening, because the time to the first message then depends on the requests.
    pub(super) fn report_latency(&mut self) {
        if std::mem::replace(&mut self.has_reported_latency, true) {
            return;
        }
        let nanos = self.latency.as_nanos() as u64;
        self.load.iter().for_each(|load| load.note_stream_latency(nanos));
        self.subchannel.upgrade().inspect(|subchannel| subchannel.health.note_latency(nanos));
    }

    #[inline]
    pub(super) fn note_wait(&mut self) {
        self.has_waited = true;
    }

    #[inline]
    pub(super) fn note_message(&mut self) {
        if !self.has_message {
            self.note_first_message();
        }
    }

    #[cold]
    fn note_first_message(&mut self) {
        // A reader that comes late cannot tell when the message arrived, and its own delay is not the server's.
        if self.has_waited && !self.has_reported_latency {
            self.latency = self.began.elapsed();
        }
        self.has_message = true;
        self.report_latency();
    }

    /// The outcome if the caller has ended the stream.
    pub(super) fn given_up(&self) -> Outcome {
        if self.has_message { Outcome::Answered } else { Outcome::Cancelled }
    }

    /// What the stream's `result` says about its server.
    pub(super) fn outcome(&self, result: Result<(), &Status>) -> Outcome {
        let Err(status) = result else { return Outcome::Answered };
        match (status.origin(), status.code()) {
            (Origin::Connection, _) => Outcome::Failed,
            // Either side may be the first to notice the caller's deadline.
            (_, Code::ERPCTIMEDOUT) if self.has_message => self.given_up(),
            // The last of these is a reset, with which a server ends a stream without a status.
            (Origin::Local, Code::ERPCTIMEDOUT | Code::ERESPONSE | Code::ECONNRESET) => Outcome::Failed,
            (Origin::Local, _) => self.given_up(),
            _ => outcome_of(status, true),
        }
    }

    pub(super) fn end(mut self, outcome: Outcome) {
        match outcome {
            Outcome::Answered => self.report_latency(),
            // The first message would have taken even longer.
            Outcome::Cancelled if self.has_waited && !self.has_reported_latency => self.latency = self.began.elapsed(),
            _ => {}
        }
        self.subchannel.upgrade().inspect(|subchannel| subchannel.health.note(outcome, None));
        let outcome = if self.is_addressed { outcome.of_chosen_server() } else { outcome };
        if let Some(load) = &self.load {
            load.end_stream(self.is_probe, outcome, self.latency.as_nanos() as u64, self.key);
        }
    }
}
