//! The limits of a stream.

use crate::wire::StreamKind;

/// Limits of a stream, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamConfig {
    /// How much this side may write before the peer consumes it. The last message may exceed the limit. 0 means no
    /// limit. Default: 2 MiB, like brpc. With a limit, a reader that is ucrpc's also keeps this side from being more than
    /// 65,536 messages ahead, however short they are.
    ///
    /// Unless either side sets this or [`Self::max_unconsumed`], the window grows up to 64 MiB over TCP while its reader keeps up
    /// with a long link.
    pub window: u64,
    /// After how many consumed bytes a reader reports to the writer. Default: 256 KiB.
    pub feedback_step: u64,
    /// The longest message that this side accepts or writes. Default: 16 MiB.
    pub max_message: usize,
    /// How much the peer may send before the application consumes it. Beyond that the stream is reset, because the peer
    /// ignores its window or has a larger one. Default: 20 MiB, enough for brpc's window and its longest message. With a
    /// larger [`Self::max_message`], the default is 4 MiB more than that.
    pub max_unconsumed: u64,
    /// The most data in one frame. Longer messages are sent in several frames, so that other calls on the connection
    /// get their turn. Default: 1 MiB.
    pub max_segment: usize,
    /// If it is not 0, this side announces it, and `window` grows to it as far as the peer has announced as much.
    pub(crate) wide_window: u64,
    /// The program has not set the window, not even to its default.
    pub(crate) grows: bool,
    /// This side reads attachments. A stream of bytes does not.
    pub(crate) attachments: bool,
    /// This side reads packs.
    pub(crate) packs: bool,
    /// The kind that this side names in its settings.
    pub(crate) kind: Option<StreamKind>,
    /// This side passes the stream on to another one, so it does not confirm messages itself.
    pub(crate) is_relayed: bool,
}

/// What a peer may send ahead of its longest message: twice brpc's window.
pub(super) const AHEAD: u64 = 4 << 20;

impl StreamConfig {
    /// Sets the field `window`, which then does not grow.
    #[must_use]
    pub fn window(mut self, window: u64) -> Self {
        self.window = window;
        self.grows = false;
        self
    }

    /// The same limits for a method that is declared with `stream`, whose reader takes attachments and packs.
    #[doc(hidden)]
    #[must_use]
    pub fn typed(self) -> Self {
        Self { attachments: true, packs: true, ..self }
    }

    /// Returns this configuration with `kind` as the kind that the stream announces to its peer.
    pub(crate) fn of_kind(self, kind: StreamKind) -> Self {
        Self { kind: Some(kind), ..self }
    }

    /// Returns true if these are the limits of a method that is declared with `stream`.
    pub(crate) fn is_typed(&self) -> bool {
        self.attachments
    }

    /// Allows messages of up to `bytes`, if that is more than the default.
    pub(crate) fn allow_messages(&mut self, bytes: usize) {
        self.max_message = bytes.max(Self::default().max_message);
    }

    /// Sets the window of generated streams. It exceeds the default only towards a peer that has announced as much, because any
    /// other would reset the stream at its `max_unconsumed`.
    pub(crate) fn offer_window(&mut self, bytes: u64) {
        let usual = Self::default().window;
        self.grows = false;
        self.window = bytes.clamp(1, usual);
        self.wide_window = if bytes > usual { bytes } else { 0 };
    }
}

impl Default for StreamConfig {
    fn default() -> Self {
        Self {
            window: 2 << 20,
            feedback_step: 256 << 10,
            max_message: 16 << 20,
            max_unconsumed: (16 << 20) + AHEAD,
            max_segment: 1 << 20,
            wide_window: 0,
            grows: true,
            attachments: false,
            packs: false,
            kind: None,
            is_relayed: false,
        }
    }
}
