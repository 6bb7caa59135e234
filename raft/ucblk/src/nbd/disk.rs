//! The disk, and how a request becomes calls of it.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::LazyLock;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::wire::{EIO, ENOSPC, Operation, Request, descriptor};

/// The most bytes that one call of [`Disk::read`] or [`Disk::write`] gets.
pub const MAX_PIECE: u32 = 1 << 20;
/// How many bytes of one request with `NO_HOLE` are written at a time. The request can be 4 GiB long.
const FILL_WINDOW: u32 = 8 * MAX_PIECE;

static ZEROES: LazyLock<Bytes> = LazyLock::new(|| vec![0; MAX_PIECE as usize].into());

/// A part of the disk that is all data or all a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Its length in bytes.
    pub len: u32,
    /// It takes no space, and reads as zeroes.
    pub is_hole: bool,
}

/// What the server exports.
///
/// Calls run concurrently. Their ranges are inside the disk and never empty, and have any alignment. The server polls
/// each future to its end, even if the client has gone, so each must end by itself. A change that has returned must be
/// durable, and visible to all later reads.
///
/// The client sees [`io::ErrorKind::StorageFull`] as `ENOSPC`, and any other error or a panic as `EIO`.
pub trait Disk: Send + Sync + 'static {
    /// The export's name, of at most 4,096 bytes.
    fn name(&self) -> &str;
    /// The size in bytes, a multiple of 512.
    fn size(&self) -> u64;
    /// Fails if all I/O fails from now on. It serves flush.
    fn check(&self) -> io::Result<()>;
    /// Reads exactly `len` bytes, at most [`MAX_PIECE`].
    fn read(&self, offset: u64, len: u32) -> impl Future<Output = io::Result<Bytes>> + Send;
    /// Describes the start of a range of any length, in one to `most` extents that follow each other. A hole may be called data.
    fn map(&self, offset: u64, len: u32, most: u32) -> impl Future<Output = io::Result<Vec<Extent>>> + Send;
    /// Writes at most [`MAX_PIECE`] bytes. Zeroes must take space like any other data, because `NO_HOLE` relies on it.
    fn write(&self, offset: u64, data: Bytes) -> impl Future<Output = io::Result<()>> + Send;
    /// Makes a range of any length read as zeroes, and may free its space. It serves trim and write zeroes.
    fn zero(&self, offset: u64, len: u64) -> impl Future<Output = io::Result<()>> + Send;
}

/// Why a request failed.
pub enum Failure {
    Refused(u32),
    Disk(io::Error),
}

impl Failure {
    pub fn number(&self) -> u32 {
        match self {
            Self::Refused(number) => *number,
            Self::Disk(error) if error.kind() == io::ErrorKind::StorageFull => ENOSPC,
            Self::Disk(_) => EIO,
        }
    }
}

/// The data of the reply, which only a read and block status have.
pub type Outcome = Result<Vec<Bytes>, Failure>;

/// Cuts a range into ranges of `most` bytes and a remainder.
pub fn cut(offset: u64, len: u32, most: u32) -> impl ExactSizeIterator<Item = (u64, u32)> {
    (0..len).step_by(most as usize).map(move |done| (offset + u64::from(done), most.min(len - done)))
}

/// Returns how many bytes the request counts against the limits.
pub fn cost(operation: Operation, len: u32) -> u32 {
    match operation {
        Operation::Read | Operation::Write => len,
        Operation::Fill => len.min(FILL_WINDOW),
        Operation::Zero | Operation::Map(_) => 0,
    }
}

/// Runs a request. `payload` is cut at [`MAX_PIECE`]. A long fill ends early when `give_up` returns true.
///
/// It then has no outcome, and must get no reply. QEMU repeats a request after a broken connection, but passes `ESHUTDOWN` on to its guest.
pub async fn execute(
    disk: &impl Disk,
    operation: Operation,
    Request { offset, len, .. }: Request,
    payload: Vec<Bytes>,
    give_up: impl Fn() -> bool,
) -> Option<Outcome> {
    let pieces = cut(offset, len, MAX_PIECE);
    let changed = match operation {
        Operation::Read => return Some(all(pieces.map(|(offset, len)| read(disk, offset, len))).await),
        Operation::Write => {
            all(pieces.zip(payload).map(|((offset, _), data)| write(disk, offset, data))).await.map(drop)
        }
        // Boxed, so that the tasks of reads and writes stay small.
        Operation::Map(most) => return Some(guarded(Box::pin(map(disk, offset, len, most))).await),
        Operation::Zero => guarded(Box::pin(async { disk.zero(offset, len.into()).await })).await,
        Operation::Fill => fill(disk, offset, len, give_up).await?,
    };
    Some(changed.map(|()| Vec::new()))
}

async fn fill(disk: &impl Disk, offset: u64, len: u32, give_up: impl Fn() -> bool) -> Option<Result<(), Failure>> {
    for (start, len) in cut(offset, len, FILL_WINDOW) {
        if start != offset && give_up() {
            return None;
        }
        let writes = cut(start, len, MAX_PIECE).map(|(at, len)| write(disk, at, ZEROES.slice(..len as usize)));
        if let Err(failure) = all(writes).await {
            return Some(Err(failure));
        }
    }
    Some(Ok(()))
}

async fn read(disk: &impl Disk, offset: u64, len: u32) -> io::Result<Bytes> {
    let data = disk.read(offset, len).await?;
    // A simple reply has no length, so the client would take the following replies for data.
    if data.len() != len as usize {
        return Err(io::Error::other(format!("the disk returned {} bytes instead of {len}", data.len())));
    }
    Ok(data)
}

async fn map(disk: &impl Disk, offset: u64, len: u32, most: u32) -> io::Result<Vec<Bytes>> {
    let extents = disk.map(offset, len, most).await?;
    let total: u64 = extents.iter().map(|extent| u64::from(extent.len)).sum();
    if !(1..=most as usize).contains(&extents.len())
        || total > len.into()
        || extents.iter().any(|extent| extent.len == 0)
    {
        return Err(io::Error::other("the disk returned extents that do not fit the request"));
    }
    Ok(vec![extents.iter().flat_map(|extent| descriptor(extent.len, extent.is_hole)).collect()])
}

/// Delays the call until the first poll, so that [`guarded`] covers all of it.
async fn write(disk: &impl Disk, offset: u64, data: Bytes) -> io::Result<()> {
    disk.write(offset, data).await
}

/// Runs the calls concurrently, each to its end even if another fails.
async fn all<T>(calls: impl Iterator<Item = impl Future<Output = io::Result<T>>>) -> Result<Vec<T>, Failure> {
    join_all(calls.map(guarded)).await.into_iter().collect()
}

/// A panic would drop the request's other calls, and leave the client waiting for a reply.
fn guarded<T>(call: impl Future<Output = io::Result<T>>) -> impl Future<Output = Result<T, Failure>> {
    let caught = AssertUnwindSafe(call).catch_unwind();
    caught.map(|result| result.unwrap_or_else(|_| Err(io::Error::other("the disk panicked"))).map_err(Failure::Disk))
}
