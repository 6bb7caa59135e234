//! What a stream runs over. Everything takes `&self`, so that the halves of a stream can share it.

mod frames;
mod kernel;

use std::io::IoSliceMut;

use bytes::Buf;
use tokio::io::ReadBuf;

pub(crate) use self::{frames::Frames, kernel::Kernel};

pub(crate) enum Wire {
    Kernel(std::sync::Arc<Kernel>),
    Frames(Box<Frames>),
}

/// Calls a method that both kinds of [`Wire`] have.
macro_rules! either {
    ($wire:expr, $($call:tt)*) => {
        match $wire {
            Wire::Kernel(wire) => wire.$($call)*,
            Wire::Frames(wire) => wire.$($call)*,
        }
    };
}
pub(crate) use either;

/// Copies as much as fits, and returns how much that was.
fn fill(buf: &mut ReadBuf<'_>, from: &[u8]) -> usize {
    let count = from.len().min(buf.remaining());
    buf.put_slice(&from[..count]);
    count
}

/// The same for several buffers.
fn scatter(bufs: &mut [IoSliceMut<'_>], mut from: &[u8]) -> usize {
    let all = from.len();
    for buf in bufs {
        let len = buf.len().min(from.len());
        from.copy_to_slice(&mut buf[..len]);
    }
    all - from.len()
}
