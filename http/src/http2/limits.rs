//! The limits of HTTP/2 connections.
//!
//! h2 ends a connection that has too many small frames or resets, and honest peers reach those limits. So they are lifted,
//! and other means bound the memory: h2 reads only a [`RATION`] at a time, `inflow.rs` takes unread frames out of it, and a
//! server stops reading from a client that does not read.

/// The default of what a peer may send on a stream before it is read, in bytes.
pub(crate) const STREAM_WINDOW: u32 = 1 << 20;
/// The longest frame that a peer may send, in bytes. Each connection keeps a buffer of the longest that it has seen.
pub(crate) const FRAME: u32 = 1 << 20;
/// How many streams a connection remembers after it has reset them, so that it can ignore their late frames.
pub(crate) const RESETS: usize = 1024;
/// The longest headers that h2 decodes, in bytes. At four times this length, it ends the connection.
pub(crate) const DECODED_HEADERS: u32 = 256 << 10;
/// How many bytes h2 reads before the calls get their turn. The contents of large data frames count for a sixteenth.
pub(super) const RATION: usize = 16 << 10;

/// The initial window of a connection, which HTTP/2 cannot lower, and the largest window.
const WINDOWS: (u32, u32) = (65_535, i32::MAX as u32);
/// The smallest window of a stream. It holds a frame of the default size.
const LEAST: u32 = 16 << 10;
/// By default, so many streams with full windows fit into a server's `max_running_bytes`.
const FULL_STREAMS: u64 = 512;

/// What the application has chosen for a server.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Limits {
    pub(crate) streams: Option<u32>,
    pub(crate) stream_window: Option<u32>,
    pub(crate) connection_window: Option<u32>,
}

impl Limits {
    /// How many requests a connection may have at a time. Clients let further ones wait.
    pub(super) fn streams(&self) -> u32 {
        self.streams.unwrap_or(256).max(1)
    }

    /// The windows of a stream and of its connection.
    pub(super) fn windows(&self, max_running_bytes: u64) -> (u32, u32) {
        let share = (max_running_bytes / FULL_STREAMS).min(STREAM_WINDOW.into()) as u32;
        let stream = self.stream_window.unwrap_or(share).clamp(LEAST, WINDOWS.1);
        let connection = self.connection_window.unwrap_or(stream.max(STREAM_WINDOW).saturating_mul(4));
        (stream, connection.clamp(WINDOWS.0, WINDOWS.1))
    }
}

/// How much of a [`RATION`] a frame takes.
pub(super) fn cost(head: &[u8], body_len: usize) -> usize {
    let is_data = head.get(3) == Some(&0);
    head.len() + if is_data { body_len / 16 } else { body_len }
}
