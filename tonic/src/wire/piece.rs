//! Writes and reads pieces. Each is one message of a call or of its stream.

use std::borrow::Cow;
use std::error::Error as _;

use bytes::{Buf, BufMut, Bytes};
use http::{HeaderMap, HeaderValue, request, response};
use http_body::Frame;
use prost::encoding::{DecodeContext, WireType, skip_field};
use tonic::{Code, Status};
use ucrpc_rpc::wire::MessageBuf;

use super::head::{self, Malformed, Reader};

const WHOLE: u8 = 0;
const HEAD: u8 = 1;
const DATA: u8 = 2;
const LAST: u8 = 3;
const CANCELLED: u8 = 4;
const FAILED: u8 = 5;

/// What one piece has of a body.
#[derive(Debug, PartialEq)]
pub(crate) struct Chunk {
    pub(crate) data: Bytes,
    pub(crate) then: Then,
}

impl Chunk {
    /// Takes the data, and then the trailers.
    pub(crate) fn take_frame(&mut self) -> Option<Frame<Bytes>> {
        if !self.data.is_empty() {
            return Some(Frame::data(std::mem::take(&mut self.data)));
        }

        match &mut self.then {
            Then::More => None,
            Then::End(trailers) => trailers.take().map(Frame::trailers),
        }
    }
}

/// What follows a chunk's data.
#[derive(Debug, PartialEq)]
pub(crate) enum Then {
    More,
    /// The body's end, with its trailers.
    End(Option<HeaderMap>),
}

/// Why a side has broken a call off, like the code of HTTP/2's `RST_STREAM`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reset {
    Cancelled,
    Failed,
}

impl Reset {
    /// hyper resets a stream with `CANCEL` if that is the source of its body's error, which tonic then calls `Cancelled`.
    pub(crate) fn after(error: &Status) -> Self {
        if error.code() == Code::Cancelled && error.source().is_some() { Self::Cancelled } else { Self::Failed }
    }

    pub(crate) fn code(self) -> Code {
        match self {
            Self::Cancelled => Code::Cancelled,
            Self::Failed => Code::Internal,
        }
    }
}

impl From<Reset> for Status {
    fn from(reset: Reset) -> Self {
        Self::new(reset.code(), "the peer has reset the call")
    }
}

/// A piece that is about to be sent.
#[derive(Debug)]
pub(crate) struct Piece {
    prefix: Cow<'static, [u8]>,
    data: Bytes,
}

impl Piece {
    pub(crate) fn request(head: &request::Parts, origin: &str, agent: &HeaderValue, chunk: &Chunk) -> Self {
        Self::first(chunk, |out| head::put_request(out, head, origin, agent))
    }

    pub(crate) fn response(head: &response::Parts, chunk: &Chunk) -> Self {
        Self::first(chunk, |out| head::put_response(out, head))
    }

    fn first(chunk: &Chunk, put_head: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut prefix = Vec::with_capacity(256);
        prefix.push(if chunk.then == Then::More { HEAD } else { WHOLE });
        put_head(&mut prefix);
        if let Then::End(trailers) = &chunk.then {
            head::put_headers(&mut prefix, trailers.as_ref());
        }
        Self { prefix: prefix.into(), data: chunk.data.clone() }
    }

    pub(crate) fn data(data: Bytes) -> Self {
        Self { prefix: Cow::Borrowed(&[DATA]), data }
    }

    pub(crate) fn last(trailers: Option<&HeaderMap>) -> Self {
        let mut prefix = vec![LAST];
        head::put_headers(&mut prefix, trailers);
        Self { prefix: prefix.into(), data: Bytes::new() }
    }

    pub(crate) fn reset(reset: Reset) -> Self {
        let prefix = match reset {
            Reset::Cancelled => &[CANCELLED],
            Reset::Failed => &[FAILED],
        };
        Self { prefix: Cow::Borrowed(prefix), data: Bytes::new() }
    }

    /// Large data is not copied. `names` as in [`MessageBuf::encode`].
    pub(crate) fn into_message(self, names: usize) -> MessageBuf {
        MessageBuf::encode(&self, names)
    }
}

/// Only for [`MessageBuf::encode`]. A piece is not protobuf, so it has no fields.
impl prost::Message for Piece {
    fn encode_raw(&self, out: &mut impl BufMut) {
        out.put_slice(&self.prefix);
        out.put(self.data.clone());
    }

    fn encoded_len(&self) -> usize {
        self.prefix.len() + self.data.len()
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        input: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), prost::DecodeError> {
        skip_field(wire_type, tag, input, context)
    }

    fn clear(&mut self) {
        self.data.clear();
    }
}

/// Reads the first piece of a request. `limit` applies to its head, and again to its trailers.
pub(crate) fn read_request(piece: Bytes, limit: u32) -> Result<(request::Parts, Chunk), Malformed> {
    read(piece, [HEAD, WHOLE], limit, |reader| reader.request())
}

/// Reads the first piece of a response.
pub(crate) fn read_response(piece: Bytes, limit: u32) -> Result<(response::Parts, Chunk), Status> {
    check_reset(&piece)?;
    Ok(read(piece, [HEAD, WHOLE], limit, |reader| reader.response())?)
}

/// Reads any later piece.
pub(crate) fn read_next(piece: Bytes, limit: u32) -> Result<Chunk, Status> {
    check_reset(&piece)?;
    let ((), chunk) = read(piece, [DATA, LAST], limit, |_| Ok(()))?;
    Ok(chunk)
}

fn check_reset(piece: &[u8]) -> Result<(), Reset> {
    match piece {
        [CANCELLED] => Err(Reset::Cancelled),
        [FAILED] => Err(Reset::Failed),
        _ => Ok(()),
    }
}

/// Reads a piece of the kind after which there is `more`, or of the kind that is the `last`.
fn read<H>(
    mut piece: Bytes,
    [more, last]: [u8; 2],
    limit: u32,
    read_head: impl FnOnce(Reader<'_, '_>) -> Result<H, Malformed>,
) -> Result<(H, Chunk), Malformed> {
    let mut input = &piece[..];
    let kind = input.try_get_u8()?;
    if kind != more && kind != last {
        return Err(Malformed::Invalid("kind of piece"));
    }

    let head = read_head(Reader::new(&mut input, limit))?;
    let then = if kind == last {
        let trailers = Reader::new(&mut input, limit).headers()?;
        Then::End((!trailers.is_empty()).then_some(trailers))
    } else {
        Then::More
    };

    piece.advance(piece.len() - input.len());
    Ok((head, Chunk { data: piece, then }))
}
