//! The credit of connections, and of tonic's tunnel.

use std::future::poll_fn;
use std::time::{Duration, Instant};

use testkit::{relay::Relay, wait::Wait};
use tokio::runtime::Handle;
use ucrpc::raw::__private::tunnel::{self, TunnelConfig};
use ucrpc::raw::wire::MessageBuf;
use ucrpc::transport::{Connection, ConnectionConfig, Frame, ListenConfig};
use ucrpc::{Channel, Dispatcher, Server};

use super::scene::{PATIENCE, dispatcher};
use crate::case::Over;
use crate::serving::LONG;
use crate::sides::scene::{MIB, content};
use crate::tunnel::Scene;

const ROUND_TRIP: Duration = Duration::from_millis(200);

/// The default window.
const FRAMES: usize = 1024;
const BYTES: usize = 16 * MIB;

/// With this quota, the windows of two connections can double.
const QUOTA: usize = 8 * BYTES;

/// Repeats `step` until more than `bytes` have been on their way to the client at once.
async fn fill(link: &Relay, bytes: usize, mut step: impl AsyncFnMut()) {
    let filled = tokio::time::timeout(PATIENCE, async {
        while link.peak_delayed() <= bytes {
            step().await;
        }
    });
    assert!(filled.await.is_ok(), "only {} bytes were under way", link.peak_delayed());
}

/// A client that receives numbered frames.
struct Download {
    client: Connection,
    server: Connection,
    len: usize,
    sent: usize,
    taken: usize,
}

impl Download {
    async fn open(on: &Dispatcher, config: ConnectionConfig, len: usize, round_trip: Duration) -> (Relay, Self) {
        let queue = ConnectionConfig::default().keepalive(None).send_queue_frames(1 << 16).send_queue_bytes(1 << 30);
        let mut listener = on.listen("tcp://127.0.0.1:0", ListenConfig::default().connection(queue)).unwrap();
        let link = Relay::delaying(listener.local_address(), round_trip);
        let client = on.connect(link.address(), config.keepalive(None)).await.unwrap();
        (link, Self { client, server: listener.accept().await.unwrap(), len, sent: 0, taken: 0 })
    }

    /// Keeps three default windows ahead of the client.
    fn send(&mut self) {
        while self.sent - self.taken < 3 * FRAMES.min(BYTES / self.len) {
            self.server.try_send(Frame::new(self.sent.to_string(), content(self.sent, self.len))).unwrap();
            self.sent += 1;
        }
    }

    async fn take(&mut self) {
        let frame = self.client.recv().await.unwrap();
        assert!(frame.head == self.taken.to_string() && frame.body.len() == self.len as u64);
        self.taken += 1;
    }

    async fn step(&mut self) {
        self.send();
        self.take().await;
    }

    async fn drain(&mut self) {
        while self.taken < self.sent {
            self.take().await;
        }
    }
}

pub async fn growth_of_credit_passes_from_idle_connections_to_a_busy_one(_: &'static Over) {
    let (on, mut idle) = (dispatcher(QUOTA), Vec::new());
    for _ in 0..3 {
        let (link, mut download) = Download::open(&on, ConnectionConfig::default(), 1000, ROUND_TRIP / 2).await;
        fill(&link, FRAMES * 1200, async || download.step().await).await;
        download.drain().await;
        idle.push(download);
    }

    // Both ends have agreed on the smaller window.
    for download in &mut idle {
        download.send();
        download.drain().await;
    }
}

pub async fn growth_of_credit_takes_nothing_from_the_quota(_: &'static Over) {
    let on = dispatcher(QUOTA);
    let (_link, mut download) = Download::open(&on, ConnectionConfig::default(), MIB, ROUND_TRIP).await;
    let lead = |download: &Download| download.server.stats().frames_sent as usize - download.taken;
    let began = Instant::now();
    while lead(&download) < 28 {
        assert!(began.elapsed() < PATIENCE, "the window does not grow");
        download.step().await;
    }

    // The client stops, and others take all that a default window would have left them.
    let has_arrived = || on.pool().stats().receive_in_use >= 28 * MIB as u64;
    Wait::up_to(PATIENCE).until("the frames arrive", has_arrived).await;
    let take = |_| on.pool().get(4 * MIB, ucrpc::transport::Purpose::Receive).unwrap();
    let _others: Vec<_> = (0..(QUOTA - BYTES) / (4 * MIB)).map(take).collect();
    download.drain().await;
}

pub async fn growth_leaves_credit_alone_that_the_receiver_has_set(_: &'static Over) {
    let (on, config) = (dispatcher(QUOTA), ConnectionConfig::default().recv_window_bytes(BYTES as u64));
    let (link, mut download) = Download::open(&on, config, 1000, ROUND_TRIP / 2).await;
    for _ in 0..10 * FRAMES {
        download.step().await;
    }
    assert!(link.peak_delayed() < FRAMES * 1100, "{}", link.peak_delayed());
}

pub async fn growth_of_a_tunnel_passes_from_idle_connections_to_a_busy_one(over: &'static Over) {
    const CREDIT: usize = 8 * MIB;
    let config = TunnelConfig {
        stream_window: 32 << 20,
        connection_window: 32 << 20,
        unread: None,
        pings: None,
        has_given_up: Default::default(),
        runtime: Handle::current(),
    };
    let mut scene = Scene::start(over, tunnel::tunnel_server(Server::builder().listen(over.listen), config.clone()));

    let (on, mut idle) = (dispatcher(8 * CREDIT), Vec::new());
    for _ in 0..3 {
        let link = Relay::delaying(scene.server.address(), ROUND_TRIP);
        let address = format!("auto://127.0.0.1:{}", link.port());
        let channel = tunnel::tunnel_channel(Channel::builder(address), config.clone());
        let channel = channel.on(on.clone()).timeout(LONG).connect().await.unwrap();
        let (client, server) = scene.open(&channel).await;
        let ((mut reader, _writer), (_reader, mut writer)) = (client.split(), server.split());

        let (sent, mut expected) = tokio::sync::mpsc::unbounded_channel();
        let mut number = 0;
        let write = fill(&link, CREDIT + 2 * MIB, async move || {
            number += 1;
            tunnel::send_message(&mut writer, MessageBuf::copy_from_slice(&content(number, MIB / 4), 0)).await.unwrap();
            sent.send(number).unwrap();
        });
        let read = async {
            while let Some(number) = expected.recv().await {
                let message = poll_fn(|cx| tunnel::poll_message(&mut reader, cx)).await;
                assert!(message.unwrap().unwrap() == content(number, MIB / 4));
            }
        };
        tokio::join!(write, read);
        idle.push(channel);
    }
}
