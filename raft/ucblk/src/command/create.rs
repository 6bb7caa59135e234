//! `create`: makes a volume that is empty, or has the content of a file or of another volume.
//!
//! `create` deletes a volume that it cannot fill. Snapshots, clones and exports refuse an unfinished one, even with `--take-over`.

mod container;

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use rustix::fs::SeekFrom;
use rustix::io::Errno;

use super::snapshot::{self, Target, WRITES};
use super::text::{say, size};
use crate::cluster::{Cluster, Found, PATIENCE};
use crate::disk::OpenVolume;
use crate::machine::{FILLER, check_volume_size};
use crate::nbd::Disk;
use crate::node::{parse_name, parse_size};
use crate::proto::{Identity, InitializeRequest, Member, Patch, Run, VolumeId};
use crate::store::file::blocking;
use crate::types::{MAX_IO, unique};

/// The size of a volume is a multiple of this.
const SECTOR: u64 = 512;

/// The options of `ucblk create`.
#[derive(Debug, clap::Args)]
pub struct CreateOptions {
    /// Up to 64 letters, digits, '-', '_' and '.'.
    #[arg(value_parser = parse_name)]
    name: String,
    /// A multiple of 512, such as 10G or 1.5T. The volume takes only the space that is written [default: the size of the source].
    #[arg(value_parser = |text: &str| parse_size(text).and_then(check_volume_size), required_unless_present = "source")]
    size: Option<u64>,
    /// Fills the volume from a raw image or a block device.
    #[arg(long, value_name = "FILE", group = "source")]
    from_file: Option<PathBuf>,
    /// Copies the file as it is, even if it looks like qcow2 or an archive. Use it to restore a snapshot.
    #[arg(long, requires = "from_file")]
    raw: bool,
    /// Fills the volume from a snapshot of another one, which may be in use.
    #[arg(long, value_name = "VOLUME", group = "source")]
    from_volume: Option<String>,
}

enum Source<'a> {
    File { file: Arc<File>, len: u64 },
    Volume(Found<'a>),
}

impl Source<'_> {
    fn open(path: &Path, is_raw: bool) -> io::Result<Self> {
        let metadata = path.metadata()?;
        let kind = metadata.file_type();
        if kind.is_dir() {
            return Err(Errno::ISDIR.into());
        }

        // An empty volume is the right copy of /dev/null and /dev/zero.
        let is_blank = [3, 5].map(|minor| rustix::fs::makedev(1, minor)).contains(&metadata.rdev());
        if kind.is_fifo() || (kind.is_char_device() && !is_blank) {
            let advice = "create the volume with a size, export it, and copy with `nbdcopy - ADDRESS`";
            return Err(io::Error::other(format!("a pipe or a character device has no length; {advice}")));
        }

        let mut file = File::open(path)?;
        let mut head = Vec::new();
        (&file).take(container::HEAD).read_to_end(&mut head)?;
        if !is_raw && let Some(advice) = container::advice(&head) {
            return Err(io::Error::other(advice));
        }

        // The metadata of a block device has no length.
        let len = file.seek(io::SeekFrom::End(0))?;
        Ok(Self::File { file: Arc::new(file), len })
    }

    fn size(&self) -> u64 {
        match self {
            Self::File { len, .. } => len.next_multiple_of(SECTOR),
            Self::Volume(found) => found.volume.size,
        }
    }
}

impl Target for OpenVolume {
    async fn write(&self, run: Run) -> io::Result<()> {
        Disk::write(self, run.offset, run.data).await
    }

    async fn clear(&self) -> io::Result<()> {
        self.zero(0, self.size()).await
    }
}

/// The data of the first piece from `offset` on that is not all a hole, and the end of that piece.
fn read_piece(file: &File, offset: u64, len: u64) -> io::Result<Option<(Patch, u64)>> {
    let start = match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => len,
        // A block device knows no holes.
        Err(Errno::INVAL) => offset,
        found => found?,
    };
    if start >= len {
        return Ok(None);
    }
    let end = len.min(start + MAX_IO as u64);
    let mut data = vec![0; (end - start) as usize];
    file.read_exact_at(&mut data, start)?;
    Ok(Some((Patch::filling(start, data.into()), end)))
}

async fn fill(cluster: &Cluster, volume: &Found<'_>, source: &Source<'_>) -> Result<()> {
    let disk = OpenVolume::open_as(cluster, volume, false, &format!("{FILLER} in process")).await?;
    let copy = async {
        match source {
            Source::Volume(found) => snapshot::copy(cluster, found, &disk).await,
            Source::File { file, len } => {
                let patches = stream::try_unfold(0, |offset| {
                    let (file, len) = (file.clone(), *len);
                    blocking(move || read_piece(&file, offset, len))
                });
                let runs = patches.map_ok(|patch| stream::iter(patch.runs).map(Ok)).try_flatten();
                Ok(runs.try_for_each_concurrent(WRITES, |run| Target::write(&disk, run)).await?)
            }
        }
    };
    tokio::select! { copied = copy => copied?, () = disk.watch(cluster) => {} }
    disk.close().await
}

