//! Flow control by the number of messages. A stream's window counts only their bytes, and an empty message has none.
//!
//! A reader that has fallen behind sends a grant: a frame of the kind [`GRANT`] whose `consumed_size` says how many messages
//! the writer may have written since the stream was opened. The first grant also says that the reader has this feature. A
//! writer that has never got one has no such limit, and one that does not know the kind ignores it. brpc gets none.

use super::{StreamFrameKind, StreamFrameMeta};

/// The kind of a grant, next to that of [`StreamFrameKind::End`].
pub(crate) const GRANT: StreamFrameKind = StreamFrameKind::Other(126);

/// How many messages a writer may be ahead of its reader. From 32 bytes a message, the default window is reached first.
const WINDOW: u64 = 1 << 16;

/// A reader sends its first grant when so many messages wait, and another one whenever it has taken so many.
const STEP: u64 = WINDOW / 16;

/// The numbers of messages in both directions of a stream.
#[derive(Debug, Default)]
pub(crate) struct Grants {
    written: u64,
    /// The peer's last grant.
    allowed: Option<u64>,
    taken: u64,
    /// This side's last grant.
    granted: Option<u64>,
}

impl Grants {
    pub(crate) fn may_write(&self) -> bool {
        self.allowed.is_none_or(|allowed| self.written < allowed)
    }

    pub(crate) fn note_written(&mut self, messages: usize) {
        self.written += messages as u64;
    }

    /// How many more messages this side may write.
    pub(crate) fn room(&self) -> u64 {
        self.allowed.unwrap_or(u64::MAX).saturating_sub(self.written)
    }

    /// How many messages this side has written.
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    /// How many messages the application has taken.
    pub(crate) fn taken(&self) -> u64 {
        self.taken
    }

    /// Takes a grant of the peer.
    pub(crate) fn note_grant(&mut self, meta: &StreamFrameMeta) {
        self.allowed = self.allowed.max(meta.consumed_size.and_then(|allowed| u64::try_from(allowed).ok()));
    }

    /// Notes that the application has taken so many messages.
    pub(crate) fn note_taken(&mut self, messages: usize) {
        self.taken += messages as u64;
    }

    /// The grant to send to the peer's stream `to`, if one is due while `unread` messages wait.
    #[inline]
    pub(crate) fn poll_grant(&mut self, to: i64, unread: usize) -> Option<StreamFrameMeta> {
        let grant = self.taken + WINDOW;
        if self.granted.map_or(unread as u64, |granted| grant - granted) < STEP {
            return None;
        }
        self.granted = Some(grant);
        // It does not name its sender's stream, so a peer whose stream has ended does not answer with a reset.
        Some(StreamFrameMeta { consumed_size: i64::try_from(grant).ok(), ..StreamFrameMeta::new(GRANT, to, None) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{FRAME_HEADER_LEN, Limits};

    #[test]
    fn a_writer_is_limited_from_the_first_grant_on() {
        let (mut writer, mut reader) = (Grants::default(), Grants::default());
        (0..WINDOW).for_each(|_| writer.note_written(1));
        assert!(writer.may_write(), "the reader may not have the feature");
        assert_eq!(reader.poll_grant(7, STEP as usize - 1), None);
        let first = reader.poll_grant(7, STEP as usize).unwrap();
        let head = first.encode_head(0, &Limits::DEFAULT).unwrap();
        assert_eq!(head[FRAME_HEADER_LEN..], [0x08, 7, 0x18, 126, 0x2a, 4, 0x08, 0x80, 0x80, 0x04]);
        assert_eq!(first.unknown_stream_reply(), None);
        writer.note_grant(&first);
        for _ in 0..STEP {
            assert_eq!((writer.may_write(), reader.poll_grant(7, WINDOW as usize)), (false, None));
            reader.note_taken(1);
        }
        writer.note_grant(&reader.poll_grant(7, 0).unwrap());
        assert!(writer.may_write());
    }
}
