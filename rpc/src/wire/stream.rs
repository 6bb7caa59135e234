//! The state machine of a stream. It takes and returns frames, and does no I/O.
//!
//! An ordinary call opens a stream. The meta of its request has the client's [`StreamSettings`], and that of the
//! response has the server's. After that, both sides send `STRM` frames. Each one names the receiver's id.
//!
//! **The response travels inside the stream.** If a call asks for a stream, the server sends the response, a whole
//! `PRPC` frame, as the data of the first `STRM` frame. So the response arrives before the server's first messages. If
//! the server does not accept the stream, the source id is [`INVALID_STREAM_ID`]. [`response_frame`] makes this frame,
//! and [`StreamEvent::Response`] returns its data. The window does not count it.
//!
//! **The window.** A writer may write while `written - consumed < window`. These are bytes of messages, without the
//! frames around them. `consumed` is what the reader has reported in feedback frames. So the last message may exceed
//! the window, as in brpc. The reader reports after each [`StreamConfig::feedback_step`] bytes, and when it has consumed
//! everything that has arrived. If the writer has announced its window, the reader postpones the latter report until the
//! writer may need it. Otherwise each message of an interactive stream would cost a second frame.
//!
//! **An attachment** is the end of its message, and counts with it for all limits. Only the kind of its frames tells it apart. A writer sends
//! one only if the reader's settings allow that.
//!
//! **Closing** ends both directions. Messages that have arrived by then are still delivered. If both sides are ucrpc,
//! they can end one direction alone, and say whether its messages are complete: see [`StreamFrameKind::End`].

mod batches;
mod config;
mod frames;
mod growth;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use thiserror::Error;

pub(crate) use self::batches::BATCH;
use self::batches::{Batching, OFFER};
use self::config::AHEAD;
pub(crate) use self::frames::ATTACHMENT;
pub use self::{config::StreamConfig, frames::DataFrames};
use super::{Segments, StreamFrameKind, StreamFrameMeta, StreamSettings};

/// The id that a server sends if it does not accept a stream.
pub const INVALID_STREAM_ID: i64 = -1;

/// The kind of the frame whose `consumed_size` is the window of its sender. A peer that does not know the kind ignores it.
pub(crate) const WINDOW: StreamFrameKind = StreamFrameKind::Other(125);

/// The effect of a frame from the peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamEvent {
    /// Nothing to do.
    None,
    /// The whole `PRPC` frame of the response to the call that opened the stream.
    Response(Bytes),
    /// A whole message. Call [`Stream::consume`] when the application has taken it.
    Message(Segments),
    /// The same with an attachment, which must be consumed too.
    Attached(Box<(Segments, Segments)>),
    /// There is room in the window again.
    Writable,
    /// The peer will write no more. The data says why: see [`StreamFrameKind::End`].
    End(Bytes),
    /// The peer closed the stream.
    Closed,
    /// The peer does not know the stream, or has broken it off.
    Reset,
}

/// A frame that breaks the rules. The stream has ended: send the frame that [`Stream::reset`] returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StreamError {
    /// A message is longer than [`StreamConfig::max_message`].
    #[error("stream message is longer than {limit} bytes")]
    MessageTooLong {
        /// The limit.
        limit: usize,
    },
    /// The peer sent more than [`StreamConfig::max_unconsumed`] allows.
    #[error("peer sent more than {limit} bytes ahead of consumption")]
    TooFarAhead {
        /// The limit.
        limit: u64,
    },
    /// The peer reports a negative number, or more than was sent.
    #[error("peer reports {consumed} bytes consumed of {written} written")]
    Feedback {
        /// The reported number.
        consumed: i64,
        /// Bytes written so far.
        written: u64,
    },
    /// The peer ended its messages in the middle of one.
    #[error("stream ended inside a message")]
    Unfinished,
    /// Frames of this kind have no data.
    #[error("stream frame without messages carries {len} bytes of data")]
    UnexpectedData {
        /// Bytes of data.
        len: usize,
    },
}

