//! One end of a stream, with the same interface for every kind of stream.

use bytes::Bytes;
use tokio::sync::oneshot;
use ucrpc::raw::streaming::{ByteStream, StreamSender, StreamWriter};
use ucrpc::{Code, Status, Streaming};

use crate::case::{EchoRequest, EchoResponse};

pub struct Party {
    pub reader: Streaming<Bytes>,
    pub writer: Writer,
}

impl From<ByteStream> for Party {
    fn from(stream: ByteStream) -> Self {
        let (reader, writer) = stream.split();
        Self { reader: Streaming::new(reader), writer: Writer::Bytes(writer) }
    }
}

pub enum Writer {
    Bytes(StreamWriter),
    Requests(StreamSender<EchoRequest>),
    Responses(StreamSender<EchoResponse>),
    /// The server of an upload, which only says when its handler returns.
    Response(oneshot::Sender<()>),
    /// The client of a call or a download.
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Finish,
    Fail,
    Drop,
}

impl Writer {
    /// Returns false if the stream takes no more messages from this party.
    pub async fn send(&mut self, payload: Bytes) -> bool {
        match self {
            Self::Bytes(writer) => writer.send(payload).await.is_ok(),
            Self::Requests(sender) => sender.send(EchoRequest { payload, ..EchoRequest::default() }).await.is_ok(),
            Self::Responses(sender) => sender.send(EchoResponse { payload }).await.is_ok(),
            Self::Response(_) | Self::None => false,
        }
    }

    pub fn end(self, end: End) {
        let failure = Status::new(Code::EIO, "as planned");
        match (self, end) {
            (Self::Bytes(writer), End::Finish) => writer.close(),
            (Self::Requests(sender), End::Finish) => sender.finish(),
            (Self::Requests(sender), End::Fail) => sender.fail(failure),
            (Self::Responses(sender), End::Finish) => sender.finish(),
            (Self::Responses(sender), End::Fail) => sender.fail(failure),
            (Self::Response(returns), End::Finish) => _ = returns.send(()),
            _ => {}
        }
    }
}
