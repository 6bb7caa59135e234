//! gRPC's messages in a stream of bytes. Each has a prefix: a byte that says whether it is compressed, and its length.

use std::task::{Poll, ready};

use bytes::{Buf, Bytes};
use h2::SendStream;
use hyper::HeaderMap;
use ucrpc_rpc::{
    __private::{DecompressError, MessageBatch},
    Code, Status, Streaming,
    codec::CompressType,
    server::Calls,
    wire::{MessageBuf, Segments},
};

use super::{ENCODING, Turns};
use crate::{
    call::{SHORT, arriving::Arriving},
    http2::{Inflow, broken},
};

const PREFIX: usize = 5;

/// The longest request for health and reflection, bytes. It holds a name.
const MAX_QUESTION: usize = 4 << 10;

/// How the messages after these headers may be compressed.
pub(super) fn encoding(headers: &HeaderMap) -> Result<CompressType, Status> {
    match headers.get(&ENCODING).map(|name| name.as_bytes()) {
        None | Some(b"identity") => Ok(CompressType::None),
        Some(b"gzip") => Ok(CompressType::Gzip),
        Some(name) => {
            Err(Status::unimplemented(format!("the compression {} is not supported: use gzip", name.escape_ascii())))
        }
    }
}

/// A message with its prefix.
pub(super) fn frame(message: MessageBuf, is_gzip: bool) -> Result<Segments, Status> {
    prefixed(if is_gzip { gzip(message)? } else { message }, is_gzip)
}

/// A batch of messages with their prefixes. Short ones share a piece, because each piece costs a frame of HTTP/2.
pub(super) fn frame_all(mut batch: MessageBatch, is_gzip: bool) -> Result<Segments, Status> {
    if is_gzip {
        for message in std::mem::take(&mut batch).into_messages() {
            batch.push(gzip(message)?, true);
        }
    }
    let (mut joined, long) = batch.into_parts();
    let (mut all, mut taken) = (Segments::new(), 0);
    for (at, message) in long {
        all.push(joined.split_to(at - taken));
        taken = at;
        prefixed(message, is_gzip)?.into_vec().into_iter().for_each(|piece| all.push(piece));
    }
    all.push(joined);
    Ok(all)
}

fn gzip(message: MessageBuf) -> Result<MessageBuf, Status> {
    CompressType::Gzip.compress(message, 0).map_err(|error| Status::internal(error.to_string()))
}

fn prefixed(message: MessageBuf, is_compressed: bool) -> Result<Segments, Status> {
    let too_long = |_| Status::new(Code::EMSGSIZE, "gRPC carries no message of 4 GiB or more");
    let [a, b, c, d] = u32::try_from(message.len()).map_err(too_long)?.to_be_bytes();
    Ok(message.with_prefix([is_compressed.into(), a, b, c, d]))
}

/// Hands the pieces of a message to h2, which keeps them until the peer has room.
pub(super) fn send(stream: &mut SendStream<Bytes>, pieces: Vec<Bytes>, is_end: bool) -> Result<(), Status> {
    let mut pieces = (0..pieces.len()).rev().zip(pieces);
    pieces.try_for_each(|(left, piece)| stream.send_data(piece, is_end && left == 0)).map_err(broken)
}

/// Finds the messages, however their bytes are cut.
pub(crate) struct Cutter {
    prefix: [u8; PREFIX],
    /// Bytes of the prefix that have arrived.
    have: usize,
    message: Arriving,
    max: usize,
    encoding: CompressType,
}

impl Cutter {
    pub(crate) fn new(message: Arriving, max: usize, encoding: CompressType) -> Self {
        Self { prefix: [0; PREFIX], have: 0, message, max, encoding }
    }

