//! Copies a model's weights to the machines that serve it:
//!
//! ```text
//! weights serve auto://0.0.0.0:7200 model.safetensors    # where the file is
//! weights load node1:7200 model.safetensors              # on each other machine
//! ```
//!
//! The server maps the file read-only and sends slices of the mapping, so it starts at once and needs no memory of its own
//! for the weights. Each piece arrives directly in a page-aligned buffer, as `O_DIRECT` and accelerators want it.
//!
//! Do not write to the file or truncate it while it is served. To replace it, rename a new file over it.

use std::{
    collections::VecDeque,
    error::Error,
    fs::File,
    os::unix::fs::FileExt,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use memmap2::Mmap;
use tokio::task::{JoinHandle, spawn_blocking};
use ucrpc::{CallContext, Server, Status, transport::AlignedBuf};

#[allow(unreachable_pub, reason = "generated code is public")]
mod api {
    ucrpc::include_proto!("weights");
}
use api::{
    DescribeRequest, Model, Range, ReadReply,
    weights_client::WeightsClient,
    weights_server::{self, WeightsServer},
};

type Failure = Box<dyn Error + Send + Sync>;

/// Bytes in one call.
const PIECE: u64 = 8 << 20;
/// Calls at the same time.
const AHEAD: usize = 4;

struct Weights(Bytes);

impl weights_server::Weights for Weights {
    async fn describe(&self, _: &mut CallContext, _: DescribeRequest) -> Result<Model, Status> {
        Ok(Model { size: self.0.len() as u64 })
    }

    async fn read(&self, cx: &mut CallContext, Range { start, end }: Range) -> Result<ReadReply, Status> {
        if start > end || end > self.0.len() as u64 {
            return Err(Status::invalid_argument("the model is shorter"));
        }
        cx.set_attachment(self.0.slice(start as usize..end as usize));
        Ok(ReadReply {})
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", address, file] => {
            let service = WeightsServer::new(Weights(map(file)?));
            let server = Server::builder().service(service).listen(*address).start()?;
            println!("listening {}", server.address());
            tokio::signal::ctrl_c().await?;
            server.shutdown(Duration::from_secs(10)).await;
            Ok(())
        }
        ["load", address, file] => {
            // A server on this host may have mapped the old file, so it is deleted instead of truncated.
            if Path::new(file).is_file() {
                std::fs::remove_file(file)?;
            }
            load(address, Arc::new(File::create(file)?)).await
        }
        _ => Err("usage: weights serve ADDRESS FILE | weights load ADDRESS FILE".into()),
    }
}

/// The file's content. The mapping lasts until the last slice of it is dropped.
fn map(path: &str) -> std::io::Result<Bytes> {
    let file = File::open(path)?;
    // SAFETY: this is sound only while no process changes the file, which this program cannot enforce and leaves to its
    // user. A write would change bytes that Rust takes for immutable, and clients would get a mix of old and new. After a
    // truncation, reading a page behind the new end kills the process with SIGBUS. Renaming and deleting are harmless.
    let mapping = unsafe { Mmap::map(&file)? };
    Ok(Bytes::from_owner(mapping))
}

async fn load(address: &str, file: Arc<File>) -> Result<(), Failure> {
    let started = Instant::now();
    let server = WeightsClient::connect(address).await?;
    let model = server.describe(DescribeRequest {}).await?;
    let mut under_way: VecDeque<JoinHandle<Result<&str, Failure>>> = VecDeque::new();
    for start in (0..model.size).step_by(PIECE as usize) {
        if under_way.len() == AHEAD {
            under_way.pop_front().expect("it is full").await??;
        }
        let range = Range { start, end: model.size.min(start + PIECE) };
        let (server, file) = (server.clone(), file.clone());
        under_way.push_back(tokio::spawn(async move {
            let buffer = AlignedBuf::new((range.end - range.start) as usize, 4096);
            let piece = server.read(range).receive_into(buffer).await?;
            let transport = piece.stats().transport;
            spawn_blocking(move || file.write_all_at(piece.attachment(), start)).await??;
            Ok(transport)
        }));
    }
    // The first calls to an `auto://` address use TCP, so the last piece tells which transport did the work.
    let mut transport = model.stats().transport;
    for piece in under_way {
        transport = piece.await??;
    }
    let rate = model.size as f64 / started.elapsed().as_secs_f64() / 1e6;
    println!("{} bytes over {transport}, {rate:.0} MB/s", model.size);
    Ok(())
}