/// Why a message was not written. The error returns the message.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The window is full: wait for [`StreamEvent::Writable`].
    #[error("stream window is full")]
    Full(Segments),
    /// The peer's settings have not arrived. Wait for the response.
    #[error("stream is not connected yet")]
    NotConnected(Segments),
    /// The peer does not read from this stream.
    #[error("peer does not read from this stream")]
    PeerDoesNotRead(Segments),
    /// The message is longer than [`StreamConfig::max_message`].
    #[error("stream message is too long")]
    TooLong(Segments),
    /// The stream is closed, on either side.
    #[error("stream is closed")]
    Closed(Segments),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The client side before the response.
    Opening,
    Open,
    Closed,
}

/// The settings of the peer that matter here.
#[derive(Debug, Clone, Copy)]
struct Peer {
    id: i64,
    need_feedback: bool,
    reads: bool,
    ends: bool,
    attachments: bool,
    packs: bool,
    has_kind: bool,
    /// What messages and ends for it name as their source.
    source: Option<i64>,
    /// Its window, or 0 if it has not announced that.
    window: u64,
}

/// One side of a stream.
#[derive(Debug)]
pub struct Stream {
    id: i64,
    config: StreamConfig,
    grows: bool,
    phase: Phase,
    peer: Option<Peer>,
    /// Bytes of messages written, and how many of them the peer reported consumed.
    written: u64,
    acknowledged: u64,
    /// Whether a write has failed since the window last had room.
    blocked: bool,
    /// Bytes of messages received, consumed by the application, reported to the peer.
    received: u64,
    consumed: u64,
    reported: u64,
    /// That of the configuration, and what the peer's window has grown by.
    max_unconsumed: u64,
    /// The reader had caught up, and has postponed its report.
    owes_feedback: bool,
    /// The reader has a wide window, and has not announced it.
    owes_window: bool,
    /// The reader may yet offer batches, and the writer waits for that.
    holds_feedback: bool,
    batching: Batching,
    partial: Segments,
    partial_len: usize,
    /// The bytes of `partial` that are its attachment.
    attached_len: usize,
}

impl Stream {
    /// The side that opens a stream, with its own id `id`. [`Self::connect`] completes it.
    pub fn client(id: i64, mut config: StreamConfig) -> Self {
        let default = StreamConfig::default();
        let grows = config.grows && config.window == default.window && config.max_unconsumed == default.max_unconsumed;
        if config.max_unconsumed == default.max_unconsumed {
            let ahead = AHEAD.max(config.wide_window);
            config.max_unconsumed = config.max_unconsumed.max((config.max_message as u64).saturating_add(ahead));
        }
        Self {
            id,
            config,
            grows,
            phase: Phase::Opening,
            peer: None,
            written: 0,
            acknowledged: 0,
            blocked: false,
            received: 0,
            consumed: 0,
            reported: 0,
            max_unconsumed: config.max_unconsumed,
            owes_feedback: false,
            owes_window: config.wide_window > 0,
            holds_feedback: false,
            batching: Batching::Off,
            partial: Segments::new(),
            partial_len: 0,
            attached_len: 0,
        }
    }

    /// The side that accepts a stream, with its own id `id` and the settings from the request.
    pub fn server(id: i64, peer: &StreamSettings, config: StreamConfig) -> Self {
        let mut stream = Self::client(id, StreamConfig { kind: peer.kind, ..config });
        stream.connect(peer);
        stream
    }

    /// This side's id.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// The settings for the peer. `reads` says whether this side takes messages.
    pub fn settings(&self, reads: bool) -> StreamSettings {
        StreamSettings {
            stream_id: self.id,
            need_feedback: self.config.window > 0,
            writable: reads,
            extra_stream_ids: Vec::new(),
            ends: true,
            attachments: self.config.attachments,
            packs: self.config.packs,
            kind: self.config.kind,
        }
    }

    /// Takes the peer's settings from the response. Only the first call has an effect.
    pub fn connect(&mut self, peer: &StreamSettings) {
        if self.phase == Phase::Opening {
            self.phase = Phase::Open;
            self.peer = Some(Peer {
                id: peer.stream_id,
                need_feedback: peer.need_feedback,
                reads: peer.writable,
                ends: peer.ends,
                attachments: peer.attachments,
                packs: peer.packs,
                has_kind: peer.kind.is_some(),
                source: Some(self.id),
                window: 0,
            });
        }
    }

