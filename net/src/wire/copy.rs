//! Copies received bytes into the application's buffers.

use std::io::IoSliceMut;

use bytes::Buf;
use tokio::io::ReadBuf;

/// Copies as much as fits, and returns how much that was.
pub(super) fn fill(buf: &mut ReadBuf<'_>, from: &[u8]) -> usize {
    let count = from.len().min(buf.remaining());
    buf.put_slice(&from[..count]);
    count
}

/// Copies as much as fits into several buffers, in their order, and returns how much that was.
pub(super) fn scatter(bufs: &mut [IoSliceMut<'_>], mut from: &[u8]) -> usize {
    let all = from.len();
    for buf in bufs {
        let len = buf.len().min(from.len());
        from.copy_to_slice(&mut buf[..len]);
    }
    all - from.len()
}
