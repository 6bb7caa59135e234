//! The frames with which a client and its server agree to wait through outages.
//!
//! They belong to no stream and name no source, so a brpc peer ignores them.

use std::time::Duration;

use bytes::Bytes;
use ucrpc_transport::{__private::outage::Terms, Frame};

use super::control::CONNECTION;
use super::header::Header;
use super::{Limits, StreamFrameKind, StreamFrameMeta, first_field};

const STREAMS_WAIT: StreamFrameKind = StreamFrameKind::Other(120);
const CALLS_WAIT: StreamFrameKind = StreamFrameKind::Other(121);
const OFFER: StreamFrameKind = StreamFrameKind::Other(122);

/// The tag of the field 2043, a `fixed64`.
const FIRST_TERMS: [u8; 2] = [0xd9, 0x7f];

/// Returns the `head` of a connection's first request, with a field that asks the server to wait for `patience` with all calls.
/// `None` if that would exceed the `limits`.
pub(crate) fn with_first_terms(head: &[u8], patience: Duration, limits: &Limits) -> Option<Bytes> {
    let head = first_field::insert(head, FIRST_TERMS, patience.as_millis().try_into().ok()?)?;
    Header::decode(&head)?.is_within(limits).then_some(head)
}

/// The terms that a connection with these first `bytes` asks for.
pub(crate) fn first_terms(bytes: &[u8]) -> Option<Terms> {
    let (_, millis) = first_field::read(bytes, FIRST_TERMS)?;
    Some(Terms { patience: Duration::from_millis(millis), covers_calls: true })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutageFrame {
    /// A client's question, or the answer.
    Terms(Terms),
    /// The server would grant this much.
    Offer(Duration),
}

impl OutageFrame {
    pub(crate) fn to_frame(self) -> Frame {
        let (kind, patience) = match self {
            Self::Terms(terms) => (if terms.covers_calls { CALLS_WAIT } else { STREAMS_WAIT }, terms.patience),
            Self::Offer(patience) => (OFFER, patience),
        };
        let consumed_size = Some(patience.as_millis().try_into().unwrap_or(i64::MAX));
        StreamFrameMeta { consumed_size, ..StreamFrameMeta::new(kind, CONNECTION, None) }.to_frame()
    }

    #[inline]
    pub(crate) fn of(meta: &StreamFrameMeta) -> Option<Self> {
        if meta.stream_id != CONNECTION {
            return None;
        }

        let patience = Duration::from_millis(meta.consumed_size?.try_into().ok()?);
        match meta.kind {
            STREAMS_WAIT | CALLS_WAIT => Some(Self::Terms(Terms { patience, covers_calls: meta.kind == CALLS_WAIT })),
            OFFER => Some(Self::Offer(patience)),
            _ => None,
        }
    }
}