    /// Leaves this side's id out of the frames for a peer that is ucrpc. The peer would otherwise answer a frame for a pushed stream that
    /// has ended with a reset, which can overtake its last messages.
    pub(crate) fn omit_source(&mut self) {
        if let Some(peer) = self.peer.as_mut().filter(|peer| peer.ends) {
            peer.source = None;
        }
    }

    /// Whether this is the client's side, and the response has not arrived.
    pub(crate) fn is_opening(&self) -> bool {
        self.phase == Phase::Opening
    }

    /// Returns true between the response and the stream's end.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Returns true if the peer's settings name the stream's kind. Such a peer answers a Close, and keeps to its connection's credit.
    pub(crate) fn peer_has_kind(&self) -> bool {
        self.peer.is_some_and(|peer| peer.has_kind)
    }

    /// The peer's id, while the stream is open.
    pub(crate) fn peer_id(&self) -> Option<i64> {
        self.peer.filter(|_| self.is_open()).map(|peer| peer.id)
    }

    /// Whether either side has closed or reset the stream.
    pub fn is_closed(&self) -> bool {
        self.phase == Phase::Closed
    }

    /// Bytes that have arrived and that the application has not consumed, with those of unfinished messages.
    pub fn unconsumed(&self) -> u64 {
        self.received - self.consumed
    }

    /// Bytes that were written and that the peer has not reported as consumed.
    pub fn unacknowledged(&self) -> u64 {
        self.written - self.acknowledged
    }

    /// This side's limits.
    pub fn config(&self) -> &StreamConfig {
        &self.config
    }

    /// Whether the peer has consumed anything. If not, its first report leads to a [`StreamEvent::Writable`].
    pub fn is_read(&mut self) -> bool {
        self.blocked |= self.acknowledged == 0;
        self.acknowledged > 0
    }

    /// Takes a frame that is addressed to this stream, with its data. Frames to a closed stream change nothing.
    ///
    /// # Errors
    ///
    /// If the frame breaks the rules. The stream is closed then: send the peer the frame that [`Self::reset`] returns.
    pub fn handle_frame(&mut self, meta: &StreamFrameMeta, data: Bytes) -> Result<StreamEvent, StreamError> {
        if self.phase == Phase::Closed {
            return Ok(StreamEvent::None);
        }
        let carries = [StreamFrameKind::Data, StreamFrameKind::End, ATTACHMENT].contains(&meta.kind);
        if !carries && !data.is_empty() {
            self.phase = Phase::Closed;
            return Err(StreamError::UnexpectedData { len: data.len() });
        }
        let result = match meta.kind {
            StreamFrameKind::Data if self.attached_len > 0 => Err(StreamError::Unfinished),
            StreamFrameKind::Data => self.handle_data(meta.has_continuation == Some(true), data),
            ATTACHMENT => self.handle_attachment(meta.has_continuation == Some(true), data),
            StreamFrameKind::Feedback => self.handle_feedback(meta.consumed_size.unwrap_or(0)),
            StreamFrameKind::End if data.len() > self.config.max_message => {
                Err(StreamError::MessageTooLong { limit: self.config.max_message })
            }
            StreamFrameKind::End | StreamFrameKind::Close if self.partial_len > 0 => Err(StreamError::Unfinished),
            StreamFrameKind::End => Ok(StreamEvent::End(data)),
            StreamFrameKind::Close => Ok(self.end(StreamEvent::Closed)),
            StreamFrameKind::Rst => Ok(self.end(StreamEvent::Reset)),
            WINDOW if self.config.wide_window > 0 => Ok(self.widen(meta)),
            OFFER => Ok(self.handle_offer(meta)),
            StreamFrameKind::Other(_) => Ok(StreamEvent::None),
        };
        if result.is_err() {
            self.end(StreamEvent::None);
        }
        result
    }

    fn end(&mut self, event: StreamEvent) -> StreamEvent {
        self.phase = Phase::Closed;
        self.partial = Segments::new();
        event
    }

    #[inline(always)]
    fn handle_data(&mut self, more: bool, data: Bytes) -> Result<StreamEvent, StreamError> {
        let is_response = self.phase == Phase::Opening;
        self.partial_len += data.len();
        if self.partial_len > self.config.max_message {
            return Err(StreamError::MessageTooLong { limit: self.config.max_message });
        }
        if !is_response {
            self.count_received(data.len())?;
        }
        let message = if !more && self.partial_len == data.len() {
            data.into()
        } else {
            self.partial.push(data);
            if more {
                return Ok(StreamEvent::None);
            }
            std::mem::take(&mut self.partial)
        };
        self.partial_len = 0;
        Ok(if is_response { StreamEvent::Response(message.into_bytes()) } else { StreamEvent::Message(message) })
    }

