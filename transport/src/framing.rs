//! How to cut a byte stream into frames when the peer speaks another protocol than ucrpc's.

use std::borrow::Cow;

/// Whether the first bytes of a stream belong to a protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detect {
    /// They belong to it.
    Yes,
    /// They do not belong to it, whatever follows.
    No,
    /// They may belong to it. More bytes are needed to decide.
    NeedMore,
}

/// Where the next frame of a stream ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cut {
    /// Not enough bytes to tell. The frame needs at least this many, counted from its start; the number is larger than
    /// what was given.
    NeedMore(usize),
    /// The frame starts with a head of `head` bytes, followed by a body of `body` bytes.
    Frame {
        /// Length of the head, bytes. At least 1.
        head: usize,
        /// Length of the body, bytes.
        body: u64,
    },
    /// The bytes are not a valid frame. The connection closes with this text.
    Bad(Cow<'static, str>),
}

/// A protocol with its own frame format, sent over a stream without ucrpc's frame header.
///
/// The dispatcher calls these functions on its own thread, with bytes that the peer controls. They must be quick, use
/// bounded memory and never panic.
pub trait Framer: Send + Sync + 'static {
    /// The protocol's name, for logs.
    fn name(&self) -> &'static str;

    /// Looks at the first bytes of a new connection.
    fn detect(&self, first: &[u8]) -> Detect;

    /// Finds the end of the frame that starts at `bytes[0]`.
    fn cut(&self, bytes: &[u8]) -> Cut;

    /// Whether a frame is skipped that exceeds [`max_message`](crate::ConnectionConfig::max_message) or the pool's
    /// [`receive_quota`](crate::PoolConfig::receive_quota), or for which other connections have left nothing of that quota
    /// for 2 s. The application then gets its head, with an empty body, and can refuse it. Default: no. A frame that is too
    /// large then ends the connection, and one that finds no memory waits.
    fn skips_large(&self) -> bool {
        false
    }

    /// How many bytes the dispatcher may read ahead of the application, if that is less than
    /// [`recv_window_bytes`](crate::ConnectionConfig::recv_window_bytes). It stops at the first read beyond.
    fn window(&self) -> u64 {
        u64::MAX
    }

    /// If this returns true, the end of the peer's stream arrives as an empty frame, and the connection stays open for sending
    /// until the application closes it. By default, that end closes the connection.
    fn allows_half_close(&self) -> bool {
        false
    }

    /// The protocol's name in a TLS handshake (ALPN), such as `h2`. A listener offers those of all its framers, and a client
    /// that of its first. Default: none.
    fn alpn(&self) -> Option<&'static str> {
        None
    }

    /// Whether this protocol's clients can wait a moment, like people and scrapers. Their connections go to the
    /// dispatcher that [`Listener::set_background`](crate::Listener::set_background) names. Default: no.
    fn is_background(&self) -> bool {
        false
    }
}
