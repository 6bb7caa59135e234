//! A node's directory: its lock, its identity and the folders of its replicas.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::file::{FORMAT, at, check_format, list, replace, sync_directory};
use super::room::Room;
use crate::types::{damaged, unique};

/// Keeps other processes of ucblk out of a directory until the result is closed.
pub(super) fn lock(path: &Path) -> io::Result<File> {
    let lock = File::open(path).map_err(at(path))?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => at(path)(io::Error::other("another ucblk is using this directory")),
        TryLockError::Error(error) => at(path)(error),
    })?;
    Ok(lock)
}

/// A folder has this suffix while it is created or deleted, so that a crash never leaves half of a replica.
const UNFINISHED: &str = "unfinished";

#[derive(Debug)]
pub(crate) struct Directory {
    volumes: PathBuf,
    pub(crate) cluster: String,
    pub(crate) node: u64,
    lock: File,
}

fn identity(cluster: &str, node: u64) -> String {
    let text = format!("ucblk {FORMAT}\ncluster {cluster}\nnode {node:016x}\n");
    format!("{text}crc32c {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

pub(super) fn parse_identity(bytes: &[u8]) -> io::Result<(String, u64)> {
    let (text, broken) = (String::from_utf8_lossy(bytes), || damaged("the file is damaged"));
    let mut lines = text.lines();
    let mut field = |key| lines.next().and_then(|line| line.strip_prefix(key)).ok_or_else(broken);
    check_format(field("ucblk ")?.parse().map_err(|_| broken())?)?;
    let (cluster, node) = (field("cluster ")?, u64::from_str_radix(field("node ")?, 16).map_err(|_| broken())?);
    if identity(cluster, node).as_bytes() == bytes { Ok((cluster.to_owned(), node)) } else { Err(broken()) }
}

impl Directory {
    /// Opens the directory of a node of `cluster`. An empty or missing one becomes a new node.
    pub(crate) fn open(path: &Path, cluster: &str) -> io::Result<Self> {
        let refused = |why: String| at(path)(io::Error::other(why));
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(at(path))?;
        let lock = lock(path)?;
        let [file, volumes] = ["node", "volumes"].map(|name| path.join(name));
        let (stored, node) = match fs::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if let Some(name) = list(path)?.iter().find(|name| !["lost+found", "node.new"].contains(&name.as_str()))
                {
                    return Err(refused(format!(
                        "there is {name:?} but no file \"node\"; a new node needs an empty directory"
                    )));
                }
                let node = unique();
                replace(path, "node", identity(cluster, node).as_bytes())?;
                sync_directory(&path.join(".."))?;
                (cluster.to_owned(), node)
            }
            bytes => bytes.and_then(|bytes| parse_identity(&bytes)).map_err(at(&file))?,
        };
        if stored != cluster {
            return Err(refused(format!(
                "this node belongs to the cluster {stored:?}, not to {cluster:?}; check --cluster"
            )));
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&volumes).map_err(at(&volumes))?;
        sync_directory(path)?;
        Ok(Self { volumes, cluster: stored, node, lock })
    }

    /// Does not wait for the disk.
    pub(crate) fn room(&self) -> Room {
        Room::of(&self.lock)
    }

    pub(crate) fn folder(&self, volume: u64) -> PathBuf {
        self.volumes.join(format!("{volume:016x}"))
    }

    /// The volumes that have a replica here. Also finishes a deletion that was interrupted.
    pub(crate) fn volumes(&self) -> io::Result<Vec<u64>> {
        let mut found = Vec::new();
        for name in list(&self.volumes)? {
            let (id, suffix) = name.split_at_checked(16).unwrap_or_default();
            match u64::from_str_radix(id, 16) {
                Ok(volume) if suffix.is_empty() => found.push(volume),
                Ok(volume) if suffix == format!(".{UNFINISHED}") => self.discard(volume)?,
                _ => {}
            }
        }
        Ok(found)
    }

    fn discard(&self, volume: u64) -> io::Result<()> {
        let path = self.folder(volume).with_extension(UNFINISHED);
        if path.exists() { fs::remove_dir_all(&path).map_err(at(&path)) } else { Ok(()) }
    }

    /// Makes a replica's folder. It gets its name after `fill` has written and synced its files.
    pub(crate) fn create(&self, volume: u64, fill: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let (path, new) = (self.folder(volume), self.folder(volume).with_extension(UNFINISHED));
        let made = fs::create_dir(&new).map_err(at(&new)).and_then(|()| fill(&new));
        let made = made.and_then(|()| fs::rename(&new, &path).map_err(at(&path)));
        self.discard(volume)?;
        made.and_then(|()| sync_directory(&self.volumes))
    }

    pub(crate) fn remove(&self, volume: u64) -> io::Result<()> {
        let path = self.folder(volume);
        if path.exists() {
            fs::rename(&path, path.with_extension(UNFINISHED)).map_err(at(&path))?;
            sync_directory(&self.volumes)?;
        }
        self.discard(volume)
    }
}