    #[inline(never)]
    fn handle_attachment(&mut self, more: bool, data: Bytes) -> Result<StreamEvent, StreamError> {
        if !self.config.attachments || self.phase == Phase::Opening {
            return Err(StreamError::UnexpectedData { len: data.len() });
        }
        self.attached_len += data.len();
        let StreamEvent::Message(mut rest) = self.handle_data(more, data)? else { return Ok(StreamEvent::None) };
        let message = rest.split_to(rest.len() - std::mem::take(&mut self.attached_len));
        Ok(StreamEvent::Attached(Box::new((message, rest))))
    }

    /// Returns true if messages for the peer may have attachments.
    pub(crate) fn may_attach(&self) -> bool {
        self.peer.is_some_and(|peer| peer.attachments)
    }

    /// Counts `len` bytes of messages that have arrived.
    #[inline]
    pub(crate) fn count_received(&mut self, len: usize) -> Result<(), StreamError> {
        self.received += len as u64;
        if self.unconsumed() > self.max_unconsumed {
            return Err(StreamError::TooFarAhead { limit: self.max_unconsumed });
        }
        Ok(())
    }

    /// Returns true if a frame with a whole message of `len` bytes may arrive now.
    #[inline]
    pub(crate) fn accepts_whole(&self, len: usize) -> bool {
        let fits = len <= self.config.max_message && self.unconsumed() + len as u64 <= self.max_unconsumed;
        fits && self.is_open() && !self.is_inside_message()
    }

    /// Returns true if only the first frames of a message have arrived.
    pub(crate) fn is_inside_message(&self) -> bool {
        self.partial_len > 0
    }

    fn handle_feedback(&mut self, consumed: i64) -> Result<StreamEvent, StreamError> {
        let written = self.written;
        match u64::try_from(consumed) {
            Ok(consumed) if consumed <= written => self.acknowledged = self.acknowledged.max(consumed),
            _ => return Err(StreamError::Feedback { consumed, written }),
        }
        Ok(self.unblock())
    }

    /// Takes the smaller of the two sides' wide windows.
    #[cold]
    fn widen(&mut self, meta: &StreamFrameMeta) -> StreamEvent {
        self.note_window(meta);
        let common = self.peer.map_or(0, |peer| peer.window);
        self.config.window = self.config.window.max(common);
        self.unblock()
    }

    /// Writes one message at a time until the peer offers to read batches. The connection allows `max_frame` bytes of data in a frame.
    pub(crate) fn want_batches(&mut self, max_frame: usize) {
        self.batching = Batching::Wanted { max_frame };
        self.config.window = 1;
    }

    #[cold]
    fn handle_offer(&mut self, meta: &StreamFrameMeta) -> StreamEvent {
        let (Batching::Wanted { max_frame }, Some(key)) = (self.batching, meta.consumed_size) else {
            return StreamEvent::None;
        };

        self.batching = Batching::Agreed { key };
        self.config.max_segment = max_frame.min(BATCH);
        self.config.window = 2 * BATCH as u64;
        self.unblock()
    }

    pub(crate) fn hold_feedback(&mut self) {
        self.holds_feedback = true;
    }

    /// Returns the frames to send: the offer if there is a `key`, and the feedback that was held.
    pub(crate) fn release_feedback(&mut self, key: Option<i64>) -> [Option<StreamFrameMeta>; 2] {
        if !std::mem::take(&mut self.holds_feedback) {
            return [None, None];
        }

        let peer = self.peer.filter(|peer| key.is_some() && peer.ends && self.phase == Phase::Open);
        let offer =
            peer.map(|peer| StreamFrameMeta { consumed_size: key, ..StreamFrameMeta::new(OFFER, peer.id, None) });
        [offer, self.poll_feedback()]
    }

    fn unblock(&mut self) -> StreamEvent {
        let room = self.config.window == 0 || self.unacknowledged() < self.config.window;
        if room && std::mem::take(&mut self.blocked) { StreamEvent::Writable } else { StreamEvent::None }
    }

