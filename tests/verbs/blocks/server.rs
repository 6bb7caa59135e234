//! A server that checks each block, and answers from regions that it makes and drops.

use std::sync::{
    Arc, LazyLock, Mutex,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use tokio::sync::Barrier;
use ucrpc::{Bytes, CallContext, MemoryRegion, Server, Status, transport::ListenConfig};

use crate::{
    child::parent_line,
    store::{
        self, EchoRequest, EchoResponse, PATIENCE,
        echo_server::{Echo, EchoServer},
    },
};

/// Every block is a part of these bytes.
pub static CONTENT: LazyLock<Bytes> = LazyLock::new(|| {
    let mut bytes = vec![0; 512 << 10];
    fastrand::Rng::with_seed(93).fill(&mut bytes);
    bytes.into()
});

/// So many handlers of the command `gather` wait for each other before they ask for their blocks.
pub const GATHERED: usize = 200;

static ALL_HAVE_COME: LazyLock<Barrier> = LazyLock::new(|| Barrier::new(GATHERED));

/// A copy in a region of its own, whose key ends with the last reference.
pub async fn in_new_region(bytes: &[u8]) -> Bytes {
    fill(&store::registered_region(bytes.len()).await, bytes).await
}

pub async fn fill(region: &MemoryRegion, bytes: &[u8]) -> Bytes {
    let mut buffer = region.take(0..bytes.len()).await.expect("it fits");
    buffer.copy_from_slice(bytes);
    buffer.freeze()
}

/// A request is a command, and the start and the end of a block in [`CONTENT`].
#[derive(Default)]
struct State {
    wrong_blocks: AtomicUsize,
    counted: AtomicUsize,
    gets: AtomicUsize,
    /// Each handler that waits for its cancellation has a clone.
    staying: Arc<()>,
    content: Mutex<Option<Bytes>>,
}

#[derive(Clone, Default)]
struct Blocks(Arc<State>);

impl Echo for Blocks {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let words: Vec<_> = std::str::from_utf8(&request.payload).expect("text").split(' ').collect();
        let range = words[1].parse().expect("a start")..words[2].parse().expect("an end");

        match words[0] {
            "echo" | "gather" => {
                if words[0] == "gather" {
                    ALL_HAVE_COME.wait().await;
                }
                let block = context.receive_attachment(vec![0; context.attachment_len()]).await?.freeze();
                self.0.wrong_blocks.fetch_add((block != CONTENT[range]).into(), Relaxed);
                context.set_attachment(block);
            }
            "get" => {
                let block = self.0.content.lock().expect("no panic").as_ref().unwrap_or(&CONTENT).slice(range);
                context.set_attachment(block);
                self.0.gets.fetch_add(1, Relaxed);
            }
            "renew" => {
                self.0.content.lock().expect("no panic").take();
                let content = in_new_region(&CONTENT).await;
                *self.0.content.lock().expect("no panic") = Some(content);
            }
            "count" => return Ok(EchoResponse { payload: self.0.counted.fetch_add(1, Relaxed).to_string().into() }),
            "stay" => {
                let _staying = self.0.staying.clone();
                std::future::pending::<()>().await;
            }
            command => assert_eq!(command, "ignore"),
        }
        Ok(EchoResponse::default())
    }
}

/// The server's process. Each line of its input names a number to print.
pub async fn serve() {
    let blocks = Blocks::default();
    let server = Server::builder().concurrent(std::env::var_os("ORDERED").is_none());
    let mut server = server.service(EchoServer::new(blocks.clone()));
    if std::env::var_os("ON_DEMAND").is_some() {
        server = server.attachments_on_demand("ucrpc.example.Echo", "Echo");
    }
    if std::env::var_os("OWN_DISPATCHER").is_some() {
        server = server.on(super::dispatcher());
    }
    let connection =
        if std::env::var_os("NARROW").is_some() { super::narrow() } else { store::connection(PATIENCE / 2) };
    let connection = connection.rendezvous_from(std::env::var_os("READ_LONE_BLOCKS").map(|_| super::SHORTEST as u64));
    let server = server.transport(ListenConfig::default().connection(connection));
    let server = server.listen("auto://127.0.0.1:0").start().expect("a server");

    println!("listening on {}", server.address());
    while let Some(name) = tokio::task::spawn_blocking(parent_line).await.expect("no panic") {
        match name.trim() {
            "wrong blocks" => println!("{}", blocks.0.wrong_blocks.load(Relaxed)),
            "counted" => println!("{}", blocks.0.counted.load(Relaxed)),
            "gets" => println!("{}", blocks.0.gets.load(Relaxed)),
            "staying" => println!("{}", Arc::strong_count(&blocks.0.staying) - 1),
            "side connections" => println!("{}", server.stats().side_connections),
            "connections" => println!("{}", server.monitor().connections().len()),
            _ => panic!("there is no number {name}"),
        }
    }
}
