//! Blocks that fail in tests as bad sectors do: each read and each partial write gets `EIO`, until the whole block is written.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

const BLOCK: u64 = 4096;

static BAD: Mutex<Vec<(PathBuf, u64)>> = Mutex::new(Vec::new());

pub(in crate::store) fn add(path: PathBuf, block: u64) {
    BAD.lock().unwrap().push((path, block));
}

pub(super) fn read(path: &Path, offset: u64, len: usize) -> io::Result<()> {
    let is_hit =
        |(file, block): &(PathBuf, u64)| file == path && offset < block + BLOCK && *block < offset + len as u64;
    if BAD.lock().unwrap().iter().any(is_hit) { Err(rustix::io::Errno::IO.into()) } else { Ok(()) }
}

pub(super) fn write(path: &Path, offset: u64, len: usize) -> io::Result<()> {
    BAD.lock().unwrap().retain(|(file, block)| file != path || *block < offset || block + BLOCK > offset + len as u64);
    read(path, offset, len)
}