    /// Takes room in the window for a message, and cuts it into frames. Send them in this order, and all of them before
    /// the stream's next message.
    ///
    /// # Errors
    ///
    /// If the message cannot be written. The error returns it. After [`WriteError::Full`], wait for
    /// [`StreamEvent::Writable`] or the stream's end.
    pub fn write(&mut self, message: Segments) -> Result<DataFrames, WriteError> {
        let peer = match (self.phase, self.peer) {
            (Phase::Closed, _) => return Err(WriteError::Closed(message)),
            (Phase::Opening, _) | (_, None) => return Err(WriteError::NotConnected(message)),
            (Phase::Open, Some(peer)) => peer,
        };
        let len = message.len();
        if !peer.reads {
            return Err(WriteError::PeerDoesNotRead(message));
        }
        if len > self.config.max_message {
            return Err(WriteError::TooLong(message));
        }
        if len > 0 && !self.has_room() {
            return Err(WriteError::Full(message));
        }
        let mut meta = self.count_written(peer, len);
        if let Batching::Agreed { key } = self.batching {
            meta.consumed_size = Some(key);
        }
        Ok(DataFrames::new(meta, message, self.config.max_segment))
    }

    /// Does the same for a message of `len` bytes that takes one frame, and returns its meta. `None` if [`Self::write`] would cut it or fail.
    #[inline]
    pub(crate) fn write_whole(&mut self, len: usize) -> Option<StreamFrameMeta> {
        let peer = self.peer.filter(|peer| peer.reads && self.phase == Phase::Open)?;
        let fits = len <= self.config.max_message.min(self.config.max_segment) && (len == 0 || self.has_room());
        fits.then(|| self.count_written(peer, len))
    }

    /// Counts a pack whose messages had [room](Self::room_for_packs). It must leave even if the window has shrunk since.
    pub(crate) fn write_pack(&mut self, len: usize) -> Option<StreamFrameMeta> {
        let peer = self.peer.filter(|_| self.phase == Phase::Open)?;
        Some(self.count_written(peer, len))
    }

    #[inline]
    fn count_written(&mut self, peer: Peer, len: usize) -> StreamFrameMeta {
        self.written += len as u64;
        StreamFrameMeta {
            has_continuation: Some(false),
            ..StreamFrameMeta::new(StreamFrameKind::Data, peer.id, peer.source)
        }
    }

    /// The free part of the window. If there is none, the report that makes some leads to a [`StreamEvent::Writable`].
    pub(crate) fn room(&mut self) -> u64 {
        let window = if self.config.window == 0 { u64::MAX } else { self.config.window };
        if self.has_room() { window - self.unacknowledged() } else { 0 }
    }

    /// The free part of the window, if the peer reads packs and this side's limits allow them.
    pub(crate) fn room_for_packs(&self) -> Option<u64> {
        let peer = self.peer?;
        let fits = peer.reads && peer.packs && self.config.packs;
        fits.then(|| self.config.window.saturating_sub(self.unacknowledged()))
    }

    /// Returns true if the window has room. If not, the report that makes some leads to a [`StreamEvent::Writable`].
    pub(crate) fn has_room(&mut self) -> bool {
        self.has_room_in(self.config.window)
    }

    /// The same for a part of the window.
    #[inline]
    pub(crate) fn has_room_in(&mut self, window: u64) -> bool {
        let is_full = window > 0 && self.unacknowledged() >= window;
        self.blocked |= is_full;
        !is_full
    }

    /// The peer's id, if the peer is ucrpc and wants flow control.
    pub(crate) fn takes_grants(&self) -> Option<i64> {
        self.peer.filter(|peer| peer.ends && peer.need_feedback && self.phase == Phase::Open).map(|peer| peer.id)
    }

    /// Notes that the application has taken `len` bytes of messages.
    #[inline]
    pub fn consume(&mut self, len: usize) {
        self.consumed = (self.consumed + len as u64).min(self.received);
    }

