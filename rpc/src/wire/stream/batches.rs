//! Batches: large messages that take one frame each, and whose meta tells the reader where to receive them.
//!
//! The first message describes the rest. The writer waits until that is consumed, and the reader keeps back its feedback until it
//! has memory and has made its offer. A reader that knows no batches just sends the feedback, and gets ordinary frames.

use crate::wire::StreamFrameKind;

/// The most bytes of a batch. Two frames of this size fit into a connection's default window.
pub(crate) const BATCH: usize = (8 << 20) - (4 << 10);

/// The kind of the frame that offers to read batches. Its `consumed_size` is the key that they must carry.
pub(super) const OFFER: StreamFrameKind = StreamFrameKind::Other(123);

/// What the writer knows about batches.
#[derive(Debug, Clone, Copy)]
pub(super) enum Batching {
    Off,
    Wanted { max_frame: usize },
    Agreed { key: i64 },
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::wire::stream::{Stream, StreamConfig};

    /// Returns the keys in the frames of a message, or `None` if the window is full.
    fn send(writer: &mut Stream, reader: &mut Stream, len: usize) -> Option<Vec<Option<i64>>> {
        let frames = writer.write(Bytes::from(vec![0; len]).into()).ok()?;
        let keys = frames.map(|(meta, data)| {
            reader.handle_frame(&meta, data.into_bytes()).expect("valid");
            meta.consumed_size
        });
        Some(keys.collect())
    }

    /// The large messages that a writer sends before it waits.
    fn ahead(wants: bool, key: Option<i64>) -> Vec<Vec<Option<i64>>> {
        let mut writer = Stream::client(1, StreamConfig::default());
        let mut reader = Stream::server(2, &writer.settings(true), StreamConfig::default());
        writer.connect(&reader.settings(true));
        if wants {
            writer.want_batches(usize::MAX);
        }

        reader.hold_feedback();
        send(&mut writer, &mut reader, 10).expect("room");
        reader.consume(10);
        assert_eq!(reader.poll_feedback(), None);
        assert_eq!(writer.has_room(), !wants);

        for meta in reader.release_feedback(key).iter().flatten() {
            writer.handle_frame(meta, Bytes::new()).expect("valid");
        }
        std::iter::from_fn(|| send(&mut writer, &mut reader, BATCH)).collect()
    }

    #[test]
    fn batches_need_both_sides() {
        assert_eq!(ahead(true, Some(7)), [[Some(7)]; 2]);
        assert_eq!(ahead(true, None), [[None; 8]]);
        assert_eq!(ahead(false, Some(7)), [[None; 8]]);
    }
}
