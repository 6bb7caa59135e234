//! Ranges of files as attachments.
//!
//! A block is read into a buffer of the pool, and then travels like any other attachment. A small one that is cached is read at once, and any
//! other on a thread of `jobs`. `shares` limits the blocks that wait for each client, `span` proves that they are one version, and `disk` has the
//! system calls. `target` writes what arrives and what `contents` accepts, and `replace` makes it take the place of a path. `duplicate` keeps the
//! program's locks, and `open` opens a path without a thread.

mod contents;
mod disk;
mod duplicate;
mod jobs;
mod open;
mod replace;
mod shares;
mod span;
mod target;

use std::fs::File;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::OFlags;
use ucrpc_transport::__private::Mutex;
use ucrpc_transport::__private::os::{self, DiskKind};

pub(crate) use self::contents::Contents;
use self::disk::SharedFile;
use self::jobs::Disk;
pub(crate) use self::jobs::Job;
pub use self::jobs::{FileJob, run_file_jobs_with};
use self::replace::Refusal;
pub use self::shares::file_bytes_held;
pub(crate) use self::shares::{Charge, Client, Share};
use self::span::READ_AT_ONCE;
pub(crate) use self::span::{BLOCK, Span};
pub(crate) use self::target::CallCheck;
pub use self::target::FileTarget;
use crate::call::{CallContext, Peer};
use crate::wire::Segments;
use crate::{Code, Status};

/// The items of `__private::files`.
pub(crate) mod blocking {
    pub use super::contents::typed_values;
    pub use super::disk::SharedFile;
    pub use super::duplicate::duplicate_unlocked;
    pub use super::replace::Refusal;
    pub use super::target::{CallCheck, checked_by, open_range_now, replace_now, target_of_duplicate};
    pub use super::{open_cached, open_now, range_of, run_near, snapshot};
}

/// The longest attachment that brpc's protocol can describe.
const LONGEST: u64 = i32::MAX as u64;

/// The time for which [`snapshot`] holds up an event loop. A disk with platters needs about 10 ms for a seek, and this long for 32 MiB.
const LOOP_WAIT: Duration = Duration::from_millis(200);

/// Replaces [`LOOP_WAIT`] for a block of a file that was written recently. A write to any other block would fail a late read, so the loop
/// stops waiting only if the disk seems to hang.
const STORE_WAIT: Duration = Duration::from_secs(3);

/// Bytes of a file that are still to be read.
///
/// | to send | write |
/// |---|---|
/// | one block in a response | [`cx.attach_file(range).await?`](CallContext::attach_file) |
/// | one block in a request, or in a stream's message | [`range.read().await?`](Self::read), which is an attachment |
/// | any length, in either direction | [`range.into_stream()`](Self::into_stream) |
///
/// A cached range of up to 256 KiB is read at once. Each disk has threads that read the others, so no dispatcher waits for a disk, and no
/// runtime is needed. The bytes go into ucrpc's own buffers, which are registered for RDMA once. A read neither uses nor moves the file's
/// position, so calls can share one `Arc<File>`.
///
/// A stream, or a range without an end, is what the file had at one moment or an error, unless you [allow changes](Self::allow_changes). It is
/// read twice if the file's time of modification might hide a write: on tmpfs, until 3 s after a write or until that is on the disk, and if the
/// file's status changes meanwhile. A new file that is renamed over the path changes nothing. One block with an end is read as `pread` would,
/// whatever is written meanwhile.
///
/// # Examples
///
/// ```
/// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
/// # use api::*;
/// # use ucrpc_rpc::{CallContext, FileRange, FileTarget, Status, Streaming};
/// struct Manifest;
///
/// impl Words for Manifest {
///     async fn split(&self, _cx: &mut CallContext, _request: Text) -> Result<Streaming<Text>, Status> {
///         Ok(FileRange::open("Cargo.toml", ..).await?.into_stream())
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = start(WordsServer::new(Manifest));
/// # let client = WordsClient::connect(server.address()).await?;
/// # let path = std::env::temp_dir().join(format!("ucrpc-manifest-{}", std::process::id()));
/// client.split(Text::default()).await?.save_to(FileTarget::replace(&path).await?).await?;
/// assert_eq!(std::fs::read(&path)?, std::fs::read("Cargo.toml")?);
/// # Ok(std::fs::remove_file(path)?) }
/// ```
#[derive(Debug, Clone)]
pub struct FileRange {
    file: SharedFile,
    disk: Disk,
    start: u64,
    /// `None` stands for the file's end.
    end: Option<u64>,
    allows_changes: bool,
    /// The program has opened the file, perhaps with `O_DIRECT`.
    may_be_direct: bool,
}

