//! A frame between its encoder and the transport.

use ucrpc_transport::{Frame, Sender};

use super::head::{Head, MessageBuf, Placed};
use super::segments::{Segments, body};

/// A message without an attachment is the body of its frame if it has at least this many bytes. The transport then reads it
/// directly into a buffer of its own, or fetches it by rendezvous.
pub(crate) const MESSAGE_AS_BODY: usize = 16 << 10;

/// The frame of a request or a response. Its header and meta lie in front of its message, which stays with its owner.
pub(crate) struct Encoded<'a> {
    pub(crate) message: &'a mut MessageBuf,
    /// If the message is compressed, this is sent in its place.
    pub(crate) compressed: Option<MessageBuf>,
    pub(crate) attachment: &'a Segments,
    pub(crate) placed: Placed,
}

impl Encoded<'_> {
    /// Bytes of the whole frame.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.placed.len()
    }

    /// Copies a small frame straight to the transport. If this returns false, send [`Self::into_frame`]. `more` says that others
    /// follow in this turn.
    #[inline]
    pub(crate) fn send_small(&mut self, sender: &Sender, more: bool) -> bool {
        let message = self.compressed.as_mut().unwrap_or(self.message);
        message.small(self.placed).is_some_and(|frame| sender.send_small(frame, more))
    }

    /// The frame without its attachment.
    pub(crate) fn into_head(mut self) -> Head {
        self.compressed.as_mut().unwrap_or(self.message).head(self.placed)
    }

    pub(crate) fn into_frame(mut self) -> Frame {
        let message = self.compressed.as_mut().unwrap_or(self.message);
        if let Some(frame) = message.small(self.placed) {
            return Frame::from(ucrpc_transport::small::copy(frame));
        }
        let attachment = self.attachment.clone();
        frame(self.into_head(), attachment)
    }

    /// All bytes, for a response that travels inside a stream.
    pub(crate) fn into_segments(self) -> Segments {
        let attachment = self.attachment.pieces().iter().cloned();
        self.into_head().into_pieces().chain(attachment).collect()
    }
}

/// Builds the transport's frame from a head and an attachment.
#[inline]
pub(crate) fn frame(head: Head, attachment: Segments) -> Frame {
    let Head { mut bytes, message_at, rest } = head;
    if attachment.is_empty() {
        if let Some(mut message) = rest {
            message.put_first(bytes.split_off(message_at));
            return Frame::new(bytes, body(*message));
        }
        if bytes.len() - message_at >= MESSAGE_AS_BODY {
            let message = bytes.split_off(message_at);
            return Frame::new(bytes, message);
        }
        return Frame::from(bytes);
    }
    Frame::new(bytes, body(attachment))
}
