//! Cuts a stream's message into frames.

use crate::wire::{Segments, StreamFrameKind, StreamFrameMeta};

/// The kind of the frames with a message's attachment. They follow its data frames, if it has any, as their continuation.
pub(crate) const ATTACHMENT: StreamFrameKind = StreamFrameKind::Other(111);

/// The frames of one message.
#[derive(Debug)]
#[must_use = "the message is accounted for and must be sent"]
pub struct DataFrames {
    meta: StreamFrameMeta,
    rest: Option<Segments>,
    max_segment: usize,
}

impl DataFrames {
    pub(super) fn new(meta: StreamFrameMeta, message: Segments, max_segment: usize) -> Self {
        Self { meta, rest: Some(message), max_segment: max_segment.max(1) }
    }

    /// Gives the last `attached` bytes frames of their own, of up to `max_frame` bytes. So an attachment is the body of a frame, as in a call.
    pub(crate) fn with_attachment(
        mut self,
        attached: usize,
        max_frame: usize,
    ) -> impl Iterator<Item = (StreamFrameMeta, Segments)> {
        let mut attachment = self.rest.take().unwrap_or_default();
        self.rest = Some(attachment.split_to(attachment.len() - attached)).filter(|message| !message.is_empty());
        let last = Self::new(StreamFrameMeta { kind: ATTACHMENT, ..self.meta }, attachment, max_frame);
        self.map(|(meta, data)| (StreamFrameMeta { has_continuation: Some(true), ..meta }, data)).chain(last)
    }
}

impl Iterator for DataFrames {
    type Item = (StreamFrameMeta, Segments);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let mut rest = self.rest.take()?;
        let more = rest.len() > self.max_segment;
        let data =
            if more { rest.split_to(first_frame_len(&rest, self.max_segment)) } else { std::mem::take(&mut rest) };
        self.rest = more.then_some(rest);
        self.meta.has_continuation = Some(more);
        Some((self.meta, data))
    }
}

/// Where to cut a message that is longer than a frame's `max` bytes. If that length would divide a large piece that fits into a frame,
/// such as a `bytes` field of 1 MiB, the second frame ends with that piece instead. The receiver then need not join it.
#[cold]
fn first_frame_len(message: &Segments, max: usize) -> usize {
    let mut end = 0;
    for piece in message.pieces() {
        end += piece.len();
        if end > max {
            return if (max / 2..=max).contains(&piece.len()) { end - max } else { max };
        }
    }
    max
}
