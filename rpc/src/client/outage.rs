//! Follows the rules for a server that is cut off, which `ucrpc-proto` has in `outage/rules.rs`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ucrpc_transport::__private::outage::{ClientRules, Load, Verdict, set_patience};

use super::connection::Conn;
use crate::wire::outage::OutageFrame;
use crate::{Code, Status};

/// The id under which a question waits for room. No call has it.
const QUESTION: i64 = 0;

impl Conn {
    /// Tells the rules of an event, and acts on it. A question leaves at once, so that it is ahead of a new stream's messages.
    #[cold]
    pub(super) fn update_rules(&self, event: impl FnOnce(&mut ClientRules)) {
        let mut calls = self.calls();
        event(&mut calls.outage);
        set_patience(&self.sender, calls.outage.patience());
        let question = calls.outage.ask();
        drop(calls);

        if let Some(terms) = question {
            // It fails only if the connection has ended.
            let _ = self.send(QUESTION, OutageFrame::Terms(terms).to_frame(), false);
        }
    }

    #[cold]
    pub(super) fn on_outage_frame(&self, frame: OutageFrame) {
        self.update_rules(|rules| match frame {
            OutageFrame::Terms(terms) => rules.on_answer(terms),
            OutageFrame::Offer(patience) => rules.on_offer(patience),
        });
    }

    /// Asks again after an abandoned request, and acts during an outage. Only the reader knows that such a request has left.
    #[inline(never)]
    pub(super) fn review_outage(self: &Arc<Self>, has_question: bool) {
        if has_question {
            self.update_rules(|_| {});
        }

        let Some(cause) = self.streams.outage() else { return };
        // Under the table's lock, no attempt can enter between the verdict and its effect.
        let mut calls = self.calls();
        let load = Load { has_calls: calls.waiting() > 0, has_streams: self.streams.len() > 0 };
        match calls.outage.verdict(cause, load) {
            Verdict::Wait => {}
            Verdict::GiveUp => {
                drop(calls);
                self.streams.give_up();
            }
            Verdict::Redial => {
                self.retired.store(true, Ordering::Release);
                calls.end_if_idle();
                drop(calls);
                self.subchannel.forget(self, Status::new(Code::ETIMEDOUT, "the server cannot be reached"));
            }
        }
    }
}