impl FileRange {
    /// The bytes of `file` in `range`. A range without an end reaches as far as the file does when the reading begins.
    pub fn new(file: impl Into<Arc<File>>, range: impl RangeBounds<u64>) -> Self {
        let file = file.into();
        Self::on(Disk::of(&file), SharedFile(file), range)
    }

    /// Opens `path` for reading, and returns its bytes in `range`. This takes another thread only if it might have to wait for a disk.
    ///
    /// # Errors
    ///
    /// If the file cannot be opened. The error has the path. If a handler passes it on with `?`, its caller gets `NotFound` or `Internal` without that.
    pub async fn open(path: impl AsRef<Path>, range: impl RangeBounds<u64>) -> io::Result<Self> {
        let disk = match open::open_at_once(path.as_ref()) {
            Ok((file, disk)) => {
                return Ok(Self { may_be_direct: false, ..Self::on(disk, SharedFile(Arc::new(file)), range) });
            }
            Err(disk) => disk,
        };
        let path = path.as_ref().to_owned();
        let open = Job::run(disk, move |_| Ok(open_now(&path).map_err(|refusal| refusal.naming(&path))));
        Ok(Self::new(open.await.map_err(io::Error::other)??, range))
    }

    fn on(disk: Disk, file: SharedFile, range: impl RangeBounds<u64>) -> Self {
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
        Self { file, disk, start, end, allows_changes: false, may_be_direct: true }
    }

    /// Lets the file change while it is read: a log that grows, or a store whose other ranges are written. Each block then has what the file
    /// holds when that block is read. A range without an end still ends where the file did at first, and one that is cut short still fails.
    #[must_use]
    pub fn allow_changes(self) -> Self {
        Self { allows_changes: true, ..self }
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
    /// | `Aborted` | The file has changed in another way while it was read as a stream, or as a range without an end. |
    /// | `InvalidArgument` | The range ends before it starts, or it has no end and the file has no true size. Or the file was opened with `O_DIRECT`, and the range is not aligned. |
    /// | `ResourceExhausted` | The range has 2 GiB or more. |
    /// | `Internal` | The system has reported an error, which the text names. |
    pub async fn read(self) -> Result<Bytes, Status> {
        match self.read_at_once(LONGEST) {
            Some(block) => Ok(block),
            None => Ok(self.read_whole(None, LONGEST).await?.0),
        }
    }

    /// Reads a small, cached range that has an end. The read itself shows that the file has it, and [`Self::read_whole`] explains any failure.
    fn read_at_once(&self, limit: u64) -> Option<Bytes> {
        let bytes = self.start..self.end?;
        let is_small = !bytes.is_empty() && bytes.end - bytes.start <= limit.min(READ_AT_ONCE);
        let may_wait = || self.disk.kind() == DiskKind::Other || (self.may_be_direct && os::is_direct(&self.file));
        if is_small && !may_wait() { span::read_unguarded(&self.file, &bytes) } else { None }
    }

    async fn read_whole(self, client: Option<Client>, limit: u64) -> Result<(Bytes, Option<Charge>), Status> {
        let (span, len) = match self.end {
            Some(end) => (None, end.saturating_sub(self.start)),
            None => self.find(false).await.map(|span| (Some(span.clone()), span.len()))?,
        };
        check_fits(len, limit)?;
        let charge = match client {
            Some(client) => Some(self.share_of(client).charge(len).await),
            None => None,
        };
        Ok((self.read_span(span, len).await?, charge))
    }

    pub(crate) fn share_of(&self, client: Client) -> Share {
        client.share(self.disk)
    }

    /// Compares the range with the file, and notes the version that all its blocks must have.
    pub(crate) fn find(&self, is_stream: bool) -> Job<Span> {
        let has_parts = move |span: &Span| is_stream && span.has_parts();
        if self.disk.kind() != DiskKind::Other
            && let span = self.find_now(!self.allows_changes)
            && !span.as_ref().is_ok_and(has_parts)
        {
            return Job::done(span);
        }
        self.on_thread(self.disk, move |this| {
            let span = this.find_now(!this.allows_changes)?;
            Ok(if has_parts(&span) { span.trusting(&this.file) } else { span })
        })
    }

    fn find_now(&self, is_compared: bool) -> Result<Span, Status> {
        Span::find(&self.file, self.start, self.end, is_compared)
    }

    /// Reads a block of what [`Self::find`] has returned, which has no [parts](Span::has_parts).
    pub(crate) fn read_block(&self, block: Span) -> Job<Bytes> {
        let len = block.len();
        self.read_span(Some(block), len)
    }

    /// Runs [`Span::read_part`].
    pub(crate) fn read_part(&self, part: Span) -> Job<Bytes> {
        self.on_thread(self.disk, move |this| part.read_part(&this.file))
    }

    /// Runs [`Span::confirm`].
    pub(crate) fn confirm(&self, span: Span) -> Job<Option<Span>> {
        self.on_thread(self.disk, move |this| span.confirm(&this.file))
    }

    /// Without a `span`, this reads the whole range, whose file may change.
    fn read_span(&self, span: Option<Span>, len: u64) -> Job<Bytes> {
        let span = move |this: &Self| span.clone().map_or_else(|| this.find_now(false), Ok);
        if len <= READ_AT_ONCE
            && let kind @ (DiskKind::Memory | DiskKind::Local) = self.disk.kind()
            && let Some(block) =
                span(self).map_or_else(|status| Some(Err(status)), |it| it.read_cached(&self.file, kind))
        {
            return Job::done(block);
        }
        self.on_thread(self.queue_for(len), move |this| span(this)?.read(&this.file))
    }

    fn queue_for(&self, len: u64) -> Disk {
        if len <= READ_AT_ONCE { self.disk.for_short_reads() } else { self.disk }
    }

    fn on_thread<T: Send + 'static>(
        &self,
        queue: Disk,
        work: impl FnOnce(&Self) -> Result<T, Status> + Send + 'static,
    ) -> Job<T> {
        let this = self.clone();
        Job::run(queue, move |_| {
            this.disk.learn(&this.file);
            work(&this)
        })
    }
}

