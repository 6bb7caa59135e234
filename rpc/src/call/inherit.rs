//! What a call inherits from the call whose handler makes it.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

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
///
/// The calls that a handler makes itself also inherit its request id. A task that it spawns passes that on with
/// [`Call::request_id`](crate::client::Call::request_id).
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
    static REQUEST_ID: RefCell<Option<Arc<str>>> = const { RefCell::new(None) };
    /// Which of `IDS` and `REQUEST_ID` are set. Most calls have neither, and learn that with one comparison.
    static PRESENT: Cell<u8> = const { Cell::new(0) };
}

const HAS_IDS: u8 = 1;
const HAS_REQUEST_ID: u8 = 2;

fn mark(flag: u8, is_present: bool) {
    PRESENT.set(if is_present { PRESENT.get() | flag } else { PRESENT.get() & !flag });
}

/// Exchanges `id` with the request id that the calls of this thread inherit.
pub(crate) fn swap_request_id(id: &mut Option<Arc<str>>) {
    mark(HAS_REQUEST_ID, id.is_some());
    REQUEST_ID.with_borrow_mut(|current| std::mem::swap(current, id));
}

/// The request id that calls inherit which start on this thread now.
#[inline]
pub(crate) fn inherited_request_id() -> Option<Arc<str>> {
    if PRESENT.get() & HAS_REQUEST_ID == 0 { None } else { REQUEST_ID.with_borrow(Clone::clone) }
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
        DEADLINE.get().instant().is_some() || PRESENT.get() != 0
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
        if self.log_id.is_some() || self.trace.is_some() || PRESENT.get() & HAS_IDS != 0 {
            swap_ids(restore.1.insert((self.log_id, self.trace)));
        }
        f()
    }
}

fn swap_ids(ids: &mut Ids) {
    mark(HAS_IDS, *ids != (None, None));
    *ids = IDS.replace(*ids);
}
