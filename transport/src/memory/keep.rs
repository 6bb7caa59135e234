//! Prepares received data for an application that may keep it: it costs about its own size, and whole pages are aligned.

use bytes::{Buf, Bytes};

use super::{COPY_PIECE, LARGE, PAGE, pool::Pool};

/// A large part shares the memory of its frame if it is at least this fraction of it. A copy of a smaller one costs little next
/// to receiving the frame.
const SHARED_FRACTION: usize = 16;

/// Copies `bytes` into memory of their own.
pub(crate) fn copy(bytes: &[u8]) -> Bytes {
    let pooled = if bytes.len() >= LARGE { in_pool(bytes) } else { None };
    pooled.unwrap_or_else(|| Bytes::copy_from_slice(bytes))
}

fn in_pool(bytes: &[u8]) -> Option<Bytes> {
    let mut buf = Pool::uncounted(bytes.len())?;
    // The allocator has chosen where the source lies in its page, and may choose the same slow place for every frame.
    for (to, from) in buf.chunks_mut(COPY_PIECE).zip(bytes.chunks(COPY_PIECE)) {
        to.copy_from_slice(from);
    }
    Some(buf.freeze())
}

/// Returns true if a received body of this length must begin on a page, so that the application can use it for `O_DIRECT`.
#[inline]
pub(crate) fn is_whole_pages(len: u64) -> bool {
    len > 0 && len.is_multiple_of(PAGE as u64)
}

/// Copies data that may be a whole body, so that [`aligned`] need not copy it again.
#[inline]
pub(crate) fn copy_of_body(bytes: &[u8]) -> Option<Bytes> {
    if is_whole_pages(bytes.len() as u64) { in_pool(bytes) } else { None }
}

/// Returns a received body, or its copy if it must begin on a page and does not.
#[inline]
pub(crate) fn aligned(body: Bytes) -> Bytes {
    if is_whole_pages(body.len() as u64) && !body.as_ptr().addr().is_multiple_of(PAGE) {
        return in_pool(&body).unwrap_or(body);
    }
    body
}

/// Returns `part` of a frame of `whole` bytes, or its copy if keeping it would pin much more than its own size.
#[inline]
#[must_use]
pub fn part(part: Bytes, whole: usize) -> Bytes {
    if whole <= PAGE { part } else { part_of_large(part, whole) }
}

#[inline(never)]
fn part_of_large(part: Bytes, whole: usize) -> Bytes {
    if is_shared(part.len(), whole) { part } else { copy_of_part(&part) }
}

#[inline(never)]
fn copy_of_part(part: &[u8]) -> Bytes {
    copy_of_body(part).unwrap_or_else(|| copy(part))
}

/// Returns true if [`part`] does not copy `len` bytes of a frame of `whole`.
#[inline]
#[must_use]
pub fn is_shared(len: usize, whole: usize) -> bool {
    whole <= PAGE || len >= whole / if len < LARGE { 2 } else { SHARED_FRACTION }
}

/// A message that is being decoded. Its `bytes` fields share its memory where [`part`] says so.
#[derive(Debug)]
pub struct Fields {
    rest: Bytes,
    whole: usize,
}

impl From<Bytes> for Fields {
    #[inline]
    fn from(message: Bytes) -> Self {
        Self { whole: message.len(), rest: message }
    }
}

impl Buf for Fields {
    #[inline]
    fn remaining(&self) -> usize {
        self.rest.remaining()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        self.rest.chunk()
    }

    #[inline]
    fn advance(&mut self, count: usize) {
        self.rest.advance(count);
    }

    #[inline]
    fn copy_to_bytes(&mut self, len: usize) -> Bytes {
        if !is_shared(len, self.whole) {
            let field = copy_of_part(&self.rest[..len]);
            self.rest.advance(len);
            return field;
        }
        if len == self.rest.len() { std::mem::take(&mut self.rest) } else { self.rest.split_to(len) }
    }
}