/// Opens `path` for reading on this thread.
///
/// # Errors
///
/// If the system refuses.
pub fn open_now(path: &Path) -> Result<File, Refusal> {
    let file = disk::open(path, OFlags::RDONLY)?;
    Disk::of(&file).learn(&file);
    Ok(file)
}

/// Opens `path` for reading if that cannot wait for a disk.
pub fn open_cached(path: &Path) -> Option<File> {
    open::open_at_once(path).ok().map(|(file, _)| file)
}

/// Runs `work` on a thread of the disk that probably has `path`.
pub fn run_near<T: Send + 'static>(
    path: PathBuf,
    work: impl FnOnce(PathBuf) -> T + Send + 'static,
) -> impl Future<Output = Result<T, Status>> {
    Job::run(Disk::near(&path), move |_| Ok(work(path)))
}

/// As [`FileRange::new`], but this may block.
pub fn range_of(file: SharedFile, range: impl RangeBounds<u64>) -> FileRange {
    let disk = Disk::of(&file);
    disk.learn(&file);
    FileRange::on(disk, file, range)
}

/// Reads a range as its file has it now. With a `peer`, the range must fit into a response to that.
///
/// This thread reads a cached range of any length. If the program goes on before it awaits the result, as the tasks of an event loop do, set
/// `goes_on`. This then waits for the read, but only for 200 ms, or for 3 s if it is a block of a file in use. Earlier waits count against that
/// until the disk ends a job. A read that ends later fails if the file may have been written meanwhile.
pub fn snapshot(
    range: &FileRange,
    peer: Option<&Peer>,
    goes_on: bool,
) -> impl Future<Output = Result<Bytes, Status>> + use<> {
    let limit = peer.map_or(LONGEST, |peer| peer.max_response().min(LONGEST));
    let span = range.find_now(range.end.is_none() && !range.allows_changes);
    let (reading, is_late) = match span.and_then(|span| check_fits(span.len(), limit).map(|()| span)) {
        Err(status) => (Job::done(Err(status)), false),
        Ok(span) => match span.read_cached(&range.file, range.disk.kind()) {
            Some(block) => (Job::done(block.map(|block| (block, true))), false),
            None => read_before_return(range, &span, goes_on && !range.allows_changes),
        },
    };
    async move {
        let (block, is_current) = reading.await?;
        if is_late && !is_current { Err(overtaken()) } else { Ok(block) }
    }
}

