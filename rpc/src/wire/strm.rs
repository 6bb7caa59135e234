//! The metas of brpc's streaming protocol.

use bytes::Bytes;
use ucrpc_transport::{
    __private::{gather::LARGE, small},
    Frame,
};

use super::header::{FRAME_HEADER_LEN, Header};
use super::pb::{APART, LEN, Reader, Writer, padding, up_to, write_padding};
use super::{EncodeError, Limits, MetaError, Segments, StreamKind};

/// Bytes of the header and the longest meta of a stream's frame, which has 48, or of a padded one.
const LONGEST_HEAD: usize = APART;
const _: () = assert!(LONGEST_HEAD >= FRAME_HEADER_LEN + 48);

/// The most data that is copied into the head of its frame, bytes.
const SHORT_DATA: usize = 1 << 10;

/// What each side says about a stream: the client in the request that opens it, and the server in the response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StreamSettings {
    /// The sender's id of the stream. Frames for the sender carry it.
    pub stream_id: i64,
    /// Whether the sender has a window, and needs to hear what was consumed.
    pub need_feedback: bool,
    /// Whether the other side may write, because the sender reads.
    pub writable: bool,
    /// Other streams that the same call opens.
    pub extra_stream_ids: Vec<i64>,
    /// The sender understands the frame that ends one direction of a stream. An extension of ucrpc, which brpc skips.
    pub ends: bool,
    /// The sender reads attachments on the stream's messages. This is an extension of ucrpc, too.
    pub attachments: bool,
    /// The sender reads frames with several short messages, which is another extension.
    pub packs: bool,
    /// What the caller expects of the stream, which the server repeats. brpc and ucrpc 0.2 do not say that.
    pub kind: Option<StreamKind>,
}

/// The number of the field for [`StreamSettings::ends`].
const ENDS_FIELD: u32 = 2047;

/// The number of the field for [`StreamSettings::attachments`].
const ATTACHMENTS_FIELD: u32 = 2045;

/// The number of the field for [`StreamSettings::packs`].
const PACKS_FIELD: u32 = 2044;

/// The number of the field for [`StreamSettings::kind`].
const KIND_FIELD: u32 = 2043;

impl StreamSettings {
    pub(super) fn decode(bytes: &[u8], limits: &Limits) -> Result<Self, MetaError> {
        let mut settings = Self::default();
        let mut reader = Reader::new(bytes);
        let limit = limits.max_extra_streams;
        while let Some(field) = reader.field(up_to(3))? {
            match field.number {
                1 => settings.stream_id = reader.number(field)? as i64,
                2 => settings.need_feedback = reader.number(field)? != 0,
                3 => settings.writable = reader.number(field)? != 0,
                4 if field.wire_type == LEN => {
                    let mut packed = Reader::new(reader.bytes()?);
                    while !packed.is_empty() {
                        settings.add_stream(packed.varint()? as i64, limit)?;
                    }
                }
                4 => settings.add_stream(reader.number(field)? as i64, limit)?,
                ENDS_FIELD => settings.ends = reader.number(field)? != 0,
                PACKS_FIELD => settings.packs = reader.number(field)? != 0,
                ATTACHMENTS_FIELD => settings.attachments = reader.number(field)? != 0,
                KIND_FIELD => settings.kind = StreamKind::from_wire(reader.number(field)?),
                _ => reader.skip(field)?,
            }
        }
        reader.require(1, "stream_id")?;
        Ok(settings)
    }

    fn add_stream(&mut self, id: i64, limit: usize) -> Result<(), MetaError> {
        if self.extra_stream_ids.len() >= limit {
            return Err(MetaError::TooManyStreams { limit });
        }
        self.extra_stream_ids.push(id);
        Ok(())
    }

