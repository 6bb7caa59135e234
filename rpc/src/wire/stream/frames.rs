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

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::wire::stream::{Stream, StreamConfig, StreamError, StreamEvent};

    /// A writer, and a reader with this configuration.
    fn pair(config: StreamConfig) -> (Stream, Stream) {
        let mut writer = Stream::client(1, StreamConfig { max_segment: 10, ..StreamConfig::default() }.window(0));
        let reader = Stream::server(2, &writer.settings(true), config);
        writer.connect(&reader.settings(true));
        (writer, reader)
    }

    #[test]
    fn an_attachment_arrives_apart_from_its_message_however_both_are_cut() {
        let mut random = fastrand::Rng::with_seed(138);
        let (mut writer, mut reader) = pair(StreamConfig::default().typed());
        assert!(writer.may_attach() && !reader.may_attach());
        for _ in 0..2000 {
            let len = random.usize(..35);
            let attached = random.usize(1..90);
            let max_frame = random.usize(1..100);
            let whole = Bytes::from_iter((0..len + attached).map(|_| random.u8(..)));
            let cut = random.usize(..=whole.len());
            let frames = writer.write(vec![whole.slice(..cut), whole.slice(cut..)].into()).unwrap();
            let frames = frames.with_attachment(attached, max_frame);
            let mut events = Vec::from_iter(frames.map(|(meta, data)| reader.handle_frame(&meta, data.into_bytes())));

            let Some(Ok(StreamEvent::Attached(parts))) = events.pop() else {
                panic!("the last frame ends the message")
            };
            assert!(events.iter().all(|event| *event == Ok(StreamEvent::None)));
            assert_eq!(*parts, (whole.slice(..len).into(), whole.slice(len..).into()));
            assert!(attached > max_frame || parts.1.pieces().len() == 1);
            assert_eq!(reader.unconsumed(), whole.len() as u64);
            reader.consume(whole.len());
        }
    }

    #[test]
    fn an_attachment_that_breaks_a_rule_breaks_the_stream() {
        let error = |config, frames: &[(StreamFrameKind, bool)]| {
            let (_, mut reader) = pair(config);
            frames.iter().find_map(|&(kind, more)| {
                let meta = StreamFrameMeta { has_continuation: Some(more), ..StreamFrameMeta::new(kind, 2, None) };
                reader.handle_frame(&meta, "four".into()).err()
            })
        };
        let (plain, data) = (StreamConfig { max_message: 8, ..StreamConfig::default() }, StreamFrameKind::Data);
        let config = plain.typed();
        assert_eq!(error(config, &[(data, true), (ATTACHMENT, false), (data, false)]), None);
        assert_eq!(error(plain, &[(ATTACHMENT, false)]), Some(StreamError::UnexpectedData { len: 4 }));
        assert_eq!(error(config, &[(ATTACHMENT, true), (data, false)]), Some(StreamError::Unfinished));
        assert_eq!(error(config, &[(ATTACHMENT, true), (StreamFrameKind::End, false)]), Some(StreamError::Unfinished));
        let too_long = [(data, true), (ATTACHMENT, true), (ATTACHMENT, false)];
        assert_eq!(error(config, &too_long), Some(StreamError::MessageTooLong { limit: 8 }));
    }
}
