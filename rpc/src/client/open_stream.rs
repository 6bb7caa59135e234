//! Calls that open streams.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use prost::Message;

use super::attempts::Opens;
use super::call::decode_response;
use super::call::{Call, RawCall};
use super::channel::Channel;
use super::channel_call::ChannelCall;
use super::ending::CallEnd;
use crate::call::{RawResponse, Response};
use crate::streaming::{ByteStream, StreamConfig};
use crate::wire::StreamKind;
use crate::{Code, Status};

/// A call that opens a stream. It returns the response and the stream that the server accepted. Dropping it cancels
/// both.
#[derive(Debug)]
#[must_use = "dropping it cancels the call"]
pub struct OpenStream {
    call: ChannelCall,
}

impl OpenStream {
    pub(super) fn start(channel: Channel, call: RawCall, mut opens: Opens) -> Self {
        opens.config.kind = call.options.stream.as_ref().and_then(|chosen| chosen.kind).or(opens.config.kind);
        Self { call: ChannelCall::start(channel.inner, call, Some(&opens)) }
    }

    /// Ready with the response, the stream, and what reports the stream's end. The end of a call that fails is reported here.
    pub(super) fn poll_open(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(RawResponse, ByteStream, CallEnd), Status>> {
        let response = ready!(Pin::new(&mut self.call).poll(cx));
        let Some(mut end) = self.call.take_end(response.is_ok()) else {
            return Poll::Ready(Err(Status::new(Code::EINVAL, "the call was polled after its end")));
        };

        let opened = response.and_then(|response| {
            let stream = self.call.take_stream().map(ByteStream::owned).filter(|_| response.stream.is_some());
            let refused = || Status::new(Code::EREQUEST, "the server did not accept the stream");
            Ok((response, stream.ok_or_else(refused)?))
        });
        let (response, stream) = opened.inspect_err(|status| end.report(Err(status)))?;
        Poll::Ready(Ok((response, stream, end)))
    }
}

impl Channel {
    /// Makes a raw call that opens a stream.
    pub fn open_raw(&self, call: RawCall, config: StreamConfig) -> OpenStream {
        let config = config.of_kind(StreamKind::Bytes);
        OpenStream::start(self.clone(), call, Opens { config, is_upload: false, is_byte_stream: true })
    }
}

impl Future for OpenStream {
    /// [`Code::EREQUEST`] if the call succeeded but the server did not accept the stream.
    type Output = Result<(RawResponse, ByteStream), Status>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let (response, stream, mut end) = ready!(self.poll_open(cx))?;
        end.note_client_streams();
        Poll::Ready(Ok((response, stream.on_end(end.server(), move |result| end.report(result)))))
    }
}

/// Makes an ordinary call, whose handler may [`accept`](crate::tunnel::accept) a stream. That has the channel's limits for
/// methods that are declared with `stream`, and no deadline.
pub fn offer(channel: &Channel, call: RawCall) -> Offer {
    Offer { call: ChannelCall::start(channel.inner.clone(), call, None) }
}

/// Sends the tunnel's settings on the connections that have opened without ucrpc's handshake. Their server must have answered a call.
pub fn announce(channel: &Channel) {
    for conn in channel.inner.conns() {
        conn.streams.link.iter().for_each(|link| link.announce());
    }
}

/// Returns true if the server has agreed to the tunnel's flow control. Its streams then wait at each limit, where others would fail.
pub fn has_credit(channel: &Channel) -> bool {
    channel.inner.conns().iter().any(|conn| conn.streams.has_credit())
}

/// A call that returns its response, and a stream if the server wants one.
#[derive(Debug)]
#[must_use = "dropping it cancels the call"]
pub struct Offer {
    call: ChannelCall,
}

impl Future for Offer {
    type Output = Result<(RawResponse, Option<ByteStream>), Status>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(Pin::new(&mut self.call).poll(cx))?;
        Poll::Ready(Ok((response, self.call.take_stream().map(ByteStream::owned))))
    }
}

impl<Req: Message, Resp: Message + Default> Call<Channel, Req, Resp> {
    /// Makes the call and opens a stream of bytes next to it, for a server whose handler accepts a
    /// [`StreamOffer`](crate::service::StreamOffer) or is written with brpc. The timeout covers only the response.
    ///
    /// # Errors
    ///
    /// As the call itself; [`Code::EREQUEST`] if the server did not accept the stream.
    pub async fn open_stream(self, config: StreamConfig) -> Result<(Response<Resp>, ByteStream), Status> {
        let (channel, call) = self.into_raw()?;
        let mut opening = channel.open_raw(call, config);
        let (raw, stream, mut end) = std::future::poll_fn(move |cx| opening.poll_open(cx)).await?;
        end.note_client_streams();
        let response = decode_response(raw).inspect_err(|status| end.report(Err(status)))?;
        Ok((response, stream.on_end(end.server(), move |result| end.report(result))))
    }
}
