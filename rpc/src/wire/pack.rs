//! A *pack* is a frame with several short messages of a stream, each behind two bytes for its length. A frame costs several times as
//! much as such a message.
//!
//! Windows and grants count the messages as if each had a frame. They count as read when the application has taken the last one, so
//! packs let no writer get beyond its window.

use bytes::{Buf, Bytes};
use prost::Message;

use super::{MessageBuf, StreamFrameKind};

/// The kind of a pack. One without data is ignored.
pub(crate) const PACK: StreamFrameKind = StreamFrameKind::Other(124);

/// The most data in a pack, bytes. A message that the application keeps pins its frame, and 4 KiB are the documented cost of that.
pub(crate) const MAX_PACK: usize = 4000;

/// The longest message that a writer packs, bytes.
pub(crate) const MAX_PACKED: usize = 1 << 10;

const PREFIX: usize = size_of::<u16>();

/// What flow control counts of a pack.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    pub(crate) messages: usize,
    /// Without the lengths.
    pub(crate) bytes: usize,
}

impl Contents {
    /// `None` unless `data` is a valid pack.
    pub(crate) fn of(mut data: &[u8]) -> Option<Self> {
        let whole = data;
        if !(1..=MAX_PACK).contains(&whole.len()) {
            return None;
        }

        let mut messages = 0;
        while let Some((len, rest)) = data.split_first_chunk() {
            data = rest.get(usize::from(u16::from_le_bytes(*len))..)?;
            messages += 1;
        }
        data.is_empty().then(|| Self::of_valid(whole, messages))
    }

    /// The contents of a pack that is known to have so many `messages`.
    #[inline]
    pub(crate) fn of_valid(data: &[u8], messages: usize) -> Self {
        Self { messages, bytes: data.len() - messages * PREFIX }
    }
}

/// Takes the first message of a valid pack.
#[inline]
pub(crate) fn take_first(pack: &mut Bytes) -> Bytes {
    let len = pack.get_u16_le();
    pack.split_to(len.into())
}

/// Serializes messages into a pack.
pub(crate) struct PackWriter {
    buffer: MessageBuf,
    contents: Contents,
    /// What the peer allows. As on the stream, the last message may exceed the bytes.
    room: Contents,
}

impl PackWriter {
    pub(crate) fn new(room: Contents) -> Self {
        Self { buffer: MessageBuf::unwritten(MAX_PACK), contents: Contents::default(), room }
    }

    #[inline]
    pub(crate) fn contents(&self) -> Contents {
        self.contents
    }

    #[inline]
    fn len(&self) -> usize {
        self.contents.bytes + self.contents.messages * PREFIX
    }

    /// Returns the pack's data. No further message fits then.
    pub(crate) fn finish(&mut self) -> &mut MessageBuf {
        self.buffer.truncate(self.len());
        &mut self.buffer
    }

    /// Returns false if the message does not fit.
    #[inline]
    pub(crate) fn add(&mut self, message: &impl Message) -> bool {
        let len = message.encoded_len();
        if len > MAX_PACKED || self.contents.messages >= self.room.messages || self.contents.bytes >= self.room.bytes {
            return false;
        }
        let at = self.len();
        let Some(place) = self.buffer.room().get_mut(at..at + PREFIX + len) else { return false };

        let (prefix, mut rest) = place.split_at_mut(PREFIX);
        message.encode_raw(&mut rest);
        // Earlier messages must not be sent when this one is shorter than it says.
        let len = len - rest.len();
        prefix.copy_from_slice(&(len as u16).to_le_bytes());

        self.contents.messages += 1;
        self.contents.bytes += len;
        true
    }
}

/// For tests and fuzzing: the messages in `data`, if it is a valid pack.
///
/// # Panics
///
/// If they differ from what flow control would count.
pub fn unpack(data: &[u8]) -> Option<Vec<Bytes>> {
    let contents = Contents::of(data)?;
    let mut rest = Bytes::copy_from_slice(data);
    let messages: Vec<_> = (0..contents.messages).map(|_| take_first(&mut rest)).collect();
    assert_eq!((rest.len(), messages.iter().map(Bytes::len).sum()), (0, contents.bytes));
    Some(messages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pack_has_these_bytes() {
        assert_eq!(unpack(b"\x02\0hi\0\0\x01\0!").unwrap(), ["hi", "", "!"]);
        assert_eq!(unpack(&[0; MAX_PACK]).unwrap().len(), MAX_PACK / PREFIX);
        for invalid in [&b""[..], b"\0", b"\x02\0h", b"\x01\0h\0", &[0; MAX_PACK + PREFIX]] {
            assert_eq!(unpack(invalid), None);
        }
    }

    #[test]
    fn packs_use_all_their_room_and_return_their_messages() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut valid = 0;
        for _ in 0..2000 {
            let room = Contents { messages: random.usize(1..100), bytes: random.usize(1..6000) };
            let longest = [1, 30, 300, 1100][random.usize(..4)];
            let mut writer = PackWriter::new(room);
            let mut sent = Vec::new();
            let mut bytes = 0;
            loop {
                let message = vec![random.u8(..); random.usize(..longest)];
                let len = message.encoded_len();
                let is_allowed = sent.len() < room.messages && bytes < room.bytes;
                let fits = is_allowed && len <= MAX_PACKED && writer.len() + PREFIX + len <= MAX_PACK;
                assert_eq!(writer.add(&message), fits);
                if !fits {
                    break;
                }
                sent.push(message.encode_to_vec());
                bytes += len;
            }
            assert_eq!(writer.contents(), Contents { messages: sent.len(), bytes });
            let mut data = writer.finish().segments().into_bytes().to_vec();
            assert_eq!(unpack(&data).unwrap_or_default(), sent);

            if let Some(byte) = random.choice(&mut data) {
                *byte ^= 1 << random.u8(..8);
            }
            valid += usize::from(unpack(&data).is_some());
        }
        assert!((200..1800).contains(&valid), "both outcomes are tested: {valid}");
    }
}
