//! The places at which JSON does not fit its schema.
//!
//! The reader goes on after a fault, because a later value may replace the faulty one, and a later fault may have priority. A request
//! can have a fault every few bytes, and an error's text can take kilobytes. So faults are only numbered, and one of them gets a text.

use std::num::NonZeroUsize;

use prost_reflect::MessageDescriptor;

use crate::error::Error;

/// The number of a fault. Reading the same JSON again gives the same numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Fault(NonZeroUsize);

impl Fault {
    pub(super) const FIRST: Self = Self(NonZeroUsize::MIN);
}

/// Numbers the faults of one reading, and keeps the error for the one that is to be `explained`.
pub(super) struct Faults {
    next: Fault,
    explained: Fault,
    error: Option<Error>,
}

impl Faults {
    pub(super) fn new(explained: Fault) -> Self {
        Self { next: Fault::FIRST, explained, error: None }
    }

    #[cold]
    pub(super) fn add(&mut self, explain: impl FnOnce() -> Error) -> Fault {
        let fault = self.next;
        self.next = Fault(fault.0.saturating_add(1));
        if fault == self.explained {
            self.error = Some(explain());
        }
        fault
    }

    /// Notes that `fault` lies in an object of the type `message`, unless an object further inside is known.
    pub(super) fn blame(&mut self, fault: Fault, message: &MessageDescriptor) {
        if fault == self.explained
            && let Some(error) = &mut self.error
        {
            error.message.get_or_insert_with(|| message.clone());
        }
    }

    /// Returns the error for `fault`, if it is the one that was to be explained.
    pub(super) fn explanation(self, fault: Fault) -> Option<Error> {
        self.error.filter(|_| fault == self.explained)
    }
}
