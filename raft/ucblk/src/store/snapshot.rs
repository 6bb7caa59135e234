//! A snapshot is the last checkpoint and the live image, so taking one copies nothing.
//!
//! The image may be newer than the checkpoint. The receiver repairs that by applying the entries after the checkpoint, because entries
//! only overwrite, and it answers reads only as a leader that has applied them all.
//!
//! The first piece has the form of the file `state`. Each other one has a CRC32C of its rest in 4 bytes, an offset in 8 bytes, both
//! little-endian, and data. Blocks of zeroes in it become holes, unless it has nothing else. So zeroes that were written stay allocated.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;
use ucrpc_openraft::{Pieces, SnapshotData};

use super::file::blocking;
use super::image::{Image, Rest};
use super::room::Room;
use super::sparse::{is_zero, runs};
use super::state;
use crate::machine::{Machine, check_range};
use crate::proto::{Identity, State};
use crate::types::{MAX_IO, damaged};

const HEAD: usize = 12;

/// The receiver syncs this often. A sync of gigabytes would hold up the logs of other volumes.
const SYNC_BYTES: u64 = 32 << 20;

#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(super) machine: Machine,
    pub(super) image: Arc<Image>,
    pub(super) home: Arc<Home>,
}

/// What a replica needs to send and to receive snapshots.
pub(crate) struct Home {
    pub(crate) volume: Identity,
    pub(super) folder: PathBuf,
    pub(super) shared: Arc<Transfers>,
    /// The highest N of a file `data.N` so far.
    pub(super) last_image: AtomicU64,
    /// Snapshots that have begun to arrive.
    pub(crate) transfers: AtomicU64,
    /// The bytes of room that were missing for the last one.
    pub(crate) lacking: AtomicU64,
    /// The bytes so far, while one arrives.
    pub(crate) receiving: Mutex<Option<u64>>,
}

/// What the transfers of a node share.
pub(crate) struct Transfers {
    /// Limits the images that it sends.
    pub(crate) pace: Pace,
    /// Locked while an image arrives. Two at once would count on the same room.
    intake: tokio::sync::Mutex<()>,
}

impl Transfers {
    pub(crate) fn new(rate: u64) -> Self {
        Self { pace: Pace::new(rate), intake: ().into() }
    }
}

/// Keeps its users together below a number of bytes per second.
pub(crate) struct Pace {
    rate: u64,
    free_at: tokio::sync::Mutex<Instant>,
}

impl Pace {
    pub(crate) fn new(rate: u64) -> Self {
        Self { rate, free_at: Instant::now().into() }
    }

    /// A wait that is cancelled costs the others nothing.
    pub(crate) async fn wait(&self, bytes: usize) {
        let called = Instant::now();
        let mut free_at = self.free_at.lock().await;
        let turn = called.max(*free_at);
        if turn > Instant::now() {
            tokio::time::sleep_until(turn).await;
        }
        *free_at = turn + Duration::from_secs_f64(bytes as f64 / self.rate as f64);
    }
}

/// Fills in the head of a piece.
fn seal(offset: u64, mut piece: Vec<u8>) -> Bytes {
    piece[4..HEAD].copy_from_slice(&offset.to_le_bytes());
    let crc = crc32c::crc32c(&piece[4..]);
    piece[..4].copy_from_slice(&crc.to_le_bytes());
    piece.into()
}

/// Cuts an image into pieces.
struct Cutter {
    image: Arc<Image>,
    rest: Range<u64>,
    /// The last allocated range that was looked up. Finding its end is slow in a large file.
    extent: Range<u64>,
}

impl Cutter {
    /// The next piece of data without the zeroes at its end, and then one for each allocated range of zeroes in it.
    fn next(&mut self) -> io::Result<Option<Vec<Bytes>>> {
        let Some(range) = self.image.next_piece(self.rest.clone())? else { return Ok(None) };
        self.rest.start = range.end;
        let mut piece = [&[0; HEAD][..], &self.image.read(range.clone())?].concat();
        let mut pieces = Vec::new();
        let mut len = 0;
        for (run, is_zero) in runs(&piece[HEAD..]) {
            match is_zero {
                true => self.add_zeroes(range.start + run.start as u64..range.start + run.end as u64, &mut pieces)?,
                false => len = run.end,
            }
        }
        piece.truncate(HEAD + len);
        pieces.insert(0, seal(range.start, piece));
        Ok(Some(pieces))
    }

    fn add_zeroes(&mut self, mut run: Range<u64>, pieces: &mut Vec<Bytes>) -> io::Result<()> {
        while !run.is_empty() {
            if run.start >= self.extent.end {
                self.extent = self.image.next_extent(run.start)?;
            }
            let part = run.start.max(self.extent.start)..run.end.min(self.extent.end);
            // A file system that cannot find holes reports all of a sparse file as allocated.
            if part.is_empty() || self.extent.end - self.extent.start > self.image.allocated() {
                break;
            }
            pieces.push(seal(part.start, vec![0; HEAD + (part.end - part.start) as usize]));
            run.start = part.end;
        }
        Ok(())
    }
}