    /// Takes the next message if `bytes` have all of it, and it is neither compressed nor long enough to count towards a limit.
    #[inline]
    fn cut_short(&self, bytes: &mut Bytes) -> Option<Bytes> {
        let ([0, len @ ..], rest) = bytes.split_first_chunk::<PREFIX>().filter(|_| self.have == 0)? else {
            return None;
        };
        let len = u32::from_be_bytes(*len) as usize;
        let message = Bytes::copy_from_slice(rest.get(..len).filter(|_| len <= self.max.min(SHORT))?);
        bytes.advance(PREFIX + len);
        Some(message)
    }

    /// Takes bytes up to the end of the next message. `None` if that needs more.
    pub(crate) fn cut(&mut self, bytes: &mut Bytes) -> Result<Option<(Bytes, CompressType)>, Status> {
        if let Some(message) = self.cut_short(bytes) {
            return Ok(Some((message, CompressType::None)));
        }
        let count = bytes.len().min(PREFIX - self.have);
        bytes.copy_to_slice(&mut self.prefix[self.have..][..count]);
        self.have += count;
        if self.have < PREFIX {
            return Ok(None);
        }
        let [flag, len @ ..] = self.prefix;
        let (len, max) = (u32::from_be_bytes(len) as usize, self.max);
        let how = match flag {
            0 => CompressType::None,
            1 if self.encoding != CompressType::None => self.encoding,
            _ => return Err(malformed("a message's flag for compression does not fit grpc-encoding")),
        };
        if len > max {
            let text = format!("the message has {len} bytes, and the receiver's max_message is {max}");
            return Err(Status::new(Code::EMSGSIZE, text));
        }
        self.message.push(&bytes.split_to(bytes.len().min(len - self.message.len())), len)?;
        if self.message.len() < len {
            return Ok(None);
        }
        self.have = 0;
        Ok(Some((self.message.take(), how)))
    }
}

fn malformed(text: &'static str) -> Status {
    Status::new(Code::EPROTO, text)
}

/// The messages that a peer sends in a call.
pub(super) struct Messages {
    pub(super) stream: Inflow,
    /// Bytes that have arrived and were not cut.
    rest: Bytes,
    cutter: Cutter,
    /// The server whose limits apply.
    calls: Option<Calls>,
    turns: Turns,
    /// Bytes so far.
    pub(super) received: u64,
}

impl Messages {
    /// Messages of at most `max` bytes, which their reader decompresses itself.
    pub(super) fn new(stream: Inflow, encoding: CompressType, max: usize) -> Self {
        let cutter = Cutter::new(Arriving::default(), max, encoding);
        Self { stream, rest: Bytes::new(), cutter, calls: None, turns: Turns::default(), received: 0 }
    }

    /// Requests for health and reflection.
    pub(super) fn questions(stream: Inflow, encoding: CompressType, calls: &Calls) -> Self {
        let mut questions = Self::new(stream, encoding, MAX_QUESTION);
        questions.cutter.message = Arriving::at(calls);
        questions
    }

    /// Requests for a service, within its server's limits.
    pub(super) fn requests(stream: Inflow, encoding: CompressType, calls: &Calls) -> Self {
        let mut requests = Self::new(stream, encoding, calls.max_message());
        (requests.cutter.message, requests.calls) = (Arriving::at(calls), Some(calls.clone()));
        requests
    }

    async fn next_packed(&mut self) -> Result<Option<(Bytes, CompressType)>, Status> {
        loop {
            if let Some(message) = self.cutter.cut(&mut self.rest)? {
                return Ok(Some(message));
            }
            // Even an empty piece would keep h2 from using its buffer again.
            self.rest = Bytes::new();
            match self.cutter.message.wait(self.stream.next_piece()).await?? {
                Some(piece) => self.rest = piece,
                None if self.cutter.have == 0 => return Ok(None),
                None => return Err(malformed("the stream ends in the middle of a message")),
            }
            self.received += self.rest.len() as u64;
        }
    }