    pub(super) fn write(&self, out: &mut Writer<'_>) {
        out.unless_zero(ENDS_FIELD, self.ends);
        out.unless_zero(ATTACHMENTS_FIELD, self.attachments);
        out.unless_zero(PACKS_FIELD, self.packs);
        out.optional(KIND_FIELD, self.kind.map(|kind| kind as i32));
        for &id in self.extra_stream_ids.iter().rev() {
            out.number(4, id);
        }
        // brpc always writes both flags. We do the same, so that both look alike in a trace.
        out.number(3, self.writable);
        out.number(2, self.need_feedback);
        out.number(1, self.stream_id);
    }
}

/// The kind of a `STRM` frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamFrameKind {
    /// The addressed stream does not exist or is broken.
    Rst,
    /// The sender is done with the stream in both directions.
    Close,
    /// A message, or a part of one.
    Data,
    /// How much the sender has consumed so far.
    Feedback,
    /// The sender will write no more, and the data says why. A server also ends the call with this frame, and the data
    /// is the whole `PRPC` frame of the response. A client ends only its own messages. The data is empty if they are
    /// complete, and a response's frame if they broke off. This is an extension of ucrpc, for peers whose settings have
    /// [`StreamSettings::ends`].
    End,
    /// An unknown kind, or none. The frame is ignored.
    Other(i32),
}

/// The number of [`StreamFrameKind::End`]: the last one that takes one byte, far from brpc's own.
const END: i32 = 127;

impl StreamFrameKind {
    fn from_wire(number: i32) -> Self {
        match number {
            1 => Self::Rst,
            2 => Self::Close,
            3 => Self::Data,
            4 => Self::Feedback,
            END => Self::End,
            other => Self::Other(other),
        }
    }

    fn to_wire(self) -> i32 {
        match self {
            Self::Rst => 1,
            Self::Close => 2,
            Self::Data => 3,
            Self::Feedback => 4,
            Self::End => END,
            Self::Other(number) => number,
        }
    }
}

/// The meta of a `STRM` frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamFrameMeta {
    /// The receiver's id of the stream.
    pub stream_id: i64,
    /// The sender's id of the stream.
    pub source_stream_id: Option<i64>,
    /// What the frame is.
    pub kind: StreamFrameKind,
    /// In a data frame: whether the next data frame continues the message.
    pub has_continuation: Option<bool>,
    /// In a feedback frame: bytes of messages consumed since the stream was opened. In a Close: messages received.
    pub consumed_size: Option<i64>,
}

impl StreamFrameMeta {
    /// A frame of `kind` to the peer's stream `stream_id`.
    pub fn new(kind: StreamFrameKind, stream_id: i64, source_stream_id: Option<i64>) -> Self {
        Self { stream_id, source_stream_id, kind, has_continuation: None, consumed_size: None }
    }

    /// The answer to a frame for an unknown stream: a reset, if the frame names its sender's stream.
    ///
    /// Feedback gets no answer. It may arrive after this side has closed the stream, while data of ours is still on the
    /// way, and a reset would destroy that data. A reset does not name its sender's stream, so it is never answered
    /// with another one.
    pub fn unknown_stream_reply(&self) -> Option<Self> {
        match (self.kind, self.source_stream_id) {
            (StreamFrameKind::Feedback, _) | (_, None) => None,
            (_, Some(source)) => Some(Self::new(StreamFrameKind::Rst, source, None)),
        }
    }

    /// Decodes a meta.
    ///
    /// # Errors
    ///
    /// If the bytes are not a valid `StreamFrameMeta`. Unknown fields are ignored.
    #[inline(always)]
    pub fn decode(bytes: &[u8]) -> Result<Self, MetaError> {
        let mut reader = Reader::of_meta(bytes);
        let meta = Self {
            stream_id: reader.take_number(1).unwrap_or(0) as i64,
            source_stream_id: reader.take_number(2).map(|id| id as i64),
            kind: StreamFrameKind::from_wire(reader.take_number(3).unwrap_or(0) as i32),
            has_continuation: reader.take_number(4).map(|more| more != 0),
            consumed_size: None,
        };
        if !reader.is_empty() {
            return meta.decode_rest(reader.detached());
        }
        reader.require(1, "stream_id")?;
        Ok(meta)
    }

