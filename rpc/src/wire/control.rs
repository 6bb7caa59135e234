//! The frames with which two ends control their connection's credit, and tonic's tunnel. `docs/internals/wire-format.md` describes them.
//!
//! Each has one number, and names no source. So a peer that does not know it ignores it, and does not answer.

use ucrpc_transport::__private::window::Note;

use super::{StreamFrameKind, StreamFrameMeta};

/// The stream id of the frames that concern the whole connection.
pub(crate) const CONNECTION: i64 = 0;

/// The values of `frame_type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Control {
    /// The three [`Note`]s about the connection's credit. With a stream's id, they concern its window.
    Limited = 100,
    Resize = 101,
    Resized = 102,
    /// The sender understands these frames, and reads with this stream window.
    Settings = 112,
    /// 1 if streams may use their whole window, and 0 if only its narrow part.
    Wide = 113,
    /// The sender has spent this much credit since the connection opened.
    Spent = 114,
    /// The receiver gets its credit back, up to this value of `Spent`.
    Refund = 115,
    Ping = 116,
    /// The sender's runtime has run since the ping with this number.
    Pong = 117,
    /// On a stream: the message with this number waits for credit.
    Blocked = 118,
    /// On a stream: the application waits for that message, so it needs no credit.
    Pass = 119,
}

impl Control {
    /// In the order in which they leave. `Wide` must not follow the `Refund` that it restricts.
    pub(crate) const OF_CONNECTION: [Self; 9] = [
        Self::Settings,
        Self::Wide,
        Self::Spent,
        Self::Refund,
        Self::Ping,
        Self::Pong,
        Self::Limited,
        Self::Resize,
        Self::Resized,
    ];

    pub(crate) fn index(self) -> usize {
        Self::OF_CONNECTION.into_iter().take_while(|control| *control != self).count()
    }

    pub(crate) fn from_note(note: Note) -> (Self, u64) {
        match note {
            Note::Limited => (Self::Limited, 0),
            Note::Resize(scale) => (Self::Resize, scale),
            Note::Resized => (Self::Resized, 0),
        }
    }

    pub(crate) fn note(self, number: u64) -> Option<Note> {
        match self {
            Self::Limited => Some(Note::Limited),
            Self::Resize => Some(Note::Resize(number)),
            Self::Resized => Some(Note::Resized),
            _ => None,
        }
    }

    pub(crate) fn to(self, stream: i64, number: u64) -> StreamFrameMeta {
        let consumed_size = Some(i64::try_from(number).unwrap_or(i64::MAX));
        StreamFrameMeta { consumed_size, ..StreamFrameMeta::new(StreamFrameKind::Other(self as _), stream, None) }
    }

    pub(crate) fn of(meta: &StreamFrameMeta) -> Option<(Self, u64)> {
        let StreamFrameKind::Other(_) = meta.kind else { return None };
        let mut all = Self::OF_CONNECTION.into_iter().chain([Self::Blocked, Self::Pass]);
        let control = all.find(|control| meta.kind == StreamFrameKind::Other(*control as _))?;
        Some((control, meta.consumed_size?.try_into().ok()?))
    }
}

/// The last `Blocked` and `Pass` of a stream. Its messages count from 1, so 0 means none.
#[derive(Debug, Default)]
pub(crate) struct Passes {
    /// The peer's message that waits for credit.
    pub(crate) wanted: u64,
    /// The peer's message that needs none.
    pub(crate) given: u64,
    /// This side's message that needs none.
    pub(crate) held: u64,
    /// This side's message that has waited for credit, and its turn among those of other streams.
    pub(crate) asked: u64,
    pub(crate) ticket: u64,
}
