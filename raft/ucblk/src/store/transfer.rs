//! How a snapshot of raft travels to another replica.
//!
//! The first piece has the form of the file `state`. If it names a revision, the others are patches for the receiver's own image.
//! Otherwise they are a whole image, which the receiver writes next to its own, because that is unusable.
//!
//! To compare their images, both nodes read at up to four times `--transfer-rate`. After an interruption they compare again, so nothing
//! that has arrived is sent twice. If the receiver has run out of room, the next attempt sends the holes first. A node receives one
//! image at a time, and the others wait for their turn.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use openraft::LogIdOptionExt;
use ucrpc_openraft::{Pieces, SnapshotData};

use super::delta::Differ;
use super::file::blocking;
use super::image::{Image, PIECE};
use super::room::Room;
use super::snapshot::{Cutter, Home, Snapshot, write_piece};
use super::state;
use super::volume::Volume;
use crate::machine::{Machine, check_volume_size};
use crate::proto::{Patch, State};
use crate::types::damaged;

/// The receiver syncs this often. A sync of gigabytes would hold up the logs of other volumes.
const SYNC_BYTES: u64 = 32 << 20;

/// Both sides read their images at up to this multiple of the transfer rate, to compare them.
const READ_FACTOR: usize = 4;

fn patches(differ: Differ, home: Arc<Home>) -> Pieces {
    let patches = stream::try_unfold((differ, home), |(mut differ, home)| async move {
        // An empty patch is sent too, so that a transfer without differences does not count as stalled.
        let Some(patch) = differ.next().await?.map(|patch| patch.seal()) else { return Ok(None) };
        home.shared.pace.wait(patch.len().max(PIECE as usize / READ_FACTOR)).await;
        Ok(Some((patch, (differ, home))))
    });
    patches.boxed()
}

fn whole(cutter: Cutter, home: Arc<Home>) -> Pieces {
    let batches = stream::try_unfold((cutter, home), |(mut cutter, home)| async move {
        let next = blocking(move || Ok(cutter.next()?.map(|pieces| (pieces, cutter)))).await?;
        let Some((pieces, cutter)) = next else { return io::Result::Ok(None) };
        home.shared.pace.wait(pieces.iter().map(Bytes::len).sum()).await;
        Ok(Some((stream::iter(pieces).map(Ok), (cutter, home))))
    });
    batches.try_flatten().boxed()
}

/// Fails unless `bytes` more fit into the folder. A transfer that filled the disk would stop the node's other replicas.
fn check_room(home: &Home, folder: &File, bytes: u64) -> io::Result<()> {
    let lacking = bytes.saturating_sub(Room::of(folder).bytes);
    home.lacking.store(lacking, Ordering::Relaxed);
    if lacking > 0 {
        return Err(io::Error::other(format!("the image of {} needs {lacking} more bytes of room", home.name)));
    }
    Ok(())
}

/// The room that a patch takes, at most: that of its runs of data, unless they only overwrite.
fn growth(image: &Image, patch: &Patch) -> io::Result<u64> {
    let mut bytes = 0;
    for run in &patch.runs {
        let len = run.data.len() as u64;
        bytes += image.map(run.offset..run.offset + len, usize::MAX / 2)?.iter().step_by(2).sum::<u64>();
    }
    Ok(bytes)
}

/// Ends the display of a transfer, also if its future is dropped.
struct Receiving<'a>(&'a Home);

impl Drop for Receiving<'_> {
    fn drop(&mut self) {
        *self.0.receiving.lock().unwrap() = None;
    }
}