/// Returns the job, which also tells whether the file is unchanged after the read, and true if it `waits` for that in vain.
fn read_before_return(range: &FileRange, span: &Span, waits: bool) -> (Job<(Bytes, bool)>, bool) {
    let patience = if range.end.is_some() && span.is_in_use() { STORE_WAIT } else { LOOP_WAIT };
    // The disk of a file that has just been written works, whatever holds up its other jobs.
    let least = if span.is_past_tick() { Duration::ZERO } else { LOOP_WAIT };
    let queue = range.queue_for(span.len());
    let wait = patience.saturating_sub(queue.stall()).max(least);
    let (ends, end) = mpsc::channel();
    let own = span.clone();
    let reading = range.on_thread(queue, move |this| {
        let result = own.clone().read(&this.file).map(|block| (block, waits && own.is_current(&this.file)));
        _ = ends.send(());
        result
    });
    if !waits || end.recv_timeout(wait).is_ok() {
        return (reading, false);
    }
    queue.note_stall(wait);
    (if span.notices_own_writes() { reading } else { Job::done(Err(overtaken())) }, true)
}

fn overtaken() -> Status {
    Status::aborted(
        "the disk was too slow to read the range before other tasks went on, and the file may have changed since: \
         try again, or let the handler wait with `await asyncio.to_thread(cx.send, attachment=file)`",
    )
}

fn check_fits(len: u64, limit: u64) -> Result<(), Status> {
    if len <= limit {
        return Ok(());
    }
    let text = format!(
        "the range of the file has {len} bytes, which do not fit into one message of {limit}: send it as a stream"
    );
    Err(Status::new(Code::EMSGSIZE, text))
}

/// The charge for the block of [`CallContext::attach_file`], while the application can still see that block.
struct Attached(Mutex<Option<Charge>>);

impl CallContext {
    /// Reads a range of a file, and makes it the response's attachment.
    ///
    /// The blocks that a process has read and not yet sent take 64 MiB at most, which its connections share equally. Beyond that, each
    /// connection may have 2 MiB, or one block of any length. So this waits until enough of the caller's own blocks have left, and never for
    /// another client. A clone that a handler or an interceptor keeps does not count. Neither does a cached range with an end and at most 256 KiB,
    /// which is like any other response.
    ///
    /// # Errors
    ///
    /// As [`FileRange::read`]. `ResourceExhausted` also means that the range is longer than the server's `max_message`.
    pub async fn attach_file(&mut self, range: FileRange) -> Result<(), Status> {
        // An earlier block would count against the wait for this one.
        self.response.attachment = Segments::new();
        drop(self.take_charge());
        let limit = self.peer().max_response().min(LONGEST);
        if let Some(block) = range.read_at_once(limit) {
            self.set_attachment(block);
            return Ok(());
        }
        let client = self.peer().observer().and_then(Client::of);
        let (block, charge) = Box::pin(range.read_whole(client, limit)).await?;
        self.set_attachment(block);
        self.extensions_mut().insert(Attached(Mutex::new(charge)));
        Ok(())
    }

    fn take_charge(&self) -> Option<Charge> {
        self.extensions().get::<Attached>()?.0.lock().take()
    }

    /// Lets the block of [`Self::attach_file`] count until the transport drops it. The application must have seen the response for the last time.
    #[inline(always)]
    pub(crate) fn release_response(&mut self) {
        #[inline(never)]
        fn charge(context: &mut CallContext) {
            if let Some(charge) = context.take_charge() {
                let attachment = &mut context.response.attachment;
                *attachment = std::mem::take(attachment)
                    .into_single()
                    .map_or_else(|other| other, |block| charge.attach_to(block).into());
            }
        }
        if self.has_response_attachment() {
            charge(self);
        }
    }
}
