//! Cuts brpc's frames out of a plain byte stream, without ucrpc's hello and framing.

use ucrpc_transport::framing::{Cut, Detect, Framer};

use crate::wire::{
    FRAME_HEADER_LEN, Found, Layout, Limits, MESSAGE_AS_BODY, Meta, PRPC_MAGIC, STRM_MAGIC, locate, outline,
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
        short(bytes, &self.limits).map_or_else(|| self.cut_long(bytes), |head| Cut::Frame { head, body: 0 })
    }

    fn skips_large(&self) -> bool {
        true
    }
}

impl PrpcFramer {
    #[inline(never)]
    fn cut_long(&self, bytes: &[u8]) -> Cut {
        // An outline does not validate the meta. That must happen before a long head is read.
        let longest_head = FRAME_HEADER_LEN + self.limits.max_meta_size as usize;
        let layout =
            outline(bytes, &self.limits).filter(|layout| layout.body_len == 0 || layout.head_len() <= longest_head);
        layout.map_or_else(|| self.cut_other(bytes), cut_at_body)
    }

    /// Cuts a frame of a stream, or one that is incomplete or invalid. Its reader answers those that it cannot take.
    #[inline(never)]
    fn cut_other(&self, bytes: &[u8]) -> Cut {
        match locate(bytes, &self.limits, &mut Meta::default()) {
            // A TLS alert.
            Err(_) if bytes.starts_with(&[0x15, 0x03]) => Cut::Bad("the server requires TLS".into()),
            Err(error) => Cut::Bad(error.to_string().into()),
            Ok(Found::NeedMore(need)) => Cut::NeedMore(need),
            Ok(Found::Reject { frame_len, .. }) => Cut::Frame { head: frame_len as usize, body: 0 },
            Ok(Found::Refused(frame)) => {
                Cut::Frame { head: frame.head_len, body: frame.frame_len - frame.head_len as u64 }
            }
            Ok(Found::Prpc(layout)) => cut_at_body(layout),
            Ok(Found::Strm(head)) => cut_at_body(head.layout),
        }
    }
}

fn cut_at_body(layout: Layout) -> Cut {
    if layout.body_len == 0 && layout.message_len as usize >= MESSAGE_AS_BODY {
        return Cut::Frame { head: layout.message_at(), body: layout.message_len.into() };
    }
    Cut::Frame { head: layout.head_len(), body: layout.body_len.into() }
}

/// The length of a frame that is so short that its parts need not be found here. Whoever takes it apart decodes the
/// meta anyway, and finds the attachment in it without a copy.
#[inline]
fn short(bytes: &[u8], limits: &Limits) -> Option<usize> {
    let header: &[u8; FRAME_HEADER_LEN] = bytes.first_chunk()?;
    let (magic, sizes) = header.split_at(4);
    if magic != PRPC_MAGIC && magic != STRM_MAGIC {
        return None;
    }
    let body = u32::from_be_bytes(*sizes.first_chunk()?);
    let meta = u32::from_be_bytes(*sizes.last_chunk()?);
    let fits = body <= SHORT && body <= limits.max_body_size && meta <= body && meta <= limits.max_meta_size;
    fits.then_some(FRAME_HEADER_LEN + body as usize)
}
