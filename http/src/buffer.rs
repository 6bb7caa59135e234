//! Memory into which pieces are joined. A large buffer comes from ucrpc's pool, because a fresh page costs more than copying into it.

use std::io::IoSlice;

use bytes::Bytes;
use ucrpc_transport::__private::gather::Memory;

/// From this capacity on, malloc tends to return freed memory to the system, so that the next message would have to fault it in again.
const POOLED: usize = 128 << 10;

pub(crate) enum Buffer {
    Short(Vec<u8>),
    /// Only its first `len` bytes have been written. The others may be those of an earlier message.
    Pooled {
        memory: Memory,
        len: usize,
    },
}

impl Default for Buffer {
    fn default() -> Self {
        Self::Short(Vec::new())
    }
}

impl Buffer {
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        match capacity {
            ..POOLED => Self::Short(Vec::with_capacity(capacity)),
            _ => Self::Pooled { memory: Memory::new(capacity), len: 0 },
        }
    }

    /// Joins the first bytes of `parts`, but at most `most`.
    pub(crate) fn join(parts: &[IoSlice<'_>], most: usize) -> Bytes {
        let len = parts.iter().map(|part| part.len()).sum::<usize>().min(most);
        let mut joined = Self::with_capacity(len);
        for part in parts {
            joined.extend(&part[..part.len().min(len - joined.len())]);
        }
        joined.freeze()
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Short(bytes) => bytes,
            Self::Pooled { memory, len } => &memory[..*len],
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes().len()
    }

    pub(crate) fn capacity(&self) -> usize {
        match self {
            Self::Short(bytes) => bytes.capacity(),
            Self::Pooled { memory, .. } => memory.len(),
        }
    }

    /// Moves the bytes into memory of this capacity, which must hold them.
    pub(crate) fn reserve(&mut self, capacity: usize) {
        let former = std::mem::replace(self, Self::with_capacity(capacity));
        self.extend(former.bytes());
    }

    /// Appends a piece, which must fit into the capacity.
    pub(crate) fn extend(&mut self, piece: &[u8]) {
        match self {
            Self::Short(bytes) => bytes.extend_from_slice(piece),
            Self::Pooled { memory, len } => {
                memory[*len..][..piece.len()].copy_from_slice(piece);
                *len += piece.len();
            }
        }
    }

    /// Returns the bytes without spare capacity, because limits count only their length from now on.
    pub(crate) fn freeze(mut self) -> Bytes {
        if self.len() < self.capacity() {
            self.reserve(self.len());
        }
        match self {
            Self::Short(bytes) => bytes.into(),
            Self::Pooled { memory, .. } => memory.freeze(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_has_exactly_the_bytes_that_were_added() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut source = vec![0; 4 * POOLED];
        for _ in 0..50 {
            random.fill(&mut source);
            let (mut buffer, mut expected) = (Buffer::default(), Vec::new());
            for _ in 0..random.usize(..5) {
                let piece = &source[..[0, 1, POOLED - 1, POOLED, random.usize(..source.len())][random.usize(..5)]];
                expected.extend_from_slice(piece);
                buffer.reserve(expected.len() + [0, random.usize(..2 * POOLED)][random.usize(..2)]);
                buffer.extend(piece);
            }
            assert!(buffer.freeze() == expected);

            let (front, back) = expected.split_at(random.usize(..=expected.len()));
            let most = random.usize(..=2 * expected.len());
            assert!(Buffer::join(&[front, back].map(IoSlice::new), most) == expected[..most.min(expected.len())]);
        }
    }
}
