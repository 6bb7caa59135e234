//! Serves the files of a folder, such as training data or checkpoints. `docs/dataloader.md` reads them from torch's `DataLoader`.
//!
//! ```text
//! files serve auto://0.0.0.0:7200 /data                  # where the files are
//! files get node1:7200 model.safetensors copy.safetensors    # on any other machine
//! ```
//!
//! Anyone who can connect may read the folder, and whatever its symbolic links lead to. `docs/tls.md` shows how to admit only your own clients.

use std::{
    error::Error,
    ops::Bound::{Excluded, Included, Unbounded},
    path::{Component, Path, PathBuf},
    time::{Duration, Instant},
};

use ucrpc::{CallContext, FileRange, FileTarget, Server, Status, Streaming};

#[allow(unreachable_pub, reason = "generated code is public")]
pub(crate) mod api {
    ucrpc::include_proto!("files");
}
use api::{
    Block, Name, Range, Size,
    files_client::FilesClient,
    files_server::{Files, FilesServer},
};

struct Folder(PathBuf);

impl Folder {
    fn path(&self, name: &str) -> Result<PathBuf, Status> {
        if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(Status::invalid_argument("the name must be a path below the folder"));
        }
        Ok(self.0.join(name))
    }

    /// A missing file gives the caller `NotFound`.
    async fn range(&self, Range { name, start, end }: Range) -> Result<FileRange, Status> {
        Ok(FileRange::open(self.path(&name)?, (Included(start), end.map_or(Unbounded, Excluded))).await?)
    }
}

impl Files for Folder {
    async fn stat(&self, _: &mut CallContext, Name { name }: Name) -> Result<Size, Status> {
        Ok(Size { bytes: tokio::fs::metadata(self.path(&name)?).await?.len() })
    }

    async fn read(&self, cx: &mut CallContext, range: Range) -> Result<Block, Status> {
        cx.attach_file(self.range(range).await?).await?;
        Ok(Block {})
    }

    async fn download(&self, _: &mut CallContext, range: Range) -> Result<Streaming<Block>, Status> {
        Ok(self.range(range).await?.into_stream())
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", address, folder] => {
            let server = Server::builder().service(FilesServer::new(Folder(folder.into()))).listen(address).start()?;
            println!("listening {}", server.address());
            tokio::signal::ctrl_c().await?;
            server.shutdown(Duration::from_secs(10)).await;
        }
        ["get", address, name, copy] => {
            let (started, files) = (Instant::now(), FilesClient::connect(address).await?);
            // A stream stays on the connection on which it has opened, so this waits for the fastest transport.
            files.caller().connected().await?;
            let blocks = files.download(Range { name: name.into(), ..Range::default() }).await?;
            let transport = blocks.response().map_or("", |response| response.stats.transport);
            // The copy appears under its name only when all of it is on the disk.
            let bytes = blocks.save_to(FileTarget::replace(copy).await?).await?;
            println!(
                "{bytes} bytes over {transport}, {:.0} MB/s",
                bytes as f64 / started.elapsed().as_secs_f64() / 1e6
            );
        }
        _ => return Err("usage: files serve ADDRESS FOLDER, or files get ADDRESS NAME COPY".into()),
    }
    Ok(())
}
