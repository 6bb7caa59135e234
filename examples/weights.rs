//! Copies a model's weights to the machines that serve it:
//!
//! ```text
//! weights serve auto://0.0.0.0:7200 model.safetensors    # where the file is
//! weights load node1:7200 model.safetensors              # on each other machine
//! weights patch node1:7200 model.safetensors 0..4096 65536..69632    # only these bytes, for example an adapter's tensors
//! ```
//!
//! Each side has one `MemoryRegion`, which is registered for RDMA once. The server's region is the mapped file, so it starts at
//! once and sends slices of the mapping. Registering it gives the server a pinned copy of the file; without RDMA, it needs no memory
//! of its own. Each piece arrives directly in a page-aligned buffer, as `O_DIRECT` and accelerators want it.
//!
//! Do not write to the file or truncate it while it is served. To replace it, rename a new file over it.

use std::{
    error::Error,
    fs::File,
    os::unix::fs::FileExt,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use memmap2::MmapOptions;
use tokio::task::{JoinSet, spawn_blocking};
use ucrpc::{CallContext, MemoryRegion, Server, Status};

#[allow(unreachable_pub, reason = "generated code is public")]
mod api {
    ucrpc::include_proto!("weights");
}
use api::{
    DescribeRequest, Model, Range, Ranges, ReadReply,
    weights_client::WeightsClient,
    weights_server::{self, WeightsServer},
};

type Failure = Box<dyn Error + Send + Sync>;

/// Bytes in one call.
const PIECE: u64 = 8 << 20;
/// The client has memory for so many pieces.
const AHEAD: usize = 4;

struct Weights(Bytes);

impl Weights {
    fn slice(&self, &Range { start, end }: &Range) -> Result<Bytes, Status> {
        if start > end || end > self.0.len() as u64 {
            return Err(Status::invalid_argument("the model is shorter"));
        }
        Ok(self.0.slice(start as usize..end as usize))
    }
}

impl weights_server::Weights for Weights {
    async fn describe(&self, _: &mut CallContext, _: DescribeRequest) -> Result<Model, Status> {
        Ok(Model { size: self.0.len() as u64 })
    }

    async fn read(&self, cx: &mut CallContext, range: Range) -> Result<ReadReply, Status> {
        cx.set_attachment(self.slice(&range)?);
        Ok(ReadReply {})
    }

    async fn read_list(&self, cx: &mut CallContext, Ranges { ranges }: Ranges) -> Result<ReadReply, Status> {
        cx.set_attachment(ranges.iter().map(|range| self.slice(range)).collect::<Result<Vec<_>, _>>()?);
        Ok(ReadReply {})
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", address, file] => {
            let service = WeightsServer::new(Weights(map(file)?));
            let server = Server::builder().concurrent(true).service(service).listen(*address).start()?;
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
        ["patch", address, file, ranges @ ..] => {
            let ranges =
                ranges.iter().map(|text| range(text).ok_or("a range is START..END")).collect::<Result<_, _>>()?;
            patch(address, File::options().write(true).open(file)?, ranges).await
        }
        _ => Err("usage: weights serve|load ADDRESS FILE, or weights patch ADDRESS FILE START..END...".into()),
    }
}

/// The file's content. The mapping lasts until the last slice of it is dropped.
fn map(path: &str) -> Result<Bytes, Failure> {
    let file = File::open(path)?;
    // SAFETY: this is sound only while no process changes the file, which this program cannot enforce and leaves to its
    // user. A write would change bytes that Rust takes for immutable, and clients would get a mix of old and new. After a
    // truncation, reading a page behind the new end kills the process with SIGBUS. Renaming and deleting are harmless.
    let mapping = unsafe { MmapOptions::new().no_reserve_swap().map_copy(&file)? };
    // The mapping is private and writable, because UCX cannot register read-only memory.
    let region = MemoryRegion::from_owner(mapping);
    Ok(region.try_take(0..region.size())?.freeze())
}

fn range(text: &str) -> Option<Range> {
    let (start, end) = text.split_once("..")?;
    Some(Range { start: start.parse().ok()?, end: end.parse().ok()? }).filter(|range| range.start <= range.end)
}

async fn load(address: &str, file: Arc<File>) -> Result<(), Failure> {
    let started = Instant::now();
    let memory = MemoryRegion::new(AHEAD * PIECE as usize)?;
    let server = WeightsClient::connect(address).await?;
    let model = server.describe(DescribeRequest {}).await?;
    // The first calls to an `auto://` address use TCP, so the last piece tells which transport did the work.
    let mut transport = model.stats().transport;
    let mut under_way = JoinSet::<Result<&str, Failure>>::new();
    for start in (0..model.size).step_by(PIECE as usize) {
        let range = Range { start, end: model.size.min(start + PIECE) };
        // This waits until an earlier piece has been written, and its buffer dropped.
        let buffer = memory.alloc((range.end - range.start) as usize).await?;
        while let Some(piece) = under_way.try_join_next() {
            transport = piece??;
        }
        let (server, file) = (server.clone(), file.clone());
        under_way.spawn(async move {
            let piece = server.read(range).receive_into(buffer).await?;
            let transport = piece.stats().transport;
            spawn_blocking(move || file.write_all_at(piece.attachment(), start)).await??;
            Ok(transport)
        });
    }
    while let Some(piece) = under_way.join_next().await {
        transport = piece??;
    }
    let rate = model.size as f64 / started.elapsed().as_secs_f64() / 1e6;
    println!("{} bytes over {transport}, {rate:.0} MB/s", model.size);
    Ok(())
}

/// Fetches many short ranges with one call, each into a buffer of its own. Their whole pages must fit into the client's memory.
async fn patch(address: &str, file: File, ranges: Vec<Range>) -> Result<(), Failure> {
    let memory = MemoryRegion::new(AHEAD * PIECE as usize)?;
    let buffers = ranges.iter().map(|range| memory.try_alloc((range.end - range.start) as usize));
    let buffers = buffers.collect::<Result<Vec<_>, _>>().map_err(|_| "the ranges are too long: load the whole file")?;
    let server = WeightsClient::connect(address).await?;
    let (_, pieces) = server.read_list(Ranges { ranges: ranges.clone() }).receive_into_list(buffers).await?;
    println!("{} ranges", pieces.len());
    let write = move || ranges.iter().zip(pieces).try_for_each(|(range, piece)| file.write_all_at(&piece, range.start));
    Ok(spawn_blocking(write).await??)
}
