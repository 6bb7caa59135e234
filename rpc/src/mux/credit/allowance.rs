//! The size of a writer's credit.

use tokio::sync::Semaphore;
use ucrpc_transport::__private::window::{Note, Writer};

pub(super) struct Allowance {
    pub(super) policy: Writer,
    /// The credit that exists, spent or not. After the window has shrunk, refunds are kept back until the two are equal.
    issued: u64,
    /// It waits for that.
    confirmation: Option<Note>,
}

impl Allowance {
    pub(super) fn new(credit: u64) -> Self {
        Self { policy: Writer::new(credit), issued: credit, confirmation: None }
    }

    /// Returns the confirmation, if the new size holds at once.
    pub(super) fn resize(&mut self, scale: u64, credit: &Semaphore) -> Option<Note> {
        self.confirmation = self.policy.on_resize(scale);
        self.refund(0, credit)
    }

    /// Adds a refund to the `credit`, as far as the window allows. Returns a confirmation that was waiting for this.
    pub(super) fn refund(&mut self, bytes: u64, credit: &Semaphore) -> Option<Note> {
        let (window, others) = (self.policy.window(), self.issued - bytes);
        if others <= window {
            credit.add_permits((window - others) as usize);
            self.issued = window;
        } else {
            self.issued = others - credit.forget_permits((others - window) as usize) as u64;
        }
        self.confirmation.take_if(|_| self.issued == window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_smaller_credit_is_confirmed_when_the_excess_has_returned() {
        let (mut allowance, credit) = (Allowance::new(100), Semaphore::new(100));
        allowance.policy.on_unblocked(0, || 0);
        assert_eq!(allowance.resize(3, &credit), Some(Note::Resized));
        credit.try_acquire_many(250).unwrap().forget();

        assert_eq!((allowance.resize(1, &credit), credit.available_permits()), (None, 0));
        assert_eq!((allowance.refund(100, &credit), credit.available_permits()), (None, 0));
        assert_eq!((allowance.refund(70, &credit), credit.available_permits()), (Some(Note::Resized), 20));
        assert_eq!((allowance.refund(80, &credit), credit.available_permits()), (None, 100));
    }
}
