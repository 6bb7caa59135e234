//! `snapshot`: copies a volume as it was at one moment, while it is in use.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use ucrpc::{Code, Streaming};

use super::text::{say, size};
use crate::cluster::{Cluster, Found, PATIENCE};
use crate::proto::change::Kind;
use crate::proto::{Change, Checksum, Identity, Patch, Proposal, Role, Run, SnapshotPart, SnapshotRequest, VolumeId};
use crate::store::file::{blocking, sync_directory};

/// The writes that a copy has under way, of up to 1 MiB each.
pub(super) const WRITES: usize = 32;

/// A node that sends nothing for this long is given up.
const STALLED: Duration = Duration::from_secs(120);

/// The pause before a node is asked again that was sending too many other snapshots.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// What a volume is copied to. It begins as all zeroes.
pub(super) trait Target {
    async fn write(&self, run: Run) -> io::Result<()>;
    /// Makes it all zeroes again.
    async fn clear(&self) -> io::Result<()>;
}

/// Fails if the volume is unfinished, before the caller has made a file or a clone for it.
pub(super) async fn check_source(cluster: &Cluster, found: &Found<'_>) -> Result<()> {
    let info = cluster.leader(found)?.inspect(VolumeId { volume: found.volume.id }).timeout(PATIENCE).await;
    let ownership = info.context("the volume has no leader")?.into_message().ownership.unwrap_or_default();
    Ok(ownership.check_finished(&found.volume.name)?)
}

/// Copies from a follower, so that writers do not wait for the blocks that it sets aside. If one fails, the copy begins again at the next
/// replica, and at a later moment.
pub(super) async fn copy(cluster: &Cluster, found: &Found<'_>, target: &impl Target) -> Result<()> {
    let members = found.members();
    let mut sources = found.replicas.clone();
    sources.retain(|(.., info)| members.is_voter(info.replica) && info.role() != Role::Failed);
    sources.sort_by_key(|(.., info)| (info.is_stalled, info.role() == Role::Leader, Reverse(info.applied)));

    let mut sources: VecDeque<_> = sources.into_iter().map(|(address, _, info)| (address, info, false)).collect();
    while let Some((address, info, was_busy)) = sources.pop_front() {
        if was_busy {
            tokio::time::sleep(BUSY_PAUSE).await;
        }

        // This entry changes nothing. All answered writes come before it, and so does whatever the replica's image has from a transfer or
        // from before a restart, as long as its generation is the one that it has reported.
        let change = Some(Change { kind: Some(Kind::Checksum(Checksum::default())) });
        let Identity { id: volume, size, .. } = found.volume;
        let proposed = cluster.leader(found)?.submit(Proposal { volume, change }).await;
        let index = proposed.context("the volume has no leader")?.index;
        let request = SnapshotRequest { volume, index, generation: info.generation, size };
        let source = cluster.dial(address)?;
        let failure = match source.snapshot(request).await {
            Ok(parts) => {
                say(format!("copying {} from {address}, as it is now", found.volume.name));
                let Some(failure) = receive(parts, size, target).await? else { return Ok(()) };
                target.clear().await?;
                failure
            }
            Err(status) if status.code() == Code::ELIMIT => {
                if !was_busy {
                    say(format!("{address} is busy with other snapshots"));
                }
                sources.push_back((address, info, true));
                continue;
            }
            Err(status) => status.into(),
        };
        say(format!("{address} cannot send the snapshot: {failure:#}"));
    }
    bail!("no replica of {} could send a snapshot", found.volume.name)
}

/// Returns why the node's parts have broken off, if they have. An error is the target's.
async fn receive(mut parts: Streaming<SnapshotPart>, size: u64, target: &impl Target) -> Result<Option<anyhow::Error>> {
    let mut next = async || {
        let part = tokio::time::timeout(STALLED, parts.next()).await.context("it has stalled")?.transpose()?;
        anyhow::Ok(part.map(|part| Patch::unseal(size, &part.patch)).transpose()?)
    };
    let mut failure = None;
    // The writes under way must end before the target is cleared.
    let patches = stream::unfold((&mut next, &mut failure), async |(next, failure)| {
        let patch = next().await.map_err(|error| *failure = Some(error)).ok()??;
        Some((stream::iter(patch.runs), (next, failure)))
    });
    patches.flatten().map(Ok).try_for_each_concurrent(WRITES, |run| target.write(run)).await?;
    Ok(failure)
}

/// The file under a temporary name, which is removed with this.
struct Draft {
    file: Arc<File>,
    path: PathBuf,
    size: u64,
}

impl Draft {
    /// A command locks its draft. So one without a lock is from a command that was killed, and is replaced.
    fn create(path: &Path, size: u64) -> Result<Self> {
        let lock = |file: &File| {
            let locked = file.try_lock();
            let has_name = file.metadata()?.nlink() > 0;
            ensure!(!matches!(locked, Err(TryLockError::WouldBlock)) && has_name, "another snapshot is writing it");
            Ok(locked.is_ok())
        };

        if path.symlink_metadata().is_ok_and(|old| old.is_file()) {
            let old = File::options().write(true).open(path)?;
            // On a file system without locks, the user must remove it.
            if lock(&old)? {
                fs::remove_file(path)?;
            }
        }

        let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        lock(&file)?;
        Ok(Self { file: Arc::new(file), path: path.to_owned(), size })
    }
}

impl Target for Draft {
    async fn write(&self, run: Run) -> io::Result<()> {
        let file = self.file.clone();
        blocking(move || file.write_all_at(&run.data, run.offset)).await
    }

    async fn clear(&self) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.set_len(self.size)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Writes a raw image to the new file `to`, which gets its name when it is complete and synced.
pub async fn snapshot(cluster: &Cluster, name: &str, to: &Path, stop: impl Future<Output = ()>) -> Result<()> {
    ensure!(to != Path::new("-"), "a snapshot cannot go to standard output; for a file of that name, write ./-");
    let is_new = || to.symlink_metadata().is_err();
    ensure!(is_new(), "{} exists; name a new file", to.display());
    let survey = cluster.survey().await.answered()?;
    let found = survey.find(name)?;
    check_source(cluster, &found).await?;
    let mut path = to.as_os_str().to_owned();
    path.push(".unfinished");
    let path = PathBuf::from(path);
    let draft = Draft::create(&path, found.volume.size).with_context(|| format!("cannot create {}", path.display()))?;
    let cannot = || format!("cannot write {}", to.display());
    draft.clear().await.with_context(cannot)?;
    tokio::select! {
        copied = copy(cluster, &found, &draft) => copied.with_context(cannot)?,
        () = stop => bail!("interrupted, so {} was not written", to.display()),
    }
    draft.file.sync_all().with_context(cannot)?;
    ensure!(is_new(), "{} has been created meanwhile; name a new file", to.display());
    fs::rename(&draft.path, to).with_context(cannot)?;
    sync_directory(std::path::absolute(to)?.parent().context("the file has no directory")?)?;
    say(format!("{} has the {} of {name}", to.display(), size(found.volume.size)));
    Ok(())
}