/// The offset and the data of a piece.
pub(super) fn parse_piece<'a>(volume: &Identity, piece: &'a [u8]) -> io::Result<(u64, &'a [u8])> {
    let checked = piece.split_first_chunk().filter(|(crc, rest)| u32::from_le_bytes(**crc) == crc32c::crc32c(rest));
    let (offset, data) =
        checked.and_then(|(_, rest)| rest.split_first_chunk()).ok_or_else(|| damaged("a piece is damaged"))?;
    let offset = u64::from_le_bytes(*offset);
    check_range(volume.size, offset, data.len() as u64, MAX_IO as u64).map_err(damaged)?;
    Ok((offset, data))
}

fn write_piece(image: &Image, volume: &Identity, piece: &[u8]) -> io::Result<()> {
    let (offset, data) = parse_piece(volume, piece)?;
    if is_zero(data) { image.write(offset, data, Rest::Checked) } else { image.write_sparsely(offset, data) }
}

impl Home {
    /// Makes an empty image, which is deleted with its last reference unless it is kept. It blocks.
    pub(super) fn new_image(&self, size: u64) -> io::Result<Image> {
        Image::create(&self.folder, self.last_image.fetch_add(1, Ordering::Relaxed) + 1, size)
    }

    /// Fails unless `bytes` more fit into the folder. A transfer that filled the disk would stop the node's other replicas.
    fn check_room(&self, folder: &File, bytes: u64) -> io::Result<()> {
        let lacking = bytes.saturating_sub(Room::of(folder).bytes);
        self.lacking.store(lacking, Ordering::Relaxed);
        if lacking > 0 {
            return Err(io::Error::other(format!(
                "the image of {} needs {lacking} more bytes of room",
                self.volume.name
            )));
        }
        Ok(())
    }
}

/// Ends the display of a transfer, also if its future is dropped.
struct Receiving<'a>(&'a Home);

impl Drop for Receiving<'_> {
    fn drop(&mut self) {
        *self.0.receiving.lock().unwrap() = None;
    }
}

impl SnapshotData for Snapshot {
    type Receiver = Arc<Home>;

    fn into_pieces(self) -> Pieces {
        let Self { machine, image, home } = self;
        let first = State {
            volume: Some(home.volume.clone()),
            machine: Some((&machine).into()),
            image_bytes: Some(image.allocated()),
            ..State::default()
        };
        let cutter = Cutter { image, rest: 0..home.volume.size, extent: 0..0 };
        let batches = stream::try_unfold(cutter, move |mut cutter| {
            let shared = home.shared.clone();
            async move {
                let Some((pieces, cutter)) =
                    blocking(move || Ok(cutter.next()?.map(|pieces| (pieces, cutter)))).await?
                else {
                    return io::Result::Ok(None);
                };
                shared.pace.wait(pieces.iter().map(Bytes::len).sum()).await;
                Ok(Some((stream::iter(pieces).map(Ok), cutter)))
            }
        });
        let rest = batches.try_flatten();
        stream::iter([Ok(state::encode(&first).into())]).chain(rest).boxed()
    }

    async fn from_pieces(home: &Arc<Home>, mut pieces: Pieces) -> io::Result<Self> {
        let first = state::decode(&pieces.try_next().await?.unwrap_or_default())?;
        if first.volume.as_ref() != Some(&home.volume) {
            return Err(damaged("the snapshot is of another volume"));
        }
        // A node of 89063b0 does not say how much it sends, and would repeat a refused transfer without a pause.
        let intake = first.image_bytes.map(|_| home.shared.intake.try_lock());
        let _intake = intake.transpose().map_err(|_| io::Error::other("the node is receiving another image"))?;
        let path = home.folder.clone();
        let folder = blocking(move || File::open(path)).await?;
        home.check_room(&folder, first.image_bytes.unwrap_or(0))?;
        let here = home.clone();
        let image = Arc::new(blocking(move || here.new_image(here.volume.size)).await?);
        tracing::info!("receiving the image of {}", home.volume.name);
        home.transfers.fetch_add(1, Ordering::Relaxed);
        let (_receiving, mut bytes) = (Receiving(home), 0);
        while let Some(piece) = pieces.try_next().await? {
            home.check_room(&folder, piece.len() as u64)?;
            let (image, here, before) = (image.clone(), home.clone(), bytes);
            bytes += piece.len() as u64;
            *home.receiving.lock().unwrap() = Some(bytes);
            let is_due = before / SYNC_BYTES < bytes / SYNC_BYTES;
            blocking(move || {
                write_piece(&image, &here.volume, &piece).and_then(|()| if is_due { image.sync() } else { Ok(()) })
            })
            .await?;
        }
        tracing::info!("the image of {} has arrived, with {bytes} bytes", home.volume.name);
        Ok(Self { machine: first.machine.unwrap_or_default().into(), image, home: home.clone() })
    }
}