    /// The feedback frame to send, if one is due. Call this after [`Self::consume`], or once for several of its calls.
    #[inline]
    pub fn poll_feedback(&mut self) -> Option<StreamFrameMeta> {
        let peer = self.peer.filter(|peer| peer.need_feedback && self.phase == Phase::Open)?;
        let unreported = self.consumed - self.reported;
        // The application cannot take an unfinished message, and its writer does not wait for the window in the middle
        // of one.
        let idle = self.unconsumed() <= self.partial_len as u64;
        if unreported == 0 || !(idle || unreported >= self.config.feedback_step) || self.holds_feedback {
            return None;
        }
        self.owes_feedback = true;
        if unreported >= self.config.feedback_step { Some(self.feedback(peer)) } else { self.poll_postponed_feedback() }
    }

    /// The postponed feedback, once the writer has used half of its window. Call this after each message that arrives, so that the
    /// writer gets its whole window even if the application has stopped reading. After the first message, it announces a wide window.
    pub(crate) fn poll_postponed_feedback(&mut self) -> Option<StreamFrameMeta> {
        if self.owes_window {
            self.owes_window = false;
            return self.window_frame();
        }
        let peer = self.peer.filter(|peer| self.owes_feedback && self.received - self.reported >= peer.window / 2)?;
        Some(self.feedback(peer))
    }

    /// The frame that announces this side's window, if there is one and the peer is ucrpc.
    pub(crate) fn window_frame(&self) -> Option<StreamFrameMeta> {
        let peer = self.peer.filter(|peer| peer.ends && self.config.window > 0)?;
        let window = self.config.window.max(self.config.wide_window);
        let consumed_size = Some(i64::try_from(window).unwrap_or(i64::MAX));
        // It does not name its sender's stream, so a peer whose stream has ended does not answer with a reset.
        Some(StreamFrameMeta { consumed_size, ..StreamFrameMeta::new(WINDOW, peer.id, None) })
    }

    /// Takes the peer's [`Self::window_frame`]. A false one delays only the peer's own messages.
    pub(crate) fn note_window(&mut self, meta: &StreamFrameMeta) {
        if let Some(peer) = &mut self.peer {
            let announced = meta.consumed_size.and_then(|window| u64::try_from(window).ok()).unwrap_or(0);
            // The peer may use no more than this side has announced, or the default.
            peer.window = announced.min(self.config.wide_window.max(StreamConfig::default().window));
        }
    }

    fn feedback(&mut self, peer: Peer) -> StreamFrameMeta {
        (self.reported, self.owes_feedback) = (self.consumed, false);
        let mut meta = StreamFrameMeta::new(StreamFrameKind::Feedback, peer.id, Some(self.id));
        meta.consumed_size = i64::try_from(self.consumed).ok();
        meta
    }

    /// The frame that says that this side will write no more. `None` if the peer does not understand it.
    pub fn end_frame(&self) -> Option<StreamFrameMeta> {
        self.last_frame().filter(|_| self.phase == Phase::Open)
    }

    /// The same after [`Self::handle_frame`] has failed, to say why before the reset.
    pub(crate) fn last_frame(&self) -> Option<StreamFrameMeta> {
        let peer = self.peer.filter(|peer| peer.ends)?;
        Some(StreamFrameMeta::new(StreamFrameKind::End, peer.id, peer.source))
    }

    /// Closes the stream. If this returns a frame, send it to the peer.
    pub fn close(&mut self) -> Option<StreamFrameMeta> {
        let was_open = self.phase == Phase::Open;
        self.end(StreamEvent::None);
        self.close_frame().filter(|_| was_open)
    }

    pub(crate) fn close_frame(&self) -> Option<StreamFrameMeta> {
        self.peer.map(|peer| StreamFrameMeta::new(StreamFrameKind::Close, peer.id, peer.source))
    }

    /// Breaks the stream off. If this returns a frame, send it to the peer.
    pub fn reset(&mut self) -> Option<StreamFrameMeta> {
        self.end(StreamEvent::None);
        self.peer.map(|peer| StreamFrameMeta::new(StreamFrameKind::Rst, peer.id, None))
    }
}

/// The meta of the data frame that carries a response to the client's stream `client`; `server` is the id of the
/// accepted stream.
pub fn response_frame(client: i64, server: Option<i64>) -> StreamFrameMeta {
    let source = server.unwrap_or(INVALID_STREAM_ID);
    StreamFrameMeta {
        has_continuation: Some(false),
        ..StreamFrameMeta::new(StreamFrameKind::Data, client, Some(source))
    }
}
