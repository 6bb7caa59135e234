//! Recognises HTTP/2, and cuts it so that the transport reads large frames straight into memory of their own.

use ucrpc_transport::framing::{Cut, Detect, Framer};

use super::limits::{FRAME, STREAM_WINDOW};

pub(crate) const NAME: &str = "h2";

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The header of a frame, bytes.
pub(super) const HEADER: usize = 9;
/// Small frames pass together up to this length. The server's limits for calls apply to these pieces, too.
const TOGETHER: usize = 1024;

pub(crate) struct Http2;

/// The length of the frame that starts here, with its header.
pub(super) fn length(bytes: &[u8]) -> Option<usize> {
    let [a, b, c, ..] = *bytes.first_chunk::<HEADER>()?;
    Some(HEADER + u32::from_be_bytes([0, a, b, c]) as usize)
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
