//! Streams whose writers are as fast as their windows allow, and whose readers check every message.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use testkit::relay::Relay;
use tokio::sync::{mpsc, oneshot, watch};
use ucrpc::transport::PoolConfig;
use ucrpc::{
    CallContext, Channel, ChannelBuilder, Dispatcher, DispatcherConfig, Server, ServerBuilder, Status, Streaming,
};

use crate::case::echo_server::{Echo, EchoServer};
use crate::case::{EchoRequest, EchoResponse, Over, echo_client::EchoClient};
use crate::serving::LONG;
use crate::sides::scene::content;

/// How long a busy machine may take to let a window grow.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// One connection may grow by an eighth of the quota, and all by a quarter.
pub fn dispatcher(quota: usize) -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default().pool(PoolConfig::default().receive_quota(quota as u64))).unwrap()
}

/// The length of the message with a number.
pub type Lengths = fn(usize) -> usize;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    Busy,
    Idle,
    Done,
}

/// One direction of a stream.
pub struct Flow {
    pub writer: watch::Sender<Writer>,
    lengths: Lengths,
    written: Arc<AtomicUsize>,
    messages: Streaming<Bytes>,
    next: usize,
    pub taken: usize,
}

impl Flow {
    /// The messages come straight from the writer, until the caller has sent them through a call.
    fn new(lengths: Lengths) -> Self {
        let (writer, state) = watch::channel(Writer::Idle);
        let written = Arc::<AtomicUsize>::default();
        let messages = stream::unfold((0, state, written.clone()), move |(number, mut state, written)| async move {
            if *state.wait_for(|state| *state != Writer::Idle).await.ok()? == Writer::Done {
                return None;
            }
            written.fetch_add(lengths(number), SeqCst);
            Some((Ok(content(number, lengths(number))), (number + 1, state, written)))
        });
        Self { writer, lengths, written, messages: Streaming::new(messages), next: 0, taken: 0 }
    }

    /// How far the writer is ahead, with one message that waits for the window.
    pub fn lead(&self) -> usize {
        self.written.load(SeqCst) - self.taken
    }

    async fn take(&mut self) -> Option<()> {
        let message = self.messages.next().await?.unwrap();
        assert!(message == content(self.next, (self.lengths)(self.next)), "message {} is wrong", self.next);
        self.next += 1;
        self.taken += message.len();
        Some(())
    }

    /// Lets the writer run, and reads at least `bytes`.
    pub async fn read(&mut self, bytes: usize) {
        self.writer.send_replace(Writer::Busy);
        let end = self.taken + bytes;
        while self.taken < end {
            self.take().await.expect("the stream has more");
        }
    }

    /// Stops the writer, and reads all that it has written.
    pub async fn drain(&mut self) {
        self.writer.send_replace(Writer::Idle);
        while self.lead() > 0 {
            self.take().await.expect("the stream has more");
        }
    }

    pub async fn finish(&mut self) {
        self.writer.send_replace(Writer::Done);
        while self.take().await.is_some() {}
        assert_eq!(self.lead(), 0);
    }
}

type Chat = (Streaming<EchoRequest>, oneshot::Sender<Streaming<Bytes>>);

struct Service(mpsc::UnboundedSender<Chat>);

impl Echo for Service {
    async fn echo(&self, _: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        Ok(EchoResponse::default())
    }

    async fn chat(&self, _: &mut CallContext, all: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        let (answer, responses) = oneshot::channel();
        assert!(self.0.send((all, answer)).is_ok());
        Ok(Streaming::new(responses.await.unwrap().map_ok(|payload| EchoResponse { payload })))
    }
}

pub struct Scene {
    pub link: Relay,
    chats: mpsc::UnboundedReceiver<Chat>,
    _server: Server,
}

impl Scene {
    pub fn start(over: &Over, server: ServerBuilder) -> Self {
        let (arrivals, chats) = mpsc::unbounded_channel();
        let server = (over.server)(server).service(EchoServer::new(Service(arrivals)));
        let server = server.listen(over.listen).start().unwrap();
        Self { link: Relay::delaying(server.address(), Duration::from_millis(100)), chats, _server: server }
    }

    pub async fn client(&self, scheme: &str, change: impl FnOnce(ChannelBuilder) -> ChannelBuilder) -> EchoClient {
        let address = format!("{scheme}://localhost:{}", self.link.port());
        EchoClient::new(change(Channel::builder(address)).timeout(LONG).connect().await.unwrap())
    }

    /// Returns the upload and the download of a new stream, with idle writers.
    pub async fn chat(&mut self, client: &EchoClient, lengths: Lengths) -> [Flow; 2] {
        let (mut up, mut down) = (Flow::new(lengths), Flow::new(lengths));
        let requests = up.messages.map_ok(|payload| EchoRequest { payload, ..EchoRequest::default() });
        let call = tokio::spawn(client.chat(Streaming::new(requests)).into_future());

        let (requests, answer) = self.chats.recv().await.unwrap();
        assert!(answer.send(down.messages).is_ok());
        up.messages = Streaming::new(requests.map_ok(|request| request.payload));
        down.messages = Streaming::new(call.await.unwrap().unwrap().map_ok(|response| response.payload));
        [up, down]
    }
}
