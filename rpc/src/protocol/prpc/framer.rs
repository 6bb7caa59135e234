//! Cuts brpc's frames out of a plain byte stream, without ucrpc's hello and framing.

use ucrpc_transport::framing::{Cut, Detect, Framer};

use crate::wire::{
    FRAME_HEADER_LEN, Found, Limits, PRPC_MAGIC, Refused, RpcMeta, STRM_MAGIC, lone_message, parse_here,
};

/// A message without an attachment is cut off as the body if it has at least this many bytes. The transport then reads
/// it directly into its own buffer.
pub(crate) const MESSAGE_AS_BODY: usize = 16 << 10;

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
    #[cold]
    fn cut_long(&self, bytes: &[u8]) -> Cut {
        if let Some((head, message)) = lone_message(bytes, &self.limits) {
            if message as usize >= MESSAGE_AS_BODY {
                return Cut::Frame { head, body: message.into() };
            }
        }
        // The reader of the frame answers those that it cannot take.
        let layout = match parse_here(bytes, &self.limits, &mut RpcMeta::default()) {
            // A TLS alert.
            Err(_) if bytes.starts_with(&[0x15, 0x03]) => return Cut::Bad("the server requires TLS".into()),
            Err(error) => return Cut::Bad(error.to_string().into()),
            Ok(Found::NeedMore(need)) => return Cut::NeedMore(need),
            Ok(Found::Reject { frame_len, .. }) => return Cut::Frame { head: frame_len as usize, body: 0 },
            Ok(Found::Refused(Refused { frame_len, head_len, .. })) => {
                return Cut::Frame { head: head_len, body: frame_len - head_len as u64 };
            }
            Ok(Found::Prpc(layout)) => layout,
            Ok(Found::Strm(head)) => head.layout,
        };
        if layout.body_len == 0 && layout.message_len as usize >= MESSAGE_AS_BODY {
            return Cut::Frame { head: layout.message_at(), body: layout.message_len.into() };
        }
        Cut::Frame { head: layout.head_len(), body: layout.body_len.into() }
    }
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
