//! What a call inherits from the call whose handler makes it.

use std::cell::Cell;

use super::Deadline;
use crate::wire::RequestMeta;

/// A call's place in a trace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Trace {
    /// The trace.
    pub trace_id: i64,
    /// The call's own span.
    pub span_id: i64,
    /// The span that made the call.
    pub parent_span_id: i64,
}

impl Trace {
    /// The trace in a request, if it names one.
    #[doc(hidden)]
    pub fn from_wire(request: &RequestMeta<'_>) -> Option<Self> {
        request.trace_id.map(|trace_id| Self {
            trace_id,
            span_id: request.span_id.unwrap_or(0),
            parent_span_id: request.parent_span_id.unwrap_or(0),
        })
    }
}

/// Deadline, log id and trace that nested calls inherit. A nested call never outlives the call that it serves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Inherited {
    /// The latest deadline a nested call may have.
    pub deadline: Deadline,
    /// The log id, unless the nested call has its own.
    pub log_id: Option<i64>,
    /// The trace; the nested call's parent span is `trace.span_id`.
    pub trace: Option<Trace>,
}

type Ids = (Option<i64>, Option<Trace>);

thread_local! {
    static DEADLINE: Cell<Deadline> = const { Cell::new(Deadline::NEVER) };
    static IDS: Cell<Ids> = const { Cell::new((None, None)) };
    /// One of them is set. Most calls have neither, and need not copy any.
    static HAS_IDS: Cell<bool> = const { Cell::new(false) };
}

impl Inherited {
    /// Nothing to inherit.
    pub const NONE: Self = Self { deadline: Deadline::NEVER, log_id: None, trace: None };

    /// What calls inherit that start on this thread now. A server sets it while it polls a handler.
    #[inline]
    pub fn current() -> Self {
        let (log_id, trace) = IDS.get();
        Self { deadline: DEADLINE.get(), log_id, trace }
    }

    /// Returns true if calls that start on this thread now inherit anything.
    #[inline]
    pub(crate) fn exists() -> bool {
        DEADLINE.get().instant().is_some() || HAS_IDS.get()
    }

    /// Runs `f` with `self` as [`Self::current`] on this thread, and restores the former value, also after a panic.
    /// Servers poll each handler inside it.
    #[inline]
    pub fn enter<R>(self, f: impl FnOnce() -> R) -> R {
        self.around(f)
    }

    /// Does the same without a copy of `self`.
    #[inline(always)]
    pub(crate) fn around<R>(&self, f: impl FnOnce() -> R) -> R {
        // The compiler inlines neither `DropGuard`'s destructor nor `LocalKey::replace`, and each would cost 25 instructions.
        struct Restore(Deadline, Option<Ids>);
        impl Drop for Restore {
            #[inline(always)]
            fn drop(&mut self) {
                _ = DEADLINE.try_with(|deadline| deadline.set(self.0));
                self.1.as_mut().map(swap_ids);
            }
        }
        let former = DEADLINE.try_with(|deadline| deadline.replace(self.deadline)).unwrap_or(Deadline::NEVER);
        let mut restore = Restore(former, None);
        if self.log_id.is_some() || self.trace.is_some() || HAS_IDS.get() {
            swap_ids(restore.1.insert((self.log_id, self.trace)));
        }
        f()
    }
}

fn swap_ids(ids: &mut Ids) {
    HAS_IDS.set(*ids != (None, None));
    *ids = IDS.replace(*ids);
}
