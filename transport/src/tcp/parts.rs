//! Writes a frame that can leave at once, in as few pieces as that pays.

use std::io::{self, IoSlice};

use super::Stream;
use crate::frame::Body;

/// A frame that can be written at once is joined on the stack if it fits into one of these sizes, in bytes, including
/// its header. Up to there, clearing and filling that memory costs less than passing three slices.
const ON_STACK: [usize; 2] = [512, 2048];

/// The pieces of a body that has at most `N`. The others are empty.
pub(super) fn slices<const N: usize>(body: &Body) -> Option<[&[u8]; N]> {
    let mut slices: [&[u8]; N] = [&[]; N];
    match body {
        Body::Empty => {}
        Body::Bytes(bytes) => slices[0] = bytes,
        Body::Buf(buf) => slices[0] = buf.as_slice(),
        Body::Segments(segments) if segments.len() <= N => {
            segments.iter().zip(&mut slices).for_each(|(segment, slice)| *slice = segment);
        }
        Body::Segments(_) | Body::Pending(_) => return None,
    }
    Some(slices)
}

/// Writes a frame with one system call.
pub(super) fn write_parts<const N: usize>(stream: &Stream, parts: [&[u8]; N]) -> io::Result<usize> {
    let mut filled = parts.iter().filter(|part| !part.is_empty());
    if let (Some(only), None) = (filled.next(), filled.next()) {
        return stream.write(only);
    }
    match parts.iter().map(|part| part.len()).sum::<usize>() {
        len if len <= ON_STACK[0] => write_joined::<{ ON_STACK[0] }, N>(stream, parts),
        len if len <= ON_STACK[1] => write_joined::<{ ON_STACK[1] }, N>(stream, parts),
        _ => stream.write_vectored(&parts.map(IoSlice::new)),
    }
}

fn write_joined<const SIZE: usize, const N: usize>(stream: &Stream, parts: [&[u8]; N]) -> io::Result<usize> {
    let mut bytes = [0; SIZE];
    let mut len = 0;
    for part in parts {
        bytes[len..len + part.len()].copy_from_slice(part);
        len += part.len();
    }
    stream.write(&bytes[..len])
}