/// Makes a volume on the command's three nodes. `catch_stop` is called only if there is a source. A volume that could not be filled is
/// deleted, and one whose command was killed stays unfinished, so that nobody takes it for complete.
pub async fn create<F: Future<Output = ()>>(
    cluster: &Cluster,
    options: CreateOptions,
    catch_stop: impl FnOnce() -> Result<F>,
) -> Result<()> {
    let survey;
    let source = match (&options.from_file, &options.from_volume) {
        (Some(path), _) => {
            Some(Source::open(path, options.raw).with_context(|| format!("cannot read {}", path.display()))?)
        }
        (None, Some(name)) => {
            survey = cluster.survey().await.answered()?;
            let found = survey.find(name)?;
            snapshot::check_source(cluster, &found).await?;
            Some(Source::Volume(found))
        }
        (None, None) => None,
    };
    let least = source.as_ref().map_or(0, Source::size);
    let bytes =
        check_volume_size(options.size.unwrap_or(least)).map_err(|why| anyhow!("the source is empty; {why}"))?;
    ensure!(bytes >= least, "the source needs a volume of at least {least} bytes");
    let name = &options.name;
    let id = create_empty(cluster, name, bytes, source.is_some()).await?;
    if let Some(source) = source {
        let stop = catch_stop()?;
        let survey = cluster.survey().await;
        let found = survey.find(&format!("{:016x}", id.volume))?;
        let filled = tokio::select! {
            filled = fill(cluster, &found, &source) => filled,
            () = stop => Err(anyhow!("interrupted")),
        };
        if let Err(error) = filled {
            let remove = async |address: &String| cluster.node(address)?.remove(id).await;
            let is_gone = join_all(cluster.addresses.iter().map(remove)).await.iter().all(Result::is_ok);
            let advice = if is_gone { "so it is deleted again" } else { "so delete it with --force" };
            return Err(error.context(format!("cannot fill {name}, {advice}")));
        }
    }
    say(format!("created {name} with {}", size(bytes)));
    Ok(())
}

async fn create_empty(cluster: &Cluster, name: &str, bytes: u64, is_unfinished: bool) -> Result<VolumeId> {
    ensure!(cluster.addresses.len() == 3, "a volume lives on three nodes: give exactly three with --nodes");
    let (answers, mut nodes) =
        (join_all(cluster.addresses.iter().map(|address| cluster.describe(address))).await, Vec::new());
    for (address, info) in cluster.addresses.iter().zip(answers) {
        nodes.push((
            address,
            info.with_context(|| format!("all three nodes must answer, but {address} does not; check --nodes"))?,
        ));
    }
    // Of two commands that race for a name, one wins if both ask in the same order.
    nodes.sort_by_key(|(_, info)| info.node);
    for pair in nodes.windows(2) {
        let ((a, first), (b, second)) = (&pair[0], &pair[1]);
        ensure!(first.node != second.node, "{a} and {b} are the same node");
        ensure!(
            first.cluster == second.cluster,
            "{a} belongs to the cluster {}, and {b} to {}",
            first.cluster,
            second.cluster
        );
    }
    let mut existing = nodes.iter().flat_map(|(_, info)| &info.replicas).flat_map(|replica| &replica.volume);
    ensure!(existing.all(|volume| volume.name != name), "there is already a volume named {name}");

    let volume = Identity { id: unique(), name: name.to_owned(), size: bytes, is_unfinished };
    let mut members = Vec::new();
    let id = VolumeId { volume: volume.id };
    for (address, _) in &nodes {
        match cluster.node(address)?.reserve(volume.clone()).await {
            Ok(member) => members.push(Member { address: (*address).clone(), ..member.into_message() }),
            Err(status) => {
                for (reserved, _) in &nodes[..=members.len()] {
                    let _ = cluster.node(reserved)?.remove(id).await;
                }
                bail!("{address} cannot make a replica: {status}");
            }
        }
    }
    // The node that starts the group becomes its first leader, so that choice spreads the load.
    let first = cluster.node(nodes[(volume.id % 3) as usize].0)?;
    let unfinished = || {
        format!(
            "{name} exists, but has no leader; check that the nodes reach each other at these addresses, or delete it with --force"
        )
    };
    first.initialize(InitializeRequest { volume: volume.id, members }).await.with_context(unfinished)?;
    let survey = cluster.survey().await;
    cluster
        .leader(&survey.find(&format!("{:016x}", volume.id))?)?
        .inspect(id)
        .timeout(PATIENCE)
        .await
        .with_context(unfinished)?;
    Ok(id)
}
