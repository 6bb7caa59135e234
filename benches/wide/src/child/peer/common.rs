//! What tonic's client and server share. A proxy is both.

use std::{
    fs,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    codec::CompressionEncoding,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint},
};

use crate::{
    child::{
        caller::Result,
        feed::Feed,
        messages::METADATA,
        proto::{wide::Msg, wide_tonic::wide_client::WideClient},
    },
    job::AUTHORITY_FILE,
    workload::{Codec, Workload},
};

/// The largest message, which equals ucrpc's default.
pub(super) const MAX_MESSAGE: usize = 64 << 20;
pub(super) const STREAM_WINDOW: u32 = 16 << 20;
pub(super) const CONNECTION_WINDOW: u32 = 64 << 20;
pub(super) const MAX_FRAME: u32 = 1 << 20;

/// The headers of a call with metadata. gRPC sends the token with each call, and ucrpc once for each connection.
pub(super) fn headers() -> impl Iterator<Item = (&'static str, &'static str)> {
    METADATA.into_iter().chain([("authorization", "Bearer sesame")])
}

/// Returns the endpoint of the server at `address`, which is `HOST:PORT`.
pub(super) fn endpoint(address: &str, workload: &Workload) -> Result<Endpoint> {
    let scheme = if workload.tls { "https" } else { "http" };
    let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))?
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME);
    if !workload.tls {
        return Ok(endpoint);
    }
    let authority = Certificate::from_pem(fs::read(AUTHORITY_FILE)?);
    Ok(endpoint.tls_config(ClientTlsConfig::new().ca_certificate(authority).domain_name("localhost"))?)
}

pub(super) fn client(channel: Channel, workload: &Workload) -> WideClient<Channel> {
    let client = WideClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
    match workload.codec {
        Some(Codec::Gzip) => {
            client.send_compressed(CompressionEncoding::Gzip).accept_compressed(CompressionEncoding::Gzip)
        }
        _ => client,
    }
}

/// A stream that tonic writes. rustc cannot prove that a call with a bare `BoxStream` is `Send`.
pub(super) struct Outgoing(BoxStream<'static, Msg>);

impl Outgoing {
    /// Returns a stream of `count` messages from `feed`.
    pub(super) fn new(feed: &'static Feed, count: u32) -> Self {
        if let Some(messages) = feed.ready(count) {
            return Self(stream::iter(messages).boxed());
        }
        let (sender, messages) = Self::channel(feed.capacity());
        tokio::spawn(async move {
            let mut producer = feed.producer(count);
            while let Some(message) = producer.next().await
                && sender.send(message).await.is_ok()
            {}
        });
        messages
    }

    /// Returns a stream of what its sender gets, which holds up to `capacity` messages.
    pub(super) fn channel(capacity: usize) -> (mpsc::Sender<Msg>, Self) {
        let (sender, messages) = mpsc::channel(capacity);
        (sender, Self(ReceiverStream::new(messages).boxed()))
    }
}

impl Stream for Outgoing {
    type Item = Msg;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Msg>> {
        self.0.poll_next_unpin(cx)
    }
}
