//! The frames with which a client and its server agree to wait through outages.
//!
//! They belong to no stream and name no source, so an earlier release ignores them.

use std::time::Duration;

use ucrpc_transport::{__private::outage::Terms, Frame};

use super::tunnel::CONNECTION;
use super::{StreamFrameKind, StreamFrameMeta};

const STREAMS_WAIT: StreamFrameKind = StreamFrameKind::Other(120);
const CALLS_WAIT: StreamFrameKind = StreamFrameKind::Other(121);
const OFFER: StreamFrameKind = StreamFrameKind::Other(122);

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
