//! Applies the [policy for windows](ucrpc_transport::__private::window) to the credit of a tunnel over TCP.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use ucrpc_transport::__private::window::{Account, Note, Reader, distance, unsent};

use super::{CREDIT, Ledger, Link};
use crate::wire::control::Control;

impl Link {
    /// The peer has refunded `bytes` more, and `total` in all.
    pub(super) fn on_refund(&self, bytes: u64, total: u64) {
        let (mut allowance, sender) = (self.allowance.lock(), &self.outlet.sender);
        if self.has_waited.swap(false, SeqCst) && distance(sender).is_some() {
            self.tell(allowance.policy.on_unblocked(total, || unsent(sender)));
        }
        self.tell(allowance.refund(bytes, &self.credit));
    }

    pub(super) fn on_note(&self, note: Note) {
        match note {
            Note::Limited => {
                // Growth would exceed a limit that the program has set.
                let Some(distance) = distance(&self.outlet.sender).filter(|_| self.config.unread.is_none()) else {
                    return;
                };
                let new = || Reader::new(CREDIT, Account::new(self.budget.reserve.clone(), distance));
                self.ledger.lock().policy.get_or_insert_with(new).on_limited(Instant::now());
            }
            Note::Resize(scale) => self.tell(self.allowance.lock().resize(scale, &self.credit)),
            Note::Resized => self.ledger.lock().policy.iter_mut().for_each(Reader::on_resized),
        }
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
