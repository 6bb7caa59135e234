//! The messages of a stream that were ready together, serialized for another protocol than brpc's.
//!
//! Short messages are encoded straight into one buffer, each behind gRPC's prefix, so that gRPC sends the buffer as it is. The public
//! API has a buffer for each message, and gets copies.

use bytes::Bytes;
use prost::Message;

use crate::wire::MessageBuf;

/// A byte that says whether the message is compressed, and then its length as a big-endian `u32`.
const PREFIX: usize = 5;
/// The longest message in the shared buffer. Copying it is cheaper than a frame of HTTP/2 for it.
const SHORT: usize = 8 << 10;

/// Serialized messages, in order.
#[derive(Debug, Default)]
pub struct MessageBatch {
    /// The short messages with their prefixes.
    joined: Vec<u8>,
    /// The other messages, each with the number of bytes of `joined` that come before it.
    long: Vec<(usize, MessageBuf)>,
    /// Bytes of all messages, without prefixes.
    size: usize,
}

fn prefix(len: usize, is_compressed: bool) -> [u8; PREFIX] {
    let [a, b, c, d] = (len as u32).to_be_bytes();
    [is_compressed.into(), a, b, c, d]
}

impl MessageBatch {
    /// A batch of one message.
    pub fn of(message: &impl Message) -> Self {
        let mut batch = Self::default();
        batch.encode(message);
        batch
    }

    /// Bytes of all messages, without prefixes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Bytes of the short messages, with their prefixes.
    pub(super) fn joined_len(&self) -> usize {
        self.joined.len()
    }

    /// Reserves capacity for `len` bytes of short messages.
    pub(super) fn reserve(&mut self, len: usize) {
        self.joined.reserve(len);
    }

    /// Serializes a message, and appends it.
    #[inline]
    pub(super) fn encode(&mut self, message: &impl Message) {
        let len = message.encoded_len();
        if len > SHORT {
            return self.push(MessageBuf::encode_with_len(message, len, 0), false);
        }
        let at = self.joined.len();
        self.joined.resize(at + PREFIX + len, 0);
        let (front, mut room) = self.joined[at..].split_at_mut(PREFIX);
        message.encode_raw(&mut room);
        // A message may be shorter than it says.
        let len = len - room.len();
        front.copy_from_slice(&prefix(len, false));
        self.joined.truncate(at + PREFIX + len);
        self.size += len;
    }

    /// Appends a message that is serialized already. `is_compressed` goes into its prefix if it is short.
    pub fn push(&mut self, message: MessageBuf, is_compressed: bool) {
        let len = message.len();
        self.size += len;
        if len > SHORT {
            return self.long.push((self.joined.len(), message));
        }
        self.joined.extend_from_slice(&prefix(len, is_compressed));
        message.pieces().for_each(|piece| self.joined.extend_from_slice(piece));
    }

    /// Returns the short messages with their prefixes, and each long one with the number of those bytes that come before it.
    /// The long ones have no prefixes.
    pub fn into_parts(self) -> (Bytes, Vec<(usize, MessageBuf)>) {
        // A server's limit on unread responses counts their lengths, so they must not hold spare capacity.
        (self.joined.into_boxed_slice().into(), self.long)
    }

    /// Returns each message in a buffer of its own, without its prefix.
    pub fn into_messages(self) -> Vec<MessageBuf> {
        let (mut all, mut long, mut rest) = (Vec::new(), self.long.into_iter().peekable(), &self.joined[..]);
        loop {
            while let Some((_, message)) = long.next_if(|(at, _)| *at == self.joined.len() - rest.len()) {
                all.push(message);
            }
            let Some((&[_, len @ ..], after)) = rest.split_first_chunk::<PREFIX>() else { return all };
            let (message, after) = after.split_at(u32::from_be_bytes(len) as usize);
            all.push(MessageBuf::copy_from_slice(message, 0));
            rest = after;
        }
    }
}

impl FromIterator<MessageBuf> for MessageBatch {
    fn from_iter<I: IntoIterator<Item = MessageBuf>>(messages: I) -> Self {
        let mut batch = Self::default();
        messages.into_iter().for_each(|message| batch.push(message, false));
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::RawMessage;

    /// Messages with lengths around [`SHORT`], among them long ones at both ends and in a row.
    fn samples() -> Vec<Bytes> {
        let lengths = [SHORT + 1, 0, 0, 1, 300, SHORT, SHORT + 1, 100_000, 0, 7, 20_000];
        (1..).zip(lengths).map(|(byte, len)| vec![byte; len].into()).collect()
    }

    #[test]
    fn short_and_long_messages_keep_their_bytes_and_their_order() {
        let mut encoded = MessageBatch::default();
        samples().into_iter().for_each(|bytes| encoded.encode(&RawMessage(bytes)));
        let pushed = samples().iter().map(|bytes| MessageBuf::copy_from_slice(bytes, 0)).collect();
        for batch in [encoded, pushed] {
            assert_eq!(batch.size(), samples().iter().map(Bytes::len).sum::<usize>());
            assert!(batch.into_messages().into_iter().map(MessageBuf::freeze).eq(samples()));
        }
    }

    #[test]
    fn short_messages_share_a_buffer_in_the_format_of_grpc() {
        let mut batch = MessageBatch::of(&RawMessage("ab".into()));
        batch.encode(&RawMessage(vec![7; SHORT + 1].into()));
        batch.encode(&RawMessage(Bytes::new()));
        batch.push(MessageBuf::copy_from_slice(b"c", 0), true);
        let (joined, long) = batch.into_parts();
        assert_eq!(joined, b"\0\0\0\0\x02ab\0\0\0\0\0\x01\0\0\0\x01c"[..]);
        assert_eq!(long.iter().map(|(at, message)| (*at, message.len())).collect::<Vec<_>>(), [(7, SHORT + 1)]);
    }
}
