//! Follows the rules for a client that is cut off, which `ucrpc-proto` has in `outage/rules.rs`.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::outage::{Load, MAX_PATIENCE, Terms, Verdict, stuck_error};
use ucrpc_transport::__private::peer;
use ucrpc_transport::SendError;

use super::{Session, State};
use crate::call::shutdown::ServerPhase;
use crate::server::prpc::replies::Replies;
use crate::server::prpc::tasks::CallTasks;
use crate::wire::outage::{OutageFrame, first_terms};

/// How long a client that leaves has to close its connection. The server does not close first, because the end of a side connection or of an
/// endpoint could overtake its confirmation.
const LEAVE_GRACE: Duration = Duration::from_secs(3);

impl Session {
    /// Drops the requests of a client that leaves a stuck transfer, confirms that, and waits for the end of the connection.
    #[cold]
    pub(super) fn poll_left(&mut self, tasks: &mut CallTasks, cx: &mut Context<'_>) -> Poll<()> {
        let until = if let State::Left(until) = self.state { until } else { self.let_leave(tasks) };
        if !self.sender.is_open() {
            return Poll::Ready(());
        }
        self.alarm.poll(&tasks.replies.streams.dispatcher, Some(until), cx).map(|()| self.sender.abort())
    }

    /// Returns the end of the client's grace.
    fn let_leave(&mut self, tasks: &mut CallTasks) -> Instant {
        let until = Instant::now() + LEAVE_GRACE;
        self.enter(State::Left(until));
        self.parked = None;
        tasks.cancel_all(&stuck_error().into(), false);
        peer(&self.sender).confirm_leave();
        until
    }

    fn may_wait(&self, replies: &Replies) -> bool {
        replies.is_ucrpc && !self.server.has_own_keepalive && peer(&self.sender).can_be_cut_off()
    }

    /// Grants the terms that a client has put into its first request, which may still be arriving.
    pub(super) fn heed_first_terms(&mut self) {
        let Some(terms) = first_terms(peer(&self.sender).first_bytes()) else { return };
        if self.server.has_own_keepalive || !peer(&self.sender).can_be_cut_off() {
            return;
        }

        let rules = self.outage.insert(Box::default());
        rules.on_question(terms);
        // The client has no question open, so it learns of the grant by an offer.
        rules.on_answered();
        peer(&self.sender).set_patience(rules.patience());
        _ = self.sender.try_send(OutageFrame::Offer(rules.patience()).to_frame());
    }

    /// The client's first stream is about to open.
    #[cold]
    pub(super) fn offer_to_wait(&mut self, replies: &Replies) {
        if self.may_wait(replies) {
            self.outage = Some(Box::default());
            // If there is no room, the answer to the client's question says the same.
            _ = self.sender.try_send(OutageFrame::Offer(MAX_PATIENCE).to_frame());
        }
    }

    /// The client asks this side to wait through outages.
    #[cold]
    pub(super) fn on_terms(&mut self, terms: Terms, replies: &Replies) {
        if !self.may_wait(replies) {
            return;
        }

        let rules = self.outage.get_or_insert_default();
        rules.on_question(terms);
        peer(&self.sender).set_patience(rules.patience());
        replies.streams.wake_task();
    }

    /// Answers that question, and acts during an outage.
    pub(super) fn poll_outage(&mut self, tasks: &CallTasks, cx: &mut Context<'_>) {
        // Requests may lie unread then. After the outage, they would run behind the calls of the client's next connection.
        let is_held_up = self.holds_a_request() || self.backpressure.is_on() || !tasks.replies.is_flushed();
        let Some(rules) = &mut self.outage else { return };
        let streams = &tasks.replies.streams;
        while let Some(terms) = rules.answer() {
            match self.sender.try_send(OutageFrame::Terms(terms).to_frame()) {
                Err(SendError::Full(_)) if self.sender.poll_ready(cx).is_pending() => break,
                Err(SendError::Full(_)) => {}
                _ => rules.on_answered(),
            }
        }

        if streams.outage().is_some() {
            let load = Load { has_calls: is_held_up || tasks.has_unary_call(), has_streams: streams.len() > 0 };
            if rules.verdict(load, self.server.life.phase() != ServerPhase::Running) == Verdict::GiveUp {
                streams.give_up();
            }
        }
    }
}
