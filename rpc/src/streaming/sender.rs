//! The producer's end of `Streaming::channel`.
//!
//! Messages wait in a queue, from which a task writes them in bursts. Where the two sides of a call take turns, there is nothing to batch,
//! and waking that task would take longer than the round trip. The sender then writes its message itself.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock, Weak};

use prost::Message;
use tokio::sync::mpsc;

use super::time_slice::TimeSlice;
use crate::mux::{Produced, StreamCore};
use crate::wire::MessageBuf;
use crate::{Code, Status};

/// The longest message that a sender writes itself, bytes. It is encoded under the stream's lock, and a longer one takes so long that
/// waking a task does not matter.
const MAX_IN_TURN: usize = 256 << 10;

/// What a sender shares with the reader of its queue.
pub(super) struct SenderState<T> {
    pub(super) end: OnceLock<Result<(), Status>>,
    destination: OnceLock<Destination<T>>,
}

struct Destination<T> {
    /// A sender that outlives its call must not keep the connection open. The stream's lock survives panics.
    stream: AssertUnwindSafe<Weak<StreamCore>>,
    encode: fn(&T) -> Option<MessageBuf>,
    /// The queue's reader must see the first message, to time it.
    queues_first: bool,
}

impl<T: Message> SenderState<T> {
    pub(super) fn connect(&self, stream: &Arc<StreamCore>, queues_first: bool) {
        let encode = |message: &T| (message.encoded_len() <= MAX_IN_TURN).then(|| MessageBuf::encode(message, 0));
        _ = self.destination.set(Destination {
            stream: AssertUnwindSafe(Arc::downgrade(stream)),
            encode,
            queues_first,
        });
    }
}

/// Sends the messages of a [`Streaming`](crate::Streaming) from another task. Call [`Self::finish`] after the last one: if the sender is
/// dropped before, the reader gets an error.
///
/// # Examples
///
/// Both ends of `rpc Shout(stream Text) returns (stream Text)` get a sender from [`Streaming::channel`](crate::Streaming::channel).
///
/// ```
/// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
/// # use api::*;
/// # use ucrpc_rpc::{CallContext, Status, Streaming};
/// struct Editor;
///
/// impl Words for Editor {
///     async fn shout(&self, _cx: &mut CallContext, mut texts: Streaming<Text>) -> Result<Streaming<Text>, Status> {
///         let (mut sender, replies) = Streaming::channel(16);
///         tokio::spawn(async move {
///             while let Some(text) = texts.next().await {
///                 sender.send(Text { text: text?.text.to_uppercase() }).await?;
///             }
///             sender.finish();
///             Ok::<_, Status>(())
///         });
///         Ok(replies)
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = start(WordsServer::new(Editor));
/// # let client = WordsClient::connect(server.address()).await?;
/// let (mut sender, texts) = Streaming::channel(16);
/// let mut replies = client.shout(texts).await?;
/// sender.send(Text { text: "ping".into() }).await?;
/// assert_eq!(replies.next().await.unwrap()?.text, "PING");
///
/// sender.finish();
/// assert!(replies.next().await.is_none());
/// # Ok(()) }
/// ```
pub struct StreamSender<T> {
    messages: mpsc::Sender<T>,
    slice: TimeSlice,
    state: Arc<SenderState<T>>,
    produced: Produced,
    takes_turns: bool,
}

impl<T> StreamSender<T> {
    pub(super) fn new(messages: mpsc::Sender<T>) -> (Self, Arc<SenderState<T>>) {
        let state = Arc::new(SenderState { end: OnceLock::new(), destination: OnceLock::new() });
        (
            Self {
                messages,
                slice: TimeSlice::default(),
                state: state.clone(),
                produced: Produced::default(),
                takes_turns: true,
            },
            state,
        )
    }

    /// Sends a message. Waits until there is room for it. Success does not mean that it has left the process.
    ///
    /// # Errors
    ///
    /// [`Code::ECANCELED`] if nobody reads the stream any more. A client gets this whenever its call has ended, so read the
    /// replies to learn why.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it is ready, the message is not sent.
    pub async fn send(&mut self, message: T) -> Result<(), Status> {
        if !self.send_in_turn(&message) {
            std::future::poll_fn(|cx| self.slice.poll(cx)).await;
            let queued = self.messages.send(message).await;
            queued.map_err(|_| Status::new(Code::ECANCELED, "nobody reads the stream any more"))?;
        }
        self.produced.messages += 1;
        Ok(())
    }

    /// Sends this message and all later ones through the queue, so that its reader sees them. That reader may make several messages of
    /// one, after which the stream's count would no longer say whether the queue has been written.
    pub(crate) async fn send_queued(&mut self, message: T) -> Result<(), Status> {
        self.takes_turns = false;
        self.send(message).await
    }

    #[inline]
    fn send_in_turn(&mut self, message: &T) -> bool {
        let is_idle = self.messages.capacity() == self.messages.max_capacity() && !self.messages.is_closed();
        let Some(to) = self.state.destination.get().filter(|_| is_idle && self.takes_turns) else { return false };
        if to.queues_first && self.produced.messages == 0 {
            return false;
        }
        to.stream.upgrade().is_some_and(|stream| stream.send_in_turn(&mut self.produced, || (to.encode)(message)))
    }

    /// Waits until nobody reads the stream any more.
    pub async fn closed(&self) {
        self.messages.closed().await;
    }

    /// Says that the messages are complete. This does not wait for them to arrive: a client learns that from the call's end.
    pub fn finish(self) {
        let _ = self.state.end.set(Ok(()));
    }

    /// Ends the stream with an error, after the messages that were sent.
    pub fn fail(self, status: Status) {
        let _ = self.state.end.set(Err(status));
    }
}

debug!(StreamSender<T>, |this| capacity: this.messages.max_capacity());