    #[inline(never)]
    fn decode_rest(mut self, mut reader: Reader<'_>) -> Result<Self, MetaError> {
        while let Some(field) = reader.field(up_to(5))? {
            match field.number {
                1 => self.stream_id = reader.number(field)? as i64,
                2 => self.source_stream_id = Some(reader.number(field)? as i64),
                3 => self.kind = StreamFrameKind::from_wire(reader.number(field)? as i32),
                4 => self.has_continuation = Some(reader.number(field)? != 0),
                5 => self.consumed_size = Some(decode_feedback(reader.slice(field)?)?),
                _ => reader.skip(field)?,
            }
        }
        reader.require(1, "stream_id")?;
        Ok(self)
    }

    /// Bytes of the encoded meta.
    pub fn encoded_len(&self) -> usize {
        let mut count = Writer::default();
        self.write(&mut count);
        count.len()
    }

    /// Encodes header and meta of a frame that has `data_len` bytes of data after them.
    ///
    /// # Errors
    ///
    /// If the frame would be longer than `limits` allow.
    pub fn encode_head(&self, data_len: usize, limits: &Limits) -> Result<Bytes, EncodeError> {
        self.encode_with(data_len, &[], limits)
    }

    /// Encodes a frame for the transport. Short data is copied behind the meta, which costs less than a body.
    pub(crate) fn encode_frame(&self, data: Segments, limits: &Limits) -> Result<Frame, EncodeError> {
        // Asking a loan for its pieces would copy it.
        let len = data.len();
        if len <= SHORT_DATA
            && let [short] = data.pieces()
        {
            return self.encode_with(len, short, limits).map(Frame::from);
        }
        Ok(Frame::new(self.encode_head(len, limits)?, data.into_body()))
    }

    /// Encodes a frame without data. A few bytes are within every limit.
    pub(crate) fn to_frame(self) -> Frame {
        Frame::from(self.encode_head(0, &Limits::DEFAULT).unwrap_or_default())
    }

    /// Encodes header and meta for `data_len` bytes of data, and appends `data`.
    fn encode_with(&self, data_len: usize, data: &[u8], limits: &Limits) -> Result<Bytes, EncodeError> {
        let mut head = [0; LONGEST_HEAD];
        let mut out = Writer::new(&mut head);
        self.write(&mut out);
        let mut meta_len = out.len();
        let (size, limit) = (meta_len as u64 + data_len as u64, u64::from(limits.max_body_size));
        if size > limit {
            return Err(EncodeError::BodyTooLarge { size, limit });
        }
        let padding = padding(FRAME_HEADER_LEN + meta_len);
        if data_len >= LARGE && size + padding as u64 <= limit {
            meta_len += padding;
            write_padding(&mut head[LONGEST_HEAD - meta_len..][..padding]);
        }
        let header = Header { is_prpc: false, body: (meta_len + data_len) as u32, meta: meta_len as u32 };
        let head = &mut head[LONGEST_HEAD - meta_len - FRAME_HEADER_LEN..];
        head[..FRAME_HEADER_LEN].copy_from_slice(header.encode().as_flattened());
        let mut frame = small::buffer(head.len() + data.len());
        frame.extend_from_slice(head);
        frame.extend_from_slice(data);
        Ok(frame.freeze())
    }

    #[inline(always)]
    pub(super) fn write(&self, out: &mut Writer<'_>) {
        if let Some(consumed) = self.consumed_size {
            let end = out.len();
            out.number(1, consumed);
            out.enclose(5, end);
        }
        out.optional(4, self.has_continuation);
        out.number(3, self.kind.to_wire());
        out.optional(2, self.source_stream_id);
        out.number(1, self.stream_id);
    }
}

fn decode_feedback(bytes: &[u8]) -> Result<i64, MetaError> {
    let mut consumed = 0;
    let mut reader = Reader::new(bytes);
    while let Some(field) = reader.field(up_to(1))? {
        if field.number == 1 {
            consumed = reader.number(field)? as i64;
        } else {
            reader.skip(field)?;
        }
    }
    Ok(consumed)
}
