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

thread_local! {
    static CURRENT: Cell<Inherited> = const { Cell::new(Inherited::NONE) };
}

impl Inherited {
    /// Nothing to inherit.
    pub const NONE: Self = Self { deadline: Deadline::NEVER, log_id: None, trace: None };

    /// What calls inherit that start on this thread now. A server sets it while it polls a handler.
    #[inline]
    pub fn current() -> Self {
        CURRENT.get()
    }

    /// Runs `f` with `self` as [`Self::current`] on this thread, and restores the former value, also after a panic.
    /// Servers poll each handler inside it.
    #[inline(always)]
    pub fn enter<R>(self, f: impl FnOnce() -> R) -> R {
        struct Restore(Inherited);
        impl Drop for Restore {
            #[inline]
            fn drop(&mut self) {
                CURRENT.with(|current| current.set(self.0));
            }
        }
        let _restore = Restore(CURRENT.replace(self));
        f()
    }
}
