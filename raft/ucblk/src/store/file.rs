//! What all of a node's files have in common.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use crate::types::damaged;

/// The version of the files `node` and `state`, which also covers the log.
pub(crate) const FORMAT: u32 = 1;

pub(crate) fn check_format(format: u32) -> io::Result<()> {
    match format {
        FORMAT => Ok(()),
        newer if newer > FORMAT => {
            let advice = "upgrade ucblk, unless no later release has written the file, which is then damaged";
            Err(damaged(format!("it has format {newer}, and this ucblk reads only {FORMAT}: {advice}")))
        }
        _ => Err(damaged(format!("it has format {format}, which no release of ucblk has written, so it is damaged"))),
    }
}

/// Puts the path in front of an error.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(at(path))
}

/// After a power cut, the file has either its old content or the new one.
pub(crate) fn replace(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let new = directory.join(format!("{name}.new"));
    let write = |mut file: File| file.write_all(content).and_then(|()| file.sync_all());
    File::create(&new).and_then(write).and_then(|()| fs::rename(&new, directory.join(name))).map_err(at(&new))?;
    sync_directory(directory)
}

/// The names in a directory.
pub(crate) fn list(path: &Path) -> io::Result<Vec<String>> {
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    fs::read_dir(path).and_then(|entries| entries.map(name).collect()).map_err(at(path))
}

/// Does file work on another thread. raft's thread must keep sending heartbeats, however slow the disk is.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
