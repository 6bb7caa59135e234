//! W3C's trace context, next to brpc's trace ids. It travels as the metadata `traceparent` and `tracestate`.

use std::cell::RefCell;
use std::fmt;

use bytes::Bytes;

use super::{CallOptions, Metadata, Trace};

const STATE: &str = "tracestate";

/// The longest `tracestate` that nested calls inherit, bytes. W3C asks for at least 512.
const MAX_STATE: usize = 4 << 10;

/// A call's place in a trace, as [W3C](https://www.w3.org/TR/trace-context/) and OpenTelemetry write it.
///
/// ```
/// # use ucrpc_rpc::call::{Trace, TraceParent};
/// let text = "00-4bf92f3577b34da6000000000000002a-0000000000000007-01";
/// let parent = TraceParent::parse(text).unwrap();
/// assert_eq!(parent.to_string(), text);
/// assert_eq!(Trace::from(parent), Trace { trace_id: 42, span_id: 7, parent_span_id: 0 });
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceParent {
    /// The trace. Its low half is brpc's `trace_id`.
    pub trace_id: u128,
    /// The caller's span for this call: brpc's `span_id`.
    pub parent_id: u64,
    /// The lowest bit says that the caller records the trace.
    pub flags: u8,
}

impl TraceParent {
    /// The key in the metadata.
    pub const KEY: &'static str = "traceparent";

    /// Reads a `traceparent`. `None` if it is not valid.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let mut next = |digits| {
            let is_hex = |field: &&str| field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(fields.next().filter(|field| field.len() == digits).filter(is_hex)?, 16).ok()
        };
        let (version, trace_id, parent_id, flags) = (next(2)?, next(32)?, next(16)? as u64, next(2)? as u8);
        // Later versions may have more fields.
        let known = version != 0xff && (version > 0 || fields.next().is_none());
        (known && trace_id != 0 && parent_id != 0).then_some(Self { trace_id, parent_id, flags })
    }

    /// brpc's ids in this form. `None` if they name no trace or no span.
    pub fn from_brpc(trace: Trace) -> Option<Self> {
        let span = [trace.span_id, trace.parent_span_id].into_iter().find(|id| *id != 0)?;
        // brpc sends ids only for traces that it records.
        (trace.trace_id != 0).then(|| Self {
            trace_id: (trace.trace_id as u64).into(),
            parent_id: span as u64,
            flags: 1,
        })
    }

    pub(super) fn find(metadata: &Metadata) -> Option<Self> {
        Self::parse(metadata.get(Self::KEY)?)
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.parent_id, self.flags)
    }
}

impl From<TraceParent> for Trace {
    fn from(parent: TraceParent) -> Self {
        Self { trace_id: parent.trace_id as i64, span_id: parent.parent_id as i64, parent_span_id: 0 }
    }
}

/// brpc's ids for a call that has only W3C's.
pub(super) fn brpc_ids(metadata: &Metadata) -> Option<Trace> {
    TraceParent::find(metadata).map(Trace::from)
}

/// What nested calls inherit in addition to [`Inherited`](super::Inherited). Only traced calls pay for it.
pub(crate) struct TraceContext {
    parent: TraceParent,
    state: Option<Bytes>,
}

/// Joins all `tracestate` fields with commas, as W3C requires. `None` if there is none, or if they exceed [`MAX_STATE`].
fn state_of(metadata: &Metadata) -> Option<Bytes> {
    let fields: Vec<&[u8]> = metadata.iter().filter(|(key, _)| *key == STATE).map(|(_, value)| &value[..]).collect();
    let len = fields.iter().map(|field| field.len() + 1).sum::<usize>().checked_sub(1)?;
    (len <= MAX_STATE).then(|| fields.join(&b',').into())
}

thread_local! {
    static CURRENT: RefCell<Option<TraceContext>> = const { RefCell::new(None) };
}

impl TraceContext {
    pub(crate) fn of(metadata: &Metadata) -> Option<Self> {
        Some(Self { parent: TraceParent::find(metadata)?, state: state_of(metadata) })
    }

    /// Exchanges `context` with that of this thread.
    pub(crate) fn swap(context: &mut Option<Self>) {
        CURRENT.with_borrow_mut(|current| std::mem::swap(current, context));
    }
}

impl CallOptions {
    /// Gives a new call the ids of its trace in both forms. `inherited` is the trace of the handler that makes it.
    #[inline]
    pub(crate) fn settle_trace(&mut self, inherited: Option<Trace>) {
        if inherited.is_some() || !self.metadata.is_empty() {
            self.complete_trace(inherited);
        }
    }

    fn complete_trace(&mut self, inherited: Option<Trace>) {
        let own = brpc_ids(&self.metadata);
        let named = self.trace.or(own);
        let Some(outer) = inherited.filter(|outer| named.is_none_or(|named| named.trace_id == outer.trace_id)) else {
            self.trace = named;
            return;
        };
        let span_id = named.map_or(0, |named| named.span_id);
        self.trace.get_or_insert(Trace { parent_span_id: outer.span_id, span_id, ..outer });
        CURRENT.with_borrow(|current| {
            let Some(TraceContext { parent, state }) = current else { return };
            // Neither entry can be too long.
            if own.is_none() {
                // A new id would name a span that nobody records, and cut the trace in two.
                let parent_id = if span_id == 0 { parent.parent_id } else { span_id as u64 };
                let _ = self.metadata.insert(TraceParent::KEY, TraceParent { parent_id, ..*parent }.to_string());
            }
            if let (Some(state), None) = (state, self.metadata.get_bytes(STATE)) {
                let _ = self.metadata.insert(STATE, state.clone());
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_w3c_allows_is_a_traceparent() {
        let (trace, span) = ("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7");
        assert!(TraceParent::parse(&format!("01-{trace}-{span}-01-more")).is_some());
        for bad in [
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00-{:032}-{span}-01", 0),
            format!("00-{trace}-{:016}-01", 0),
            format!("00-{trace}-{span}-+1"),
            format!("00-{trace}-{span}"),
        ] {
            assert_eq!(TraceParent::parse(&bad), None, "{bad}");
        }
    }

    #[test]
    fn all_fields_of_the_state_are_joined_within_the_limit() {
        let mut metadata = Metadata::new();
        assert_eq!(state_of(&metadata), None);
        for (key, value) in [(STATE, "a=1"), ("other", "x"), (STATE, "b=2,c=3")] {
            metadata.append(key, value).unwrap();
        }
        assert_eq!(state_of(&metadata).unwrap(), "a=1,b=2,c=3");
        metadata.append(STATE, vec![b'd'; MAX_STATE - 12]).unwrap();
        assert_eq!(state_of(&metadata).unwrap().len(), MAX_STATE);
        metadata.append(STATE, "").unwrap();
        assert_eq!(state_of(&metadata), None);
    }

    #[test]
    fn what_is_read_is_written_the_same() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let parent = TraceParent { trace_id: random.u128(1..), parent_id: random.u64(1..), flags: random.u8(..) };
            let mut text = parent.to_string();
            assert_eq!(TraceParent::parse(&text), Some(parent));
            let at = random.usize(2..text.len());
            text.replace_range(at..=at, &random.char('\0'..'\u{100}').to_string());
            assert!(TraceParent::parse(&text).is_none_or(|read| read.to_string() == text), "{text}");
        }
    }
}
