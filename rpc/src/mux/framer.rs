//! Cuts brpc's frames out of a plain byte stream, without ucrpc's hello and framing.

use ucrpc_transport::framing::{Cut, Detect, Framer};

use crate::wire::{
    FRAME_HEADER_LEN, Header, Incoming, Layout, Limits, MESSAGE_AS_BODY, Meta, PRPC_MAGIC, STRM_MAGIC, StrmHead,
    WireError, locate,
};

/// Frames with at most this many bytes after the header have no body.
const SHORT: u32 = 4 << 10;

/// Cuts a byte stream into `PRPC` and `STRM` frames, so that `tcp://` and `unix://` connections can talk to brpc.
///
/// The head of a frame is its header, meta and message. The body is the attachment or the stream's data. Short frames
/// are delivered as a head without a body.
#[derive(Debug, Clone, Default)]
pub struct PrpcFramer {
    limits: Limits,
}

impl PrpcFramer {
    /// A framer that refuses frames above `limits`.
    pub fn new(limits: Limits) -> Self {
        Self { limits }
    }
}

impl Framer for PrpcFramer {
    fn name(&self) -> &'static str {
        "baidu_std"
    }

    fn detect(&self, first: &[u8]) -> Detect {
        let known = first.len().min(4);
        if first[..known] != PRPC_MAGIC[..known] && first[..known] != STRM_MAGIC[..known] {
            return Detect::No;
        }
        if known == 4 { Detect::Yes } else { Detect::NeedMore }
    }

    fn cut(&self, bytes: &[u8]) -> Cut {
        match Header::decode(bytes) {
            // Whoever takes a short frame apart decodes the meta anyway, and finds the attachment in it without a copy.
            Some(header) if header.body <= SHORT && header.is_within(&self.limits) => {
                Cut::Frame { head: FRAME_HEADER_LEN + header.body as usize, body: 0 }
            }
            _ => self.cut_long(bytes),
        }
    }

    fn skips_large(&self) -> bool {
        true
    }
}

impl PrpcFramer {
    /// Cuts a frame that is long, incomplete or invalid. Its reader answers those that it cannot take.
    #[inline(never)]
    fn cut_long(&self, bytes: &[u8]) -> Cut {
        // The meta must be validated before a long head is read.
        let longest_head = FRAME_HEADER_LEN + self.limits.max_meta_size as usize;
        let usual = Layout::peek(bytes, &self.limits).filter(|it| it.body_len == 0 || it.head_len() <= longest_head);
        match usual.map_or_else(|| locate(bytes, &self.limits, &mut Meta::default()), |it| Ok(Incoming::Call(it))) {
            Err(WireError::Length { claimed, .. }) => Cut::NeedMore(claimed as usize),
            // A TLS alert.
            Err(_) if bytes.starts_with(&[0x15, 0x03]) => Cut::Bad("the server requires TLS".into()),
            Err(error) => Cut::Bad(error.to_string().into()),
            Ok(Incoming::Refused(frame)) => {
                Cut::Frame { head: frame.head_len, body: frame.frame_len - frame.head_len as u64 }
            }
            Ok(Incoming::Call(layout)) if layout.body_len == 0 && layout.message_len as usize >= MESSAGE_AS_BODY => {
                Cut::Frame { head: layout.message_at(), body: layout.message_len.into() }
            }
            Ok(Incoming::Call(layout) | Incoming::Stream(StrmHead { layout, .. })) => {
                Cut::Frame { head: layout.head_len(), body: layout.body_len.into() }
            }
        }
    }
}
