//! Finds the lengths of a frame's parts, and checks them against the limits.

use super::{Mode, Sink};
use crate::{
    error::{Error, ErrorKind},
    framing::Cut,
    proto::header::{PREFIX, decode_prefix},
};

/// Bodies of at least this many bytes are read directly into memory that the [`Sink`] chooses. Shorter ones are copied
/// together with their head, which costs less than choosing memory for them.
pub(super) const DIRECT_BODY: u64 = 16 << 10;

/// Limits for what a peer can send.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadLimits {
    /// Largest head, bytes.
    pub(crate) max_head: u32,
    /// Largest frame (head and body), bytes.
    pub(crate) max_message: u64,
}

#[derive(Clone, Copy)]
pub(super) struct Lengths {
    /// Length of prefix and header, bytes.
    pub(super) skip: usize,
    pub(super) head: usize,
    pub(super) body: u64,
    /// Whether the body is read into memory of its own.
    pub(super) direct: bool,
    /// Whether the frame is too large, so that its body is skipped.
    pub(super) skipped: bool,
}

pub(super) enum Found {
    /// More bytes are needed: at least this many from the frame's start, which is more than were given.
    Need(usize),
    Frame(Lengths),
}

/// Finds the lengths of the frame at `bytes[0]`. Checks the limits before any memory is reserved.
#[inline]
pub(super) fn find_lengths(
    mode: &Mode,
    limits: &ReadLimits,
    bytes: &[u8],
    sink: &mut impl Sink,
) -> Result<Found, Error> {
    let mut skipped = false;
    let (skip, head, payload) = match mode {
        Mode::Native => {
            let Some(prefix) = bytes.first_chunk() else { return Ok(Found::Need(PREFIX)) };
            let (header_len, payload) = decode_prefix(*prefix)?;
            limits.check_message(payload)?;
            let skip = PREFIX + header_len;
            let Some(header) = bytes.get(PREFIX..skip) else { return Ok(Found::Need(skip)) };
            let head = sink.on_header(header, payload)?;
            if head > payload {
                let text = format!("a head of {head} bytes in a payload of {payload}");
                return Err(Error::new(ErrorKind::Protocol, text));
            }
            (skip, head, payload)
        }
        Mode::Foreign(framer) => match framer.cut(bytes) {
            Cut::NeedMore(need) => {
                let need = need.max(bytes.len() + 1);
                limits.check_head(need as u64)?;
                return Ok(Found::Need(need));
            }
            Cut::Bad(text) => return Err(Error::new(ErrorKind::Protocol, text)),
            Cut::Frame { head: 0, .. } => {
                let text = format!("the {} framer returned a frame without a head", framer.name());
                return Err(Error::new(ErrorKind::Protocol, text));
            }
            Cut::Frame { head, body } => {
                let payload = body.saturating_add(head as u64);
                match limits.check_message(payload) {
                    Err(_) if framer.skips_large() => skipped = true,
                    checked => checked?,
                }
                (0, head as u64, payload)
            }
        },
    };
    limits.check_head(head)?;
    let body = payload - head;
    let direct = body >= DIRECT_BODY || (body > 0 && (skipped || sink.wants_plan()));
    Ok(Found::Frame(Lengths { skip, head: head as usize, body, direct, skipped }))
}

impl ReadLimits {
    #[inline]
    fn check_head(&self, len: u64) -> Result<(), Error> {
        if len > u64::from(self.max_head) {
            return Err(too_long("head of at least", len, self.max_head.into()));
        }
        Ok(())
    }

    #[inline]
    fn check_message(&self, len: u64) -> Result<(), Error> {
        // A length that this machine can't address is refused, whatever the limit.
        if len > self.max_message.min(isize::MAX as u64) {
            return Err(too_long("message of", len, self.max_message));
        }
        Ok(())
    }
}

impl Lengths {
    /// Bytes to collect in one buffer before the frame is processed.
    #[inline]
    pub(super) fn buffered_len(&self) -> usize {
        self.skip + self.head + if self.direct { 0 } else { self.body as usize }
    }
}

#[cold]
fn too_long(what: &str, len: u64, limit: u64) -> Error {
    Error::new(ErrorKind::Limit, format!("a {what} {len} bytes: the limit is {limit}"))
}
