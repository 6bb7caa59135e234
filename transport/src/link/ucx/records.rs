//! What the receiver keeps in the record of a transfer.

use bytes::Bytes;

use crate::{
    RecvBuf,
    plan::FetchReply,
    ucx::{Source, Window},
};

/// What the data is.
pub(crate) enum Content {
    /// The body of a frame with this head.
    Body(Bytes),
    /// A body that the application has postponed, and then asked for.
    Postponed(Box<FetchReply>),
    /// A head that has been sent before its body.
    Head,
    /// A frame without a body.
    Frame,
}

pub(crate) struct Purpose {
    pub(super) content: Content,
    pub(super) needs_receipt: bool,
}

/// One announced payload, and the memory for it.
pub(crate) enum Read {
    Whole { source: Source, buf: RecvBuf },
    Part { source: Source, window: Window, seq: u32 },
}
