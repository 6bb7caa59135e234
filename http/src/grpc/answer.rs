//! The response to a call: headers, messages, and the status in the trailers.

use bytes::Bytes;
use hyper::{HeaderMap, Response, header::CONTENT_TYPE};
use ucrpc_rpc::{
    __private::{MessageBatch, has_workers, run_on_workers},
    Status,
    call::ResponseParts,
    codec::CompressType,
    server::Calls,
    wire::{MessageBuf, Segments},
};

use super::{ACCEPT_ENCODING, ENCODING, ENCODINGS, GRPC, GZIP, keys, messages, status};
use crate::{
    call::{self, headers::write_metadata},
    http2::{Responder, room},
};

/// A concurrent server compresses more bytes than this on a worker. Fewer take about as long as the hand-over.
const COMPRESS_IN_PLACE: usize = 4 << 10;

pub(super) struct Answer<'a> {
    pub(super) out: Responder,
    calls: &'a Calls,
    accepts_gzip: bool,
    has_strict_keys: bool,
    is_gzip: bool,
    pub(super) trailers: HeaderMap,
}

fn head() -> Response<()> {
    let mut head = Response::new(());
    head.headers_mut().insert(CONTENT_TYPE, GRPC.clone());
    head
}

fn accepts_gzip(request: &HeaderMap) -> bool {
    let lists = request.get_all(&ACCEPT_ENCODING).iter();
    lists.flat_map(|list| list.as_bytes().split(|byte| *byte == b',')).any(|name| name.trim_ascii() == b"gzip")
}

impl<'a> Answer<'a> {
    pub(super) fn new(out: Responder, request: &HeaderMap, calls: &'a Calls) -> Self {
        let accepts_gzip = accepts_gzip(request);
        let has_strict_keys = keys::is_strict(request);
        Self { out, calls, accepts_gzip, has_strict_keys, is_gzip: false, trailers: HeaderMap::new() }
    }

    /// Sends the headers.
    pub(super) fn begin(&mut self, parts: &ResponseParts) -> Result<(), Status> {
        call::refuse_attachment(parts)?;
        let mut head = head();
        self.is_gzip = parts.compress != CompressType::None && self.accepts_gzip;
        if self.is_gzip {
            head.headers_mut().insert(&ENCODING, GZIP.clone());
        }
        if !parts.metadata.is_empty() {
            write_metadata(&parts.metadata, head.headers_mut()).map_err(Status::internal)?;
            keys::fit(head.headers_mut(), self.has_strict_keys);
            status::room_beside(head.headers());
        }
        self.out.begin(head, false).map(drop)
    }

    /// Sends the headers and the only message.
    pub(super) async fn only(&mut self, message: MessageBuf, parts: &ResponseParts) -> Result<(), Status> {
        self.begin(parts)?;
        let framed = self.frame(message.len(), move |is_gzip| messages::frame(message, is_gzip)).await?;
        let pieces = self.counted(framed)?;
        messages::send(self.body()?, pieces, false)
    }

    /// Sends messages of a stream, when the client has room for more.
    pub(super) async fn send(&mut self, batch: MessageBatch) -> Result<(), Status> {
        let framed = self.frame(batch.size(), move |is_gzip| messages::frame_all(batch, is_gzip)).await?;
        let (pieces, body) = (self.counted(framed)?, self.body()?);
        room(body).await?;
        messages::send(body, pieces, false)
    }

    /// Runs `frame` for messages of `len` bytes, on a worker if it compresses much. The messages count as unread meanwhile.
    async fn frame<F>(&mut self, len: usize, frame: F) -> Result<Segments, Status>
    where
        F: FnOnce(bool) -> Result<Segments, Status> + Send + 'static,
    {
        if !(self.is_gzip && len > COMPRESS_IN_PLACE && has_workers(self.calls)) {
            return frame(self.is_gzip);
        }
        let held = self.calls.hold_response(len)?;
        let compress = move || {
            let _held = held;
            frame(true)
        };
        Box::pin(run_on_workers(self.calls, compress)).await
    }

    fn body(&mut self) -> Result<&mut h2::SendStream<Bytes>, Status> {
        self.out.body.as_mut().ok_or_else(|| Status::internal("a message came before the headers"))
    }

    fn counted(&self, framed: Segments) -> Result<Vec<Bytes>, Status> {
        let (len, mut pieces) = (framed.len(), framed.into_vec());
        if let Some(last) = pieces.last_mut() {
            *last = call::counted(self.calls, std::mem::take(last), len)?;
        }
        Ok(pieces)
    }

    /// Keeps what interceptors have added at the end of a stream.
    pub(super) fn add_trailers(&mut self, parts: &ResponseParts) -> Result<(), Status> {
        call::refuse_attachment(parts)?;
        write_metadata(&parts.metadata, &mut self.trailers).map_err(Status::internal)
    }

    /// Sends the status. That fails only if the client has gone.
    pub(super) fn end(mut self, result: Result<(), Status>) {
        status::write(&result, &mut self.trailers);
        if self.trailers.len() > 1 {
            keys::fit(&mut self.trailers, self.has_strict_keys);
        }
        if let Some(body) = &mut self.out.body {
            let _ = body.send_trailers(self.trailers);
        } else {
            let mut head = head();
            head.headers_mut().insert(&ACCEPT_ENCODING, ENCODINGS.clone());
            head.headers_mut().extend(self.trailers);
            let _ = self.out.begin(head, true);
        }
    }
}
