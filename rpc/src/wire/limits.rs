//! The limits for what a peer may send.

/// Limits for what a peer sends. The decoder checks each one before it allocates memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Bytes of a frame after its 12-byte header. The default admits a message or an attachment of 64 MiB, with 64 KiB for the
    /// rest of the frame. A channel or server whose `max_message` is larger raises the default.
    pub max_body_size: u32,
    /// Bytes of a frame's meta: names, metadata, authentication data, error text. Default 64 KiB.
    pub max_meta_size: u32,
    /// Entries of custom metadata in a frame. Default 128.
    pub max_user_fields: usize,
    /// Extra stream ids in a call that opens streams. Default 64.
    pub max_extra_streams: usize,
}

impl Limits {
    /// The default limits.
    pub const DEFAULT: Self = Self {
        max_body_size: (64 << 20) + (64 << 10),
        max_meta_size: 64 << 10,
        max_user_fields: 128,
        max_extra_streams: 64,
    };

    /// These limits, with frames that have room for messages of `max_message` bytes. If [`Self::max_body_size`] is not the
    /// default, the user has set it, and it stays.
    pub(crate) fn with_room_for(mut self, max_message: usize) -> Self {
        let usual = Self::DEFAULT.max_body_size;
        if self.max_body_size == usual {
            let frame = max_message.saturating_add(self.max_meta_size as usize);
            self.max_body_size = u32::try_from(frame).unwrap_or(u32::MAX).max(usual);
        }
        self
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::DEFAULT
    }
}
