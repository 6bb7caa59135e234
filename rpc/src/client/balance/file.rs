//! `file://`: a list of servers that is read again when it changes.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::fs::{Mode, OFlags};

use super::endpoint::{MAX_LIST, ResolveError, parse_list};
use super::resolver::Feed;

/// The file is looked at this often without an event. A network file system sends none, nor does the target of a link.
const PERIOD: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// A file counts only if nobody wrote to it while it was read and for this long afterwards.
const CALM: Duration = Duration::from_millis(20);

/// Changes when a file is written or replaced.
type Stamp = (u64, u64, i64, i64);

fn stamp(about: std::fs::Metadata) -> Stamp {
    (about.ino(), about.len(), about.ctime(), about.ctime_nsec())
}

/// Reads the file whenever it changes, until the channel is gone.
pub(super) fn follow(path: &Path, feed: &Feed) {
    // A user may have only so many of these. Without one, changes are noticed later.
    let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
    let failed = |error: &dyn std::fmt::Display| ResolveError::new(format!("{}: {error}", path.display()));
    let mut last = None;
    while !feed.is_closed() {
        if let (Some(events), Some(directory)) = (&events, path.parent()) {
            // Editors and Kubernetes replace the file, so its directory is watched. That may be new, too.
            let changes = WatchFlags::CLOSE_WRITE | WatchFlags::MOVED_TO | WatchFlags::CREATE | WatchFlags::DELETE;
            let _ = inotify::add_watch(events, directory, changes);
        }
        let now = std::fs::metadata(path).map(stamp).ok();
        if now.is_none() || std::mem::replace(&mut last, now) != now {
            match read(path, || std::thread::sleep(CALM)) {
                Ok(Some(text)) => feed.send(parse_list(&text).map_err(|error| failed(&error))),
                Ok(None) => {
                    last = None;
                    continue;
                }
                Err(error) => {
                    last = None;
                    feed.send(Err(failed(&error)));
                }
            }
        }
        wait(events.as_ref());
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

/// Blocks until something has changed in the directory, or it is time to look anyway.
fn wait(events: Option<&OwnedFd>) {
    let mut watched = events.map(|events| PollFd::new(events, PollFlags::IN));
    let _ = poll(watched.as_mut_slice(), Some(&PERIOD));
    // Other files of a busy directory must not keep this thread busy.
    std::thread::sleep(CALM);
    while events.is_some_and(|events| rustix::io::read(events, &mut [0; 4096]).is_ok()) {}
}