/// Passes each piece and `state` to `write`, which may block.
async fn receive<S: Send + 'static>(
    home: &Home,
    image: &Arc<Image>,
    mut pieces: Pieces,
    mut state: S,
    write: impl Fn(&mut S, Bytes) -> io::Result<()> + Copy + Send + 'static,
) -> io::Result<S> {
    tracing::info!("receiving the image of {}", home.name);
    home.transfers.fetch_add(1, Ordering::Relaxed);
    let _receiving = Receiving(home);
    let mut bytes = 0;
    while let Some(piece) = pieces.try_next().await? {
        let len = piece.len() as u64;
        let is_due = bytes / SYNC_BYTES < (bytes + len) / SYNC_BYTES;
        bytes += len;
        *home.receiving.lock().unwrap() = Some(bytes);
        home.received.fetch_add(len, Ordering::Relaxed);
        let image = image.clone();
        state = blocking(move || {
            write(&mut state, piece)?;
            if is_due { image.sync().map(|()| state) } else { Ok(state) }
        })
        .await?;
    }
    tracing::info!("the image of {} has arrived, with {bytes} bytes", home.name);
    Ok(state)
}

/// The size of the sender's image.
fn size_of(first: &State) -> io::Result<u64> {
    check_volume_size(first.volume.as_ref().map_or(0, |volume| volume.size)).map_err(damaged)
}

async fn receive_whole(home: &Arc<Home>, folder: File, first: &State, pieces: Pieces) -> io::Result<Arc<Image>> {
    check_room(home, &folder, first.image_bytes())?;
    let (here, size) = (home.clone(), size_of(first)?);
    let image = Arc::new(blocking(move || here.new_image(size)).await?);
    receive(home, &image, pieces, (home.clone(), folder, image.clone()), |(home, folder, image), piece| {
        check_room(home, folder, piece.len() as u64)?;
        write_piece(image, &piece)
    })
    .await?;
    Ok(image)
}

async fn receive_patches(volume: &Volume, folder: File, first: &State, pieces: Pieces) -> io::Result<Arc<Image>> {
    let home = volume.home();
    let own = volume.live().image.clone();
    check_room(home, &folder, first.image_bytes().saturating_sub(own.allocated()))?;
    let entries = Machine::from(first.machine.clone().unwrap_or_default()).meta.last_log_id.next_index();
    let (here, revision, size) = (volume.clone(), first.revision(), size_of(first)?);
    let Some(intake) = blocking(move || here.begin_intake(revision, entries, size)).await? else {
        return Ok(own);
    };
    let image = intake.image.clone();
    let (.., intake) =
        receive(home, &image, pieces, (home.clone(), folder, intake), |(home, folder, intake), piece| {
            let patch = Patch::unseal(intake.image.size(), &piece)?;
            // Finding holes is slow in a large file.
            let is_close = Room::of(folder).bytes < piece.len() as u64;
            check_room(home, folder, if is_close { growth(&intake.image, &patch)? } else { 0 })?;
            intake.apply(patch)
        })
        .await?;
    intake.finish().map(|()| image)
}

impl SnapshotData for Snapshot {
    type Receiver = Volume;

    fn into_pieces(self) -> Pieces {
        let Self { machine, image, home, base } = self;
        let size = image.size();
        let first = State {
            volume: Some(home.identity(size)),
            machine: Some((&machine).into()),
            image_bytes: Some(image.allocated()),
            revision: base.as_ref().map(|base| base.revision),
            ..State::default()
        };
        let rest = match base {
            Some(base) => {
                let missed = home.changes.lock().unwrap().since(base.applied);
                patches(Differ::new(image, size, base, missed), home)
            }
            None => whole(Cutter::new(image, size), home),
        };
        stream::iter([Ok(state::encode(&first).into())]).chain(rest).boxed()
    }

    async fn from_pieces(volume: &Volume, mut pieces: Pieces) -> io::Result<Self> {
        let home = volume.home();
        let first = state::decode(&pieces.try_next().await?.unwrap_or_default())?;
        if first.volume != Some(home.identity(size_of(&first)?)) {
            return Err(damaged("the snapshot is of another volume"));
        }
        let _turn =
            home.shared.intake.try_lock().map_err(|_| io::Error::other("the node is receiving another image"))?;
        let path = home.folder.path().to_owned();
        let folder = blocking(move || File::open(path)).await?;
        let image = match first.revision {
            Some(_) => receive_patches(volume, folder, &first, pieces).await?,
            None => receive_whole(home, folder, &first, pieces).await?,
        };
        Ok(Self { machine: first.machine.unwrap_or_default().into(), image, home: home.clone(), base: None })
    }
}
