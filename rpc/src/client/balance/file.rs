//! `file://`: a list of servers that is read again when it changes.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Read};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::fs::{Mode, OFlags};

use super::endpoint::{MAX_LIST, ResolveError, parse_file};
use super::resolver::Feed;

/// The file is looked at this often without an event. A network file system sends none.
const PERIOD: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// While other files of the directory are being written to, events are read only this often.
const NOISY_PERIOD: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };

/// The most events to read at once. It is twice what Linux queues by default.
const MAX_EVENTS: usize = 32 << 10;

/// How long the channel waits for a writer to close the file. Some keep it open for ever.
const WRITER_PATIENCE: Duration = Duration::from_secs(10);

/// A file counts only if nobody wrote to it while it was read and for this long afterwards.
const CALM: Duration = Duration::from_millis(20);

/// Changes when a file is written or replaced.
type Stamp = (u64, u64, i64, i64);

fn stamp(about: std::fs::Metadata) -> Stamp {
    (about.ino(), about.len(), about.ctime(), about.ctime_nsec())
}

/// Reads the file whenever it changes, until the channels are gone.
pub(super) fn follow(path: &Path, feed: &Feed) {
    let (mut changes, prefix) = (Changes::new(path, feed.bell()), format!("{}: ", path.display()));
    let (mut last, mut has_list) = (None, false);
    while feed.begin_look() {
        changes.watch();
        // Without a list to keep, calls would fail while the channel waits for the writer.
        let mut is_whole = || !changes.is_being_written() || !has_list;
        let now = std::fs::metadata(path).map(stamp).ok();
        if is_whole() && (now.is_none() || std::mem::replace(&mut last, now) != now) {
            match read(path, || std::thread::sleep(CALM)) {
                Ok(Some(text)) if is_whole() => {
                    let list = parse_file(&prefix, &text);
                    has_list |= list.as_ref().is_ok_and(|list| !list.is_empty());
                    feed.send(list);
                }
                Ok(_) => {
                    last = None;
                    continue;
                }
                Err(error) => {
                    last = None;
                    feed.send(Err(ResolveError::new(format!("{prefix}{error}"))));
                }
            }
        }
        feed.end_look();
        changes.wait();
    }
}

/// The file's bytes, or `None` if it was written to before `pause` returned.
pub(super) fn read(path: &Path, pause: impl FnOnce()) -> io::Result<Option<Vec<u8>>> {
    // Opening a pipe would block.
    let file = File::from(rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?);
    let before = file.metadata()?;
    if !before.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut text = Vec::new();
    (&file).take(MAX_LIST as u64 + 1).read_to_end(&mut text)?;
    pause();
    let after = file.metadata()?;
    Ok(((after.len(), after.modified()?) == (before.len(), before.modified()?)).then_some(text))
}

/// What inotify tells about a file.
struct Changes<'a> {
    path: &'a Path,
    /// A user may have only so many of these. Without one, changes are noticed later.
    events: Option<OwnedFd>,
    bell: Option<Arc<OwnedFd>>,
    /// The watch of the file itself, which also works through a link or a bind mount.
    file: Option<i32>,
    /// When a writer began who has not closed the file yet.
    written: Option<Instant>,
    /// An event has come since the last wait, other than a write to another file.
    has_news: bool,
    /// Other files of the directory have been written to since the last wait.
    is_noisy: bool,
}

impl<'a> Changes<'a> {
    fn new(path: &'a Path, bell: Option<Arc<OwnedFd>>) -> Self {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
        Self { path, events, bell, file: None, written: None, has_news: false, is_noisy: false }
    }

    /// Watches the file and its directory, both of which may be new. Editors and Kubernetes replace the file.
    fn watch(&mut self) {
        self.take_events();
        let (Some(events), Some(directory)) = (&self.events, self.path.parent()) else { return };
        let writes = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE;
        let _ = inotify::add_watch(
            events,
            directory,
            writes | WatchFlags::MOVED_TO | WatchFlags::CREATE | WatchFlags::DELETE,
        );
        let file = inotify::add_watch(events, self.path, writes).ok();
        if let Some(old) = std::mem::replace(&mut self.file, file).filter(|old| Some(*old) != file) {
            let _ = inotify::remove_watch(events, old);
        }
    }

    fn take_events(&mut self) {
        let Some(events) = &self.events else { return };
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(events, &mut buffer);
        let name = self.path.file_name().map(OsStrExt::as_bytes);
        for _ in 0..MAX_EVENTS {
            let Ok(event) = reader.next() else { return };
            let is_ours = Some(event.wd()) == self.file || event.file_name().map(CStr::to_bytes) == name;
            let is_write = event.events().contains(ReadFlags::MODIFY);
            if is_ours || event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                self.written = is_write.then(|| self.written.unwrap_or_else(Instant::now));
            }
            self.has_news |= is_ours || !is_write;
            self.is_noisy |= !is_ours && is_write;
        }
    }

    fn is_being_written(&mut self) -> bool {
        self.take_events();
        self.written.is_some_and(|since| since.elapsed() < WRITER_PATIENCE)
    }

    /// Blocks until something has changed in the directory, a channel wants a look, or it is time to look anyway.
    fn wait(&mut self) {
        let (has_news, is_noisy) = (std::mem::take(&mut self.has_news), std::mem::take(&mut self.is_noisy));
        if !has_news {
            let all = self.bell.as_deref().into_iter().chain(self.events.as_ref().filter(|_| !is_noisy));
            let mut watched: Vec<_> = all.map(|fd| PollFd::new(fd, PollFlags::IN)).collect();
            let _ = poll(&mut watched, Some(if is_noisy { &NOISY_PERIOD } else { &PERIOD }));
        }
        // A busy directory must not keep this thread busy.
        std::thread::sleep(CALM);
        if let Some(bell) = &self.bell {
            let _ = rustix::io::read(bell, &mut [0; 8]);
        }
    }
}
