//! The notes on the socket of a connection over shared memory.

/// Bytes of a note.
pub(super) const NOTE: usize = 16;

/// What the two sides tell each other over the socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Note {
    /// The first one. With it come the segment and, for a peer that is trusted, the event descriptor that wakes us.
    Hello { version: u32, mapped: u64 },
    /// A new buffer. Its memory comes with the note, unless the peer must ask for the bytes.
    Buffer { slot: u8, serial: u32, len: u64 },
    /// The buffer with this number has gone.
    Gone { slot: u8 },
    /// The bell, for a peer whose event descriptor we do not trust.
    Ring,
    /// The sender of this note has not mapped a buffer, and asks for a range of it.
    Ask { slot: u8, at: u64, len: u32 },
    /// So many bytes of that range follow the note.
    Piece { len: u32 },
}

impl Note {
    /// The bytes on the socket.
    pub(super) fn encode(self) -> [u8; NOTE] {
        let (kind, slot, number, value) = match self {
            Self::Hello { version, mapped } => (1, 0, version, mapped),
            Self::Buffer { slot, serial, len } => (2, slot, serial, len),
            Self::Gone { slot } => (3, slot, 0, 0),
            Self::Ring => (4, 0, 0, 0),
            Self::Ask { slot, at, len } => (5, slot, len, at),
            Self::Piece { len } => (6, 0, len, 0),
        };
        let mut bytes = [0; NOTE];
        bytes[..2].copy_from_slice(&[kind, slot]);
        bytes[4..8].copy_from_slice(&number.to_le_bytes());
        bytes[8..].copy_from_slice(&value.to_le_bytes());
        bytes
    }

    /// Returns `None` for an unknown kind. Bytes that a kind does not use are ignored.
    pub(super) fn decode(bytes: &[u8; NOTE]) -> Option<Self> {
        let [kind, slot, _, _, n0, n1, n2, n3, value @ ..] = *bytes;
        let (number, value) = (u32::from_le_bytes([n0, n1, n2, n3]), u64::from_le_bytes(value));
        match kind {
            1 => Some(Self::Hello { version: number, mapped: value }),
            2 => Some(Self::Buffer { slot, serial: number, len: value }),
            3 => Some(Self::Gone { slot }),
            4 => Some(Self::Ring),
            5 => Some(Self::Ask { slot, at: value, len: number }),
            6 => Some(Self::Piece { len: number }),
            _ => None,
        }
    }
}
