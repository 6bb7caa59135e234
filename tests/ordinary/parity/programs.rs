//! Honest programs that check every byte, and their service.

use std::{
    sync::{LazyLock, Mutex},
    time::Duration,
};

use futures_util::{StreamExt, future::join_all};
use testkit::wait::until;
use ucrpc::{Bytes, CallContext, Channel, Status, Streaming};

use crate::case::{EchoRequest, EchoResponse, echo_client::EchoClient, echo_server::Echo};

/// Longer than a busy machine needs for any of the calls.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Up to 8 MiB of bytes that differ for each `seed`.
fn content(seed: usize, len: usize) -> Bytes {
    static ALL: LazyLock<Bytes> = LazyLock::new(|| {
        // A prime, so that bytes which are shifted by pages or pieces differ.
        let mut period = vec![0; 100_003];
        fastrand::Rng::with_seed(1).fill(&mut period);
        period.repeat(85).into()
    });
    ALL.slice(seed..).slice(..len)
}

/// What [`Mirror`] does besides, in `fail_with`.
const KEEP: i32 = 1;
const FORGET: i32 = 2;

#[derive(Default)]
pub struct Mirror(Mutex<Vec<Bytes>>);

impl Echo for Mirror {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let attachment = cx.take_attachment();
        match request.fail_with {
            KEEP => self.0.lock().unwrap().push(attachment.clone()),
            FORGET => self.0.lock().unwrap().clear(),
            _ => {}
        }
        cx.set_attachment(attachment);
        Ok(EchoResponse { payload: request.payload })
    }

    async fn chat(&self, _: &mut CallContext, all: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::new(StreamExt::map(all, |request| Ok(EchoResponse { payload: request?.payload }))))
    }
}

/// A channel with default settings, but for the timeout.
pub struct Session {
    address: String,
    client: EchoClient,
}

impl Session {
    pub async fn open(address: String) -> Self {
        let channel = Channel::builder(&address).timeout(TIMEOUT).connect().await.unwrap();
        Self { address, client: EchoClient::new(channel) }
    }

    /// Another channel to the same server, over whatever transport it gets.
    pub async fn another(&self) -> Self {
        let session = Self::open(self.address.clone()).await;
        session.client.caller().connected().await.unwrap();
        session
    }

    pub async fn wait_for(&self, transport: &str) {
        until("the channel uses the transport under test", || self.client.caller().transports() == [transport]).await;
        self.echo(0, 10, 10).await;
    }

    pub fn transports(&self) -> Vec<&'static str> {
        self.client.caller().transports()
    }

    /// Retries and new connections could hide that a connection has ended.
    pub fn assert_unbroken(&self, transport: &str) {
        let channel = self.client.caller();
        assert_eq!((channel.transports(), channel.stats().retries), (vec![transport], 0));
    }

    async fn call(&self, request: EchoRequest, attachment: Bytes) -> Bytes {
        let what = format!("a message of {} bytes with an attachment of {}", request.payload.len(), attachment.len());
        let response = self.client.echo(request.clone()).attachment(attachment.clone()).await;
        let response = response.unwrap_or_else(|status| panic!("{what}: {status}"));
        assert!(response.payload == request.payload && *response.attachment() == attachment, "{what}: other bytes");
        response.attachment().clone()
    }

    pub async fn echo(&self, seed: usize, message: usize, attachment: usize) {
        let request = EchoRequest { payload: content(seed, message), ..EchoRequest::default() };
        self.call(request, content(seed + 1, attachment)).await;
    }

    /// Makes a call that must fail.
    pub async fn fail(&self, message: usize, attachment: usize) -> Status {
        let request = EchoRequest { payload: content(0, message), ..EchoRequest::default() };
        self.client.echo(request).attachment(content(1, attachment)).await.map(drop).unwrap_err()
    }

    pub async fn run_all(&self) {
        self.run_sizes().await;
        self.run_burst().await;
        self.run_store().await;
        self.run_stream().await;
        self.run_cancels().await;
    }

    /// One call after another, with the bytes in the message, in the attachment, and in both.
    pub async fn run_sizes(&self) {
        for (seed, len) in [10, 3000, 10_000, 64 << 10, 100_000, 1 << 20].into_iter().enumerate() {
            for (message, attachment) in [(len, 0), (0, len), (len, len)] {
                self.echo(seed, message, attachment).await;
            }
        }
        self.echo(0, 0, 5_000_000).await;
    }

    /// Small and large calls at once.
    async fn run_burst(&self) {
        join_all((0..48).map(|seed| self.echo(seed, 10, [10, 20_000, 300_000][seed % 3]))).await;
    }

    /// Both sides keep what they get.
    async fn run_store(&self) {
        let request = |fail_with| EchoRequest { fail_with, ..EchoRequest::default() };
        let kept = join_all((0..300).map(|seed| self.call(request(KEEP), content(seed, 10_000)))).await;
        self.echo(0, 200_000, 2_000_000).await;
        assert!(kept.iter().enumerate().all(|(seed, bytes)| *bytes == content(seed, 10_000)));
        self.call(request(FORGET), Bytes::new()).await;
    }

    async fn run_stream(&self) {
        let nth = |seed: usize| content(seed, [10, 300_000, 40_000][seed % 3]);
        let requests = (0..24).map(move |seed| Ok(EchoRequest { payload: nth(seed), ..EchoRequest::default() }));
        let mut responses = self.client.chat(Streaming::iter(requests)).await.unwrap();
        for seed in 0..24 {
            assert!(responses.next().await.unwrap().unwrap().payload == nth(seed), "message {seed}");
        }
        assert!(responses.next().await.is_none());
    }

    /// Large calls that are dropped on their way, and one behind them.
    async fn run_cancels(&self) {
        for seed in 0..4 {
            tokio::select! {
                () = self.echo(seed, 0, 1_000_000) => {}
                () = self.echo(seed, 10, 0) => {}
            }
        }
        self.echo(0, 0, 100_000).await;
    }

    /// So many more channels stay open, and make one call each.
    pub async fn run_crowd(&self, clients: usize, len: usize, at_once: usize) {
        let mut crowd = Vec::new();
        for _ in 0..clients {
            crowd.push(self.another().await);
        }
        for some in crowd.chunks(at_once) {
            join_all(some.iter().enumerate().map(|(seed, session)| session.echo(seed, 0, len))).await;
        }
    }
}
