//! Ranges of files as attachments.
//!
//! A block is read on one of the threads of `jobs`, into a buffer of the pool, and then travels like any other attachment. `shares` limits the
//! blocks that wait for each client, and `disk` has the system calls.

pub(crate) mod disk;
mod jobs;
mod shares;

use std::fs::File;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::jobs::Job;
pub use self::jobs::{FileJob, on_file_thread, run_file_jobs_with};
pub use self::shares::file_bytes_held;
pub(crate) use self::shares::{Charge, Client};
use crate::call::CallContext;
use crate::wire::Segments;
use crate::{Code, Status};

/// The longest attachment that brpc's protocol can describe.
const LONGEST: u64 = i32::MAX as u64;

/// Bytes of a file that are still to be read.
///
/// | to send | write |
/// |---|---|
/// | one block in a response | [`cx.attach_file(range).await?`](CallContext::attach_file) |
/// | one block in a request, or in a stream's message | [`range.read().await?`](Self::read), which is an attachment |
/// | any length, in either direction | [`range.into_stream()`](Self::into_stream) |
///
/// Up to 16 threads of the process do the reading, so no dispatcher waits for a disk, and no runtime is needed. They read into ucrpc's own
/// buffers, which are registered for RDMA once. They neither use nor move the file's position, so calls can share one `Arc<File>`.
///
/// # Examples
///
/// ```
/// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
/// # use api::*;
/// # use std::fs::File;
/// # use ucrpc_rpc::{CallContext, FileRange, Status, Streaming};
/// struct Manifest;
///
/// impl Words for Manifest {
///     async fn split(&self, _cx: &mut CallContext, _request: Text) -> Result<Streaming<Text>, Status> {
///         Ok(FileRange::new(File::open("Cargo.toml")?, ..).into_stream())
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = start(WordsServer::new(Manifest));
/// # let client = WordsClient::connect(server.address()).await?;
/// # let path = std::env::temp_dir().join(format!("ucrpc-manifest-{}", std::process::id()));
/// let copy = File::create(&path)?;
/// client.split(Text::default()).await?.write_to(&copy, 0).await?;
/// assert_eq!(std::fs::read(&path)?, std::fs::read("Cargo.toml")?);
/// # Ok(std::fs::remove_file(path)?) }
/// ```
#[derive(Debug, Clone)]
pub struct FileRange {
    file: Arc<File>,
    start: u64,
    /// `None` stands for the file's end.
    end: Option<u64>,
}

impl FileRange {
    /// The bytes of `file` in `range`. A range without an end reaches as far as the file does when the reading begins.
    pub fn new(file: impl Into<Arc<File>>, range: impl RangeBounds<u64>) -> Self {
        let start = match range.start_bound() {
            Bound::Included(&start) => start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => Some(last.saturating_add(1)),
            Bound::Excluded(&end) => Some(end),
            Bound::Unbounded => None,
        };
        Self { file: file.into(), start, end }
    }

    /// Reads the whole range into one buffer.
    ///
    /// This takes the memory at once. If a client chooses the range, use [`CallContext::attach_file`] or [`Self::into_stream`], which limit that.
    ///
    /// # Errors
    ///
    /// | kind | cause |
    /// |---|---|
    /// | `OutOfRange` | The range goes beyond the file's end. |
    /// | `DataLoss` | The file has shrunk while it was read. |
    /// | `InvalidArgument` | The range ends before it starts, or it has no end and the file is not a regular one. |
    /// | `ResourceExhausted` | The range has 2 GiB or more. |
    /// | `Internal` | The system has reported an error, which the text names. |
    pub async fn read(self) -> Result<Bytes, Status> {
        self.read_for(None, LONGEST).await
    }

    async fn read_for(mut self, client: Option<Client>, limit: u64) -> Result<Bytes, Status> {
        let end = match self.end {
            Some(end) => end,
            None => *self.end.insert(self.check().await?.end),
        };
        let len = end.saturating_sub(self.start);
        if len > limit {
            let text = format!(
                "the range of the file has {len} bytes, which do not fit into one message of {limit}: send it as a stream"
            );
            return Err(Status::new(Code::EMSGSIZE, text));
        }
        let charge = match client {
            Some(client) => Some(client.charge(len).await),
            None => None,
        };
        Job::run(move |_| disk::read(&self.file, disk::check_range(&self.file, self.start, self.end)?, charge)).await
    }

    /// Compares the range with the file, and finds its end.
    pub(crate) fn check(&self) -> Job<Range<u64>> {
        let Self { file, start, end } = self.clone();
        Job::run(move |_| disk::check_range(&file, start, end))
    }

    /// Reads a part of the range that [`Self::check`] has returned.
    pub(crate) fn read_block(&self, block: Range<u64>, charge: Option<Charge>) -> Job<Bytes> {
        let file = self.file.clone();
        Job::run(move |_| disk::read(&file, block, charge))
    }
}

impl CallContext {
    /// Reads a range of a file, and makes it the response's attachment.
    ///
    /// The blocks that a process has read and not yet sent take 64 MiB at most, which its connections share equally. Beyond that, each
    /// connection may have 2 MiB, or one block of any length. So this waits until enough of the caller's own blocks have left, and never for
    /// another client. Do not keep the attachment, because it counts for as long as it exists.
    ///
    /// # Errors
    ///
    /// As [`FileRange::read`]. `ResourceExhausted` also means that the range is longer than the server's `max_message`.
    pub async fn attach_file(&mut self, range: FileRange) -> Result<(), Status> {
        // An earlier block would count against the wait for this one.
        self.set_attachment(Segments::new());
        let limit = self.peer().max_response().min(LONGEST);
        let block = range.read_for(self.peer().observer().and_then(Client::of), limit).await?;
        self.set_attachment(block);
        Ok(())
    }
}
