//! Writes and reads heads and trailers.

use bytes::{Buf, BufMut};
use http::header::{CONTENT_TYPE, TE, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use http::{request, response};

use crate::options::AGENT;

/// The headers whose index stands for them.
static COMMON: [(HeaderName, HeaderValue); 4] = [
    (TE, HeaderValue::from_static("trailers")),
    (CONTENT_TYPE, HeaderValue::from_static("application/grpc")),
    (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0")),
    (USER_AGENT, HeaderValue::from_static(AGENT)),
];
const LITERAL: u8 = 254;
const END: u8 = 255;

/// What HTTP/2 counts for each header, besides its name and value.
const OVERHEAD: usize = 32;

/// What it counts for the three parts of a URI, besides the URI's length.
const URI_OVERHEAD: usize = 3 * OVERHEAD + ":scheme:authority:path".len() - "://".len();

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("the peer's headers exceed `http2_max_header_list_size`")]
    TooLarge,
    #[error("the peer has sent an invalid {0} through the tunnel")]
    Invalid(&'static str),
}

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Invalid("length")
    }
}

impl From<Malformed> for tonic::Status {
    fn from(error: Malformed) -> Self {
        Self::internal(error.to_string())
    }
}

/// `origin` is the scheme and the authority. `agent` follows the request's own user agent, as in tonic.
pub(super) fn put_request(out: &mut Vec<u8>, head: &request::Parts, origin: &str, agent: &HeaderValue) {
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    put_text(out, &[head.method.as_str().as_bytes()]);
    put_text(out, &[origin.as_bytes(), path.as_bytes()]);

    let mut own_agent = None;
    for (name, value) in &head.headers {
        if name == USER_AGENT {
            own_agent.get_or_insert(value);
        } else {
            put_header(out, name, value);
        }
    }

    match own_agent {
        Some(own) => put_literal(out, &USER_AGENT, &[own.as_bytes(), b" ", agent.as_bytes()]),
        None => put_header(out, &USER_AGENT, agent),
    }
    out.push(END);
}

pub(super) fn put_response(out: &mut Vec<u8>, head: &response::Parts) {
    out.put_u16_le(head.status.as_u16());
    put_headers(out, Some(&head.headers));
}

pub(super) fn put_headers(out: &mut Vec<u8>, headers: Option<&HeaderMap>) {
    for (name, value) in headers.into_iter().flatten() {
        put_header(out, name, value);
    }
    out.push(END);
}

fn put_header(out: &mut Vec<u8>, name: &HeaderName, value: &HeaderValue) {
    match COMMON.iter().position(|common| common.1 == value && common.0 == name) {
        Some(index) => out.push(index as u8),
        None => put_literal(out, name, &[value.as_bytes()]),
    }
}

fn put_literal(out: &mut Vec<u8>, name: &HeaderName, value: &[&[u8]]) {
    out.push(LITERAL);
    put_text(out, &[name.as_ref()]);
    put_text(out, value);
}

#[inline]
fn put_text(out: &mut Vec<u8>, parts: &[&[u8]]) {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    out.put_u32_le(u32::try_from(len).unwrap_or(u32::MAX));
    for part in parts {
        out.extend_from_slice(part);
    }
}

/// Reads one head or one list of trailers. It counts each field as HTTP/2 does, and copies it only if it is within the limit.
///
/// The copies keep a stored header from holding the memory of a large message.
pub(super) struct Reader<'a, 'b> {
    input: &'a mut &'b [u8],
    allowance: usize,
}

impl<'a, 'b> Reader<'a, 'b> {
    pub(super) fn new(input: &'a mut &'b [u8], limit: u32) -> Self {
        Self { input, allowance: limit as usize }
    }

    pub(super) fn request(mut self) -> Result<request::Parts, Malformed> {
        self.charge(OVERHEAD + ":method".len() + URI_OVERHEAD)?;

        let (mut head, ()) = Request::new(()).into_parts();
        head.version = Version::HTTP_2;
        head.method = Method::from_bytes(self.text()?).map_err(|_| Malformed::Invalid("method"))?;
        head.uri = Uri::try_from(self.text()?).map_err(|_| Malformed::Invalid("URI"))?;
        if head.uri.scheme().is_none() {
            return Err(Malformed::Invalid("URI"));
        }

        head.headers = self.headers()?;
        Ok(head)
    }

    pub(super) fn response(mut self) -> Result<response::Parts, Malformed> {
        self.charge(OVERHEAD + ":status200".len())?;

        let (mut head, ()) = Response::new(()).into_parts();
        head.version = Version::HTTP_2;
        head.status = StatusCode::from_u16(self.input.try_get_u16_le()?).map_err(|_| Malformed::Invalid("status"))?;
        head.headers = self.headers()?;
        Ok(head)
    }

    pub(super) fn headers(mut self) -> Result<HeaderMap, Malformed> {
        let mut headers = HeaderMap::new();
        loop {
            let (name, value) = match self.input.try_get_u8()? {
                END => return Ok(headers),
                LITERAL => self.literal()?,
                index => self.common(index)?,
            };
            headers.try_append(name, value).map_err(|_| Malformed::TooLarge)?;
        }
    }

    fn literal(&mut self) -> Result<(HeaderName, HeaderValue), Malformed> {
        self.charge(OVERHEAD)?;
        let name = HeaderName::from_lowercase(self.text()?).map_err(|_| Malformed::Invalid("header name"))?;
        let value = HeaderValue::from_bytes(self.text()?).map_err(|_| Malformed::Invalid("header value"))?;
        Ok((name, value))
    }

    fn common(&mut self, index: u8) -> Result<(HeaderName, HeaderValue), Malformed> {
        let header = COMMON.get(usize::from(index)).ok_or(Malformed::Invalid("header index"))?;
        self.charge(OVERHEAD + header.0.as_str().len() + header.1.len())?;
        Ok(header.clone())
    }

    fn text(&mut self) -> Result<&'b [u8], Malformed> {
        let len = self.input.try_get_u32_le()? as usize;
        self.charge(len)?;

        let (text, rest) = self.input.split_at_checked(len).ok_or(Malformed::Invalid("length"))?;
        *self.input = rest;
        Ok(text)
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Malformed> {
        self.allowance = self.allowance.checked_sub(bytes).ok_or(Malformed::TooLarge)?;
        Ok(())
    }
}
