//! Applies the [policy for windows](ucrpc_transport::__private::window) to the credit of a connection over TCP.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use ucrpc_transport::__private::window::{Account, Note, Reader, distance, unsent};

use super::{CREDIT, Credit, Ledger, Writers};
use crate::wire::control::Control;

impl Credit {
    /// The peer has refunded `total` bytes in all. Returns the streams that have waited.
    pub(super) fn on_refund(&self, total: u64) -> Vec<i64> {
        let (mut writers, sender) = (self.writers.lock(), &self.outlet.sender);
        writers.refunded = writers.refunded.max(total);
        if !writers.waiting.is_empty() && distance(sender).is_some() {
            self.tell(writers.policy.on_unblocked(total, || unsent(sender)));
        }
        self.set_limit(&mut writers)
    }

    /// The peer has changed the size of the credit. Returns the streams that have waited.
    pub(super) fn on_resize(&self, scale: u64) -> Vec<i64> {
        let mut writers = self.writers.lock();
        writers.confirmation = writers.policy.on_resize(scale);
        self.set_limit(&mut writers)
    }

    fn set_limit(&self, writers: &mut Writers) -> Vec<i64> {
        let limit = writers.refunded + writers.policy.window();
        self.limit.store(limit, SeqCst);
        self.tell(writers.confirmation.take_if(|_| self.taken.load(SeqCst) <= limit));

        let mut waiting = Vec::from_iter(writers.waiting.iter().map(|(stream, ticket)| (*ticket, *stream)));
        waiting.sort_unstable();
        waiting.into_iter().map(|(_, stream)| stream).collect()
    }

    /// The peer asks for more credit.
    pub(super) fn on_limited(&self) {
        let Some(distance) = distance(&self.outlet.sender).filter(|_| self.terms.may_grow) else { return };
        let new = || Reader::new(CREDIT, Account::new(self.budget.reserve.clone(), distance));
        self.ledger.lock().policy.get_or_insert_with(new).on_limited(Instant::now());
    }

    /// Lets the policy resize the peer's credit, of which `refund` bytes have just been returned.
    pub(super) fn review_credit(&self, ledger: &mut Ledger, refund: u64) {
        let Some(policy) = ledger.policy.as_mut().filter(|policy| policy.is_measuring()) else { return };
        let (now, unread) = (Instant::now(), self.reading.cost.load(SeqCst));

        policy.on_arrival(|| now);
        policy.on_consumed(refund);
        self.tell(policy.poll(now, unread.max(ledger.overdraft)));
        ledger.grown = (policy.held() - 1) * CREDIT;
        // Refunds do not wait for the application, so only its backlog shows that it keeps up.
        if ledger.owed.is_none() && unread < policy.held() * CREDIT / 2 {
            policy.on_wait(now);
        }
    }

    fn tell(&self, note: Option<Note>) {
        if let Some((control, number)) = note.map(Control::from_note) {
            self.outlet.send(control, number);
        }
    }
}
