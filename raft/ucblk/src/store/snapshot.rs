//! A snapshot is the last checkpoint and the live image, so taking one copies nothing.
//!
//! The image may be newer than the checkpoint. The receiver repairs that by applying the entries after the checkpoint, because entries
//! only overwrite, and it answers reads only as a leader that has applied them all.
//!
//! The first piece has the form of the file `state`. Each other one has a CRC32C of its rest in 4 bytes, an offset in 8 bytes, both
//! little-endian, and data.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;
use ucrpc_openraft::{Pieces, SnapshotData};

use super::file::blocking;
use super::image::{Image, is_zero};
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
    pub(super) pace: Arc<Pace>,
    /// The highest N of a file `data.N` so far.
    pub(super) last_image: AtomicU64,
    /// Snapshots that have begun to arrive.
    pub(crate) transfers: AtomicU64,
    /// The bytes so far, while one arrives.
    pub(crate) receiving: Mutex<Option<u64>>,
}

/// Keeps its users together below a number of bytes per second.
pub(crate) struct Pace {
    pub(crate) rate: u64,
    free_at: Mutex<Instant>,
}

impl Pace {
    pub(crate) fn new(rate: u64) -> Self {
        Self { rate, free_at: Instant::now().into() }
    }

    pub(crate) async fn wait(&self, bytes: usize) {
        let turn = {
            let mut free_at = self.free_at.lock().unwrap();
            let turn = Instant::now().max(*free_at);
            *free_at = turn + Duration::from_secs_f64(bytes as f64 / self.rate as f64);
            turn
        };
        tokio::time::sleep_until(turn).await;
    }
}

/// Reads the next piece from `offset` on, and returns it with its end. Zeroes at its end are left out.
fn read_piece(image: &Image, offset: u64, size: u64) -> io::Result<Option<(Bytes, u64)>> {
    let Some(range) = image.next_piece(offset..size)? else { return Ok(None) };
    let mut piece = vec![0; HEAD + (range.end - range.start) as usize];
    image.read(range.start, &mut piece[HEAD..])?;
    let zeroes: usize = piece[HEAD..].rchunks(4096).take_while(|block| is_zero(block)).map(<[u8]>::len).sum();
    piece.truncate(piece.len() - zeroes);
    piece[4..HEAD].copy_from_slice(&range.start.to_le_bytes());
    let crc = crc32c::crc32c(&piece[4..]);
    piece[..4].copy_from_slice(&crc.to_le_bytes());
    Ok(Some((piece.into(), range.end)))
}

/// The offset and the data of a piece.
pub(super) fn parse_piece<'a>(volume: &Identity, piece: &'a [u8]) -> io::Result<(u64, &'a [u8])> {
    let checked = piece.split_first_chunk().filter(|(crc, rest)| u32::from_le_bytes(**crc) == crc32c::crc32c(rest));
    let (offset, data) =
        checked.and_then(|(_, rest)| rest.split_first_chunk()).ok_or_else(|| damaged("a piece is damaged"))?;
    let offset = u64::from_le_bytes(*offset);
    check_range(volume, offset, data.len() as u64, MAX_IO as u64).map_err(damaged)?;
    Ok((offset, data))
}

/// Leaves holes where the piece has zeroes.
fn write_piece(image: &Image, volume: &Identity, piece: &[u8]) -> io::Result<()> {
    let (mut offset, mut data) = parse_piece(volume, piece)?;
    while let Some(is_hole) = data.chunks(4096).next().map(is_zero) {
        let len = data.chunks(4096).take_while(|block| is_zero(block) == is_hole).map(<[u8]>::len).sum();
        if !is_hole {
            image.write(offset, &data[..len])?;
        }
        (offset, data) = (offset + len as u64, &data[len..]);
    }
    Ok(())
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
        let first = State { volume: Some(home.volume.clone()), machine: Some((&machine).into()), ..State::default() };
        let rest = stream::try_unfold(0, move |offset| {
            let (image, size, pace) = (image.clone(), home.volume.size, home.pace.clone());
            async move {
                let next = blocking(move || read_piece(&image, offset, size)).await?;
                pace.wait(next.as_ref().map_or(0, |(piece, _)| piece.len())).await;
                Ok(next)
            }
        });
        stream::iter([Ok(state::encode(&first).into())]).chain(rest).boxed()
    }

    async fn from_pieces(home: &Arc<Home>, mut pieces: Pieces) -> io::Result<Self> {
        let first = state::decode(&pieces.try_next().await?.unwrap_or_default())?;
        if first.volume.as_ref() != Some(&home.volume) {
            return Err(damaged("the snapshot is of another volume"));
        }
        tracing::info!("receiving the image of {}", home.volume.name);
        home.transfers.fetch_add(1, Ordering::Relaxed);
        let (number, here) = (home.last_image.fetch_add(1, Ordering::Relaxed) + 1, home.clone());
        let image = Arc::new(blocking(move || Image::create(&here.folder, number, here.volume.size)).await?);
        let (_receiving, mut bytes) = (Receiving(home), 0);
        while let Some(piece) = pieces.try_next().await? {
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
