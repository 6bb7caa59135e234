//! What ucrpc's client and server share.

use ucrpc::{
    CallContext, ChecksumType, ClientInterceptor, CompressType, RawCall, ServerInterceptor, Status, Streaming,
};

use crate::{
    child::{feed::Feed, messages::METADATA, proto::wide::Msg},
    workload::Codec,
};

/// The credentials of a client in a workload with metadata.
pub(super) const TOKEN: &str = "sesame";

/// Adds [`METADATA`] to each call of a client, and requires it on a server.
pub(super) struct Headers;

impl ClientInterceptor for Headers {
    fn request(&self, call: &mut RawCall) -> Result<(), Status> {
        for (key, value) in METADATA {
            call.options.metadata.insert(key, value)?;
        }
        Ok(())
    }
}

impl ServerInterceptor for Headers {
    fn request(&self, cx: &mut CallContext) -> Result<(), Status> {
        let has_all = METADATA.iter().all(|(key, value)| cx.metadata().get(key) == Some(value));
        if has_all { Ok(()) } else { Err(Status::permission_denied("the metadata is wrong")) }
    }
}

/// The setting of ucrpc for a [`Codec`].
pub(super) enum Setting {
    Compress(CompressType),
    Checksum(ChecksumType),
}

impl From<Codec> for Setting {
    fn from(codec: Codec) -> Self {
        match codec {
            Codec::Gzip => Self::Compress(CompressType::Gzip),
            Codec::Snappy => Self::Compress(CompressType::Snappy),
            Codec::Lz4 => Self::Compress(CompressType::Lz4),
            Codec::Checksum => Self::Checksum(ChecksumType::Crc32c),
        }
    }
}

/// Returns a stream of `count` messages from `feed`.
pub(super) fn stream(feed: &'static Feed, count: u32) -> Streaming<Msg> {
    if let Some(messages) = feed.ready(count) {
        return Streaming::iter(messages.map(Ok));
    }
    let (mut sender, messages) = Streaming::channel(feed.capacity());
    tokio::spawn(async move {
        let mut producer = feed.producer(count);
        while let Some(message) = producer.next().await {
            sender.send(message).await?;
        }
        sender.finish();
        Ok::<_, Status>(())
    });
    messages
}
