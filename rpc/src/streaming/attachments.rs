//! Adds attachments to the messages of a [`Streaming`], reads them, and joins streams without losing them.

use std::task::{Context, Poll, ready};

use bytes::Bytes;

use super::messages::Streaming;
use super::sender::StreamSender;
use super::source::{Beside, Next};
use crate::Status;
use crate::wire::Segments;

impl<T: 'static, A: Into<Segments> + 'static> Streaming<(T, A)> {
    /// Makes the second part of each pair the attachment of the first. An empty attachment is the same as none.
    ///
    /// A message and its attachment count together for the stream's window and for `max_message`. If the reader cannot take
    /// attachments, the call fails with `FailedPrecondition`. That applies to gRPC, to brpc, and to releases before 0.2.
    ///
    /// # Examples
    ///
    /// ```
    /// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
    /// # use api::*;
    /// # use ucrpc_rpc::{CallContext, Status, Streaming};
    /// struct Album;
    ///
    /// impl Words for Album {
    ///     async fn split(&self, _cx: &mut CallContext, _request: Text) -> Result<Streaming<Text>, Status> {
    ///         let photos = ["cat", "dog"].map(|name| Ok((Text { text: name.into() }, vec![7; 100_000])));
    ///         Ok(Streaming::iter(photos).attach())
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = start(WordsServer::new(Album));
    /// # let client = WordsClient::connect(server.address()).await?;
    /// let mut photos = client.split(Text::default()).await?.with_attachments();
    /// let (name, photo) = photos.next().await.unwrap()?;
    /// assert_eq!((name.text.as_str(), photo.len()), ("cat", 100_000));
    /// # Ok(()) }
    /// ```
    pub fn attach(self) -> Streaming<T> {
        self.adapt(|pairs, beside, cx| {
            pairs.poll_plain("and cannot get a second one", cx).map_ok(|(message, attachment)| {
                beside.attachment = attachment.into();
                message
            })
        })
    }
}

impl<T: 'static> Streaming<T> {
    /// Yields each message with its attachment, which is empty if it has none. [`Streaming::attach`] has an example.
    ///
    /// The rules of [`CallContext::take_attachment`](crate::CallContext::take_attachment) for kept data and for alignment apply.
    pub fn with_attachments(self) -> Streaming<(T, Bytes)> {
        self.adapt(|messages, _, cx| {
            let mut beside = Beside::default();
            messages.poll_beside(&mut beside, cx).map_ok(|message| (message, beside.attachment.into_bytes()))
        })
    }

    /// Yields these messages, and then those of `next`. Unlike the adapters of `Stream`, this keeps their attachments.
    ///
    /// An upload can so begin with a message that names its file:
    ///
    /// ```
    /// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
    /// # use api::*;
    /// # use ucrpc_rpc::{FileRange, Streaming};
    /// fn upload(name: String, file: std::fs::File) -> Streaming<Text> {
    ///     Streaming::iter([Ok(Text { text: name })]).followed_by(FileRange::new(file, ..).into_stream())
    /// }
    /// ```
    #[must_use]
    pub fn followed_by(self, mut next: Self) -> Self {
        self.adapt(move |first, beside, cx| match ready!(first.poll_beside(beside, cx)) {
            None => next.poll_beside(beside, cx),
            item => Poll::Ready(item),
        })
    }
}

/// The part of a queued item that is not encoded in its message.
#[derive(Debug)]
pub enum Extra<T> {
    /// Its attachment, which may be empty.
    Attachment(Segments),
    /// Its own encoding, which is sent as it is. Encoding the item would copy a [`SendLoan`](ucrpc_transport::SendLoan) in it.
    Encoding(Segments),
    /// The messages that take its place.
    Instead(Streaming<T>),
}

/// Calls `split` on each item, and sends the [`Extra`] that it returns. A channel's sender must use [`send_queued`] for an item that has one.
pub fn expand<T: 'static>(items: Streaming<T>, split: fn(&mut T) -> Extra<T>) -> Streaming<T> {
    let mut instead = None::<Streaming<T>>;
    items.adapt_queued(move |items, beside, cx| {
        loop {
            if let Some(messages) = &mut instead {
                match ready!(messages.poll_beside(beside, cx)) {
                    None => instead = None,
                    item => return Poll::Ready(item),
                }
            }
            let Some(mut item) = ready!(items.poll_plain("and cannot get a second one", cx)?) else {
                return Poll::Ready(None);
            };
            match split(&mut item) {
                Extra::Attachment(attachment) => {
                    beside.attachment = attachment;
                    return Poll::Ready(Some(Ok(item)));
                }
                Extra::Encoding(encoding) => {
                    if beside.destination.is_some() && !encoding.is_empty() {
                        (beside.attachment, beside.is_encoding) = (encoding, true);
                    }
                    return Poll::Ready(Some(Ok(item)));
                }
                Extra::Instead(messages) => instead = Some(messages),
            }
        }
    })
}

/// Sends an item that [`expand`] must see.
///
/// # Errors
///
/// As [`StreamSender::send`].
pub async fn send_queued<T>(sender: &mut StreamSender<T>, item: T) -> Result<(), Status> {
    sender.send_queued(item).await
}

/// Takes the next message, and replaces `attachment` with its own.
pub fn poll_attached<T>(messages: &mut Streaming<T>, cx: &mut Context<'_>, attachment: &mut Segments) -> Next<T> {
    let mut beside = Beside::default();
    let next = messages.poll_beside(&mut beside, cx);
    *attachment = beside.attachment;
    next
}
