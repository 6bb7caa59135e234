//! A proxy that delays bytes, however many there are.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until};
use ucrpc::transport::PoolConfig;
use ucrpc::{Address, Dispatcher, DispatcherConfig};

/// How long a busy machine may take to let a window grow.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// One connection may grow by an eighth of the quota, and all by a quarter.
pub fn dispatcher(quota: usize) -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default().pool(PoolConfig::default().receive_quota(quota as u64))).unwrap()
}

#[derive(Default)]
struct UnderWay {
    now: AtomicUsize,
    peak: AtomicUsize,
}

pub struct LongLink {
    port: u16,
    down: Arc<UnderWay>,
}

impl LongLink {
    /// The server's bytes take the whole round trip.
    pub async fn to(server: &Address, round_trip: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let link = Self { port: listener.local_addr().unwrap().port(), down: Arc::default() };

        let (port, down) = (server.host_port().unwrap().port, link.down.clone());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let Ok(server) = TcpStream::connect(("127.0.0.1", port)).await else { continue };
                let [(from_client, to_client), (from_server, to_server)] = [client, server].map(|socket| {
                    socket.set_nodelay(true).unwrap();
                    socket.into_split()
                });
                tokio::spawn(forward(from_client, to_server, Duration::ZERO, Arc::default()));
                tokio::spawn(forward(from_server, to_client, round_trip, down.clone()));
            }
        });
        link
    }

    pub fn address(&self, scheme: &str) -> String {
        format!("{scheme}://localhost:{}", self.port)
    }

    /// The most bytes that were on their way to clients at once.
    pub fn peak(&self) -> usize {
        self.down.peak.load(SeqCst)
    }

    /// Repeats `step` until that exceeds `bytes`.
    pub async fn fill(&self, bytes: usize, mut step: impl AsyncFnMut()) {
        let filled = tokio::time::timeout(PATIENCE, async {
            while self.peak() <= bytes {
                step().await;
            }
        });
        assert!(filled.await.is_ok(), "only {} bytes were under way", self.peak());
    }
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration, under_way: Arc<UnderWay>) {
    let (queue, mut delayed) = tokio::sync::mpsc::unbounded_channel();
    let under_way = &under_way;
    let read = async move {
        let mut buffer = vec![0; 256 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            under_way.peak.fetch_max(under_way.now.fetch_add(len, SeqCst) + len, SeqCst);
            _ = queue.send((Instant::now() + delay, buffer[..len].to_vec()));
        }
    };
    let write = async move {
        while let Some((due, bytes)) = delayed.recv().await {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            under_way.now.fetch_sub(bytes.len(), SeqCst);
            _ = to.write_all(&bytes).await;
        }
    };
    tokio::join!(read, write);
}
