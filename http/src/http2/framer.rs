//! Recognises HTTP/2, and cuts it so that the transport reads large frames straight into memory of their own.

use bytes::{Bytes, BytesMut};
use ucrpc_transport::framing::{Cut, Detect, Framer};

use super::{FRAME, STREAM_WINDOW};

pub(crate) const NAME: &str = "h2";

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The header of a frame, bytes.
pub(super) const HEADER: usize = 9;
/// Small frames pass together up to this length. The server's limits for calls apply to these pieces, too.
const TOGETHER: usize = 1024;

pub(crate) struct Http2;

/// The length of the frame that starts here, with its header.
fn length(bytes: &[u8]) -> Option<usize> {
    let [a, b, c, ..] = *bytes.first_chunk::<HEADER>()?;
    Some(HEADER + u32::from_be_bytes([0, a, b, c]) as usize)
}

/// Gives each answer to a ping a type that HTTP/2 ignores. `head` is one that [`Http2::cut`] has found.
pub(super) fn hide_pongs(mut head: Bytes) -> Bytes {
    const PING: u8 = 6;
    const ACK: u8 = 1;
    const UNKNOWN: u8 = 0xff;
    let mut at = 0;
    while let Some(len) = head.get(at..).and_then(length) {
        if head[at + 3] == PING && head[at + 4] & ACK != 0 {
            let mut changed = BytesMut::from(head);
            changed[at + 3] = UNKNOWN;
            head = changed.freeze();
        }
        at += len;
    }
    head
}

impl Framer for Http2 {
    fn name(&self) -> &'static str {
        NAME
    }

    fn alpn(&self) -> Option<&'static str> {
        Some("h2")
    }

    fn detect(&self, first: &[u8]) -> Detect {
        if first.starts_with(PREFACE) {
            return Detect::Yes;
        }
        if PREFACE.starts_with(first) { Detect::NeedMore } else { Detect::No }
    }

    fn cut(&self, bytes: &[u8]) -> Cut {
        let (mut head, most) = (0, bytes.len().min(TOGETHER));
        while let Some(len) = length(&bytes[head..]).filter(|len| head + len <= most) {
            head += len;
        }
        match length(bytes) {
            None => Cut::NeedMore(HEADER),
            Some(_) if head > 0 => Cut::Frame { head, body: 0 },
            Some(len) if len <= HEADER + FRAME as usize => Cut::Frame { head: HEADER, body: (len - HEADER) as u64 },
            // As a frame, the preface would have 5 MB.
            Some(_) if bytes.starts_with(&PREFACE[..HEADER]) => Cut::Frame { head: PREFACE.len(), body: 0 },
            Some(_) => Cut::Bad("the peer does not speak http/2, or its frame is too long".into()),
        }
    }

    fn window(&self) -> u64 {
        STREAM_WINDOW.into()
    }
}