    /// The request of a method that takes one, still compressed.
    pub(super) async fn only(&mut self) -> Result<(Bytes, CompressType), Status> {
        self.cutter.message.insist();
        let (Some((message, how)), None) = (self.next_packed().await?, self.next_packed().await?) else {
            return Err(malformed("this method takes exactly one message"));
        };
        if how == CompressType::None {
            // From now on it counts with its call.
            self.cutter.message.release();
        }
        Ok((message, how))
    }

    /// The request of a health check, decompressed. It may be left out.
    pub(super) async fn into_question(mut self) -> Result<Bytes, Status> {
        self.cutter.message.insist();
        let Some(question) = self.next().await? else { return Ok(Bytes::new()) };
        self.next().await?.map_or(Ok(question), |_| Err(malformed("this method takes exactly one message")))
    }

    /// The next message, decompressed.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        self.turns.next().await;
        let Some((message, how)) = self.next_packed().await? else { return Ok(None) };
        let message = match &self.calls {
            _ if how == CompressType::None => message,
            Some(calls) => calls.decompress(how, message).await?,
            None => how.decompress(message, self.cutter.max).map_err(|error| match error {
                DecompressError::TooLong { .. } => Status::new(Code::EMSGSIZE, error.to_string()),
                _ => Status::new(Code::EPROTO, error.to_string()),
            })?,
        };
        self.cutter.message.release();
        Ok(Some(message))
    }

    /// The next message, if it is short and has arrived already.
    #[inline]
    pub(super) fn next_arrived(&mut self) -> Option<Bytes> {
        self.cutter.cut_short(&mut self.rest)
    }

    pub(super) fn into_streaming(self) -> Streaming<Bytes> {
        let wait = |mut all: Box<Self>| async move { Some((all.next().await.transpose()?, all)) };
        streaming(self, |all| all.next_arrived().map(Ok), wait)
    }
}

/// Makes a stream of the messages of `source`. Most of a long stream's have `arrived` with the one before them, and cost much less than
/// a future. Only for the others does it `wait`.
pub(super) fn streaming<S: Send + 'static, T, F>(
    source: S,
    mut arrived: impl FnMut(&mut S) -> Option<Result<T, Status>> + Send + 'static,
    mut wait: impl FnMut(Box<S>) -> F + Send + 'static,
) -> Streaming<T>
where
    F: Future<Output = Option<(Result<T, Status>, Box<S>)>> + Send + 'static,
{
    let (mut idle, mut waiting) = (Some(Box::new(source)), Box::pin(None));
    Streaming::new(futures_util::stream::poll_fn(move |cx| {
        if let Some(message) = idle.as_deref_mut().and_then(&mut arrived) {
            return Poll::Ready(Some(message));
        }
        if let Some(source) = idle.take() {
            waiting.set(Some(wait(source)));
        }
        let Some(future) = waiting.as_mut().as_pin_mut() else { return Poll::Ready(None) };
        let message;
        (message, idle) = ready!(future.poll(cx)).unzip();
        waiting.set(None);
        Poll::Ready(message)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_the_bytes_of_its_messages_framed_one_by_one() {
        let mut random = fastrand::Rng::with_seed(1);
        // Random bytes stay long when they are compressed, and zeros become short.
        let noise = |len| std::iter::repeat_with(|| random.u8(..)).take(len).collect::<Vec<_>>();
        let mut messages = [9000, 0, 10, 8192, 8193, 20_000, 3, 9000, 5].map(noise).to_vec();
        messages.insert(3, vec![0; 50_000]);
        let buffers = || messages.iter().map(|bytes| MessageBuf::copy_from_slice(bytes, 0));

        for is_gzip in [false, true] {
            let each: Segments = buffers().flat_map(|message| frame(message, is_gzip).unwrap().into_vec()).collect();
            assert!(frame_all(buffers().collect(), is_gzip).unwrap() == each, "gzip: {is_gzip}");
        }
    }
}
