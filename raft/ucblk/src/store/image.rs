//! A volume's content: one raw, sparse file. Its methods block, except where they say otherwise.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FallocateFlags, SeekFrom};
use rustix::io::{Errno, ReadWriteFlags};

use super::file::at;
use crate::proto::ChecksumReply;
use crate::types::{MAX_IO, damaged, unique};

/// A checksum leaves out blocks of zeroes, so that it does not depend on what a file system has allocated.
const BLOCK: usize = 4096;

pub(crate) struct Image {
    /// `None` only while it is dropped.
    file: Option<File>,
    path: PathBuf,
    size: u64,
    /// The N of `data.N`.
    pub(super) number: u64,
    /// Differs each time that an image is opened or received.
    pub(crate) generation: u64,
    /// Linux lets a read see half of a write.
    access: RwLock<()>,
    /// The file is deleted with the last reference, unless `state` names it.
    is_kept: AtomicBool,
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(BLOCK).all(|block| block == &[0; BLOCK][..block.len()])
}

/// Cuts data into runs of blocks, and tells of each whether it is all zeroes.
pub(super) fn runs(data: &[u8]) -> impl Iterator<Item = (Range<usize>, bool)> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let start = end;
        let are_zero = is_zero(data[start..].chunks(BLOCK).next()?);
        end +=
            data[start..].chunks(BLOCK).take_while(|block| is_zero(block) == are_zero).map(<[u8]>::len).sum::<usize>();
        Some((start..end, are_zero))
    })
}

impl Image {
    fn new(folder: &Path, number: u64, size: u64, options: &mut OpenOptions) -> io::Result<Self> {
        let path = folder.join(format!("data.{number}"));
        let file = Some(options.read(true).open(&path).map_err(at(&path))?);
        Ok(Self { file, path, size, number, generation: unique(), access: RwLock::new(()), is_kept: true.into() })
    }

    fn file(&self) -> &File {
        self.file.as_ref().expect("the image is not being dropped")
    }

    pub(super) fn create(folder: &Path, number: u64, size: u64) -> io::Result<Self> {
        let image = Self::new(folder, number, size, File::options().write(true).create_new(true))?;
        image.keep(false);
        image.file().set_len(size).map_err(at(&image.path))?;
        Ok(image)
    }

    pub(super) fn open(folder: &Path, number: u64, size: u64) -> io::Result<Self> {
        let image = Self::new(folder, number, size, File::options().write(true))?;
        image.check_size().map(|()| image)
    }

    pub(super) fn open_to_read(folder: &Path, number: u64, size: u64) -> io::Result<Self> {
        let image = Self::new(folder, number, size, &mut File::options())?;
        image.check_size().map(|()| image)
    }

    fn check_size(&self) -> io::Result<()> {
        match self.file().metadata().map_err(at(&self.path))?.len() {
            len if len == self.size => Ok(()),
            len => Err(at(&self.path)(damaged(format!("the file has {len} bytes, and the volume {}", self.size)))),
        }
    }

    /// Returns true if it came from another replica, and false if it was built from the log alone.
    pub(crate) fn is_copy(&self) -> bool {
        self.number > 0
    }

    pub(super) fn keep(&self, is_kept: bool) {
        self.is_kept.store(is_kept, Ordering::Relaxed);
    }

    /// Does not wait for the disk.
    pub(crate) fn allocated(&self) -> u64 {
        self.file().metadata().map_or(0, |file| file.blocks() * 512)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file().sync_all().map_err(at(&self.path))
    }

    /// Does not block, and returns `None` unless all of the range is in the page cache.
    pub(super) fn try_read(&self, offset: u64, len: usize) -> Option<Vec<u8>> {
        let (_access, mut data) = (self.access.try_read().ok()?, vec![0; len]);
        let read = rustix::io::preadv2(self.file(), &mut [IoSliceMut::new(&mut data)], offset, ReadWriteFlags::NOWAIT);
        (read == Ok(len)).then_some(data)
    }

    pub(super) fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let _access = self.access.read().unwrap();
        self.file().read_exact_at(into, offset).map_err(at(&self.path))
    }

    pub(super) fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let _access = self.access.write().unwrap();
        self.file().write_all_at(data, offset).map_err(at(&self.path))
    }

    pub(super) fn zero(&self, range: Range<u64>) -> io::Result<()> {
        let punched = {
            let _access = self.access.write().unwrap();
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            rustix::fs::fallocate(self.file(), flags, range.start, range.end - range.start)
        };
        if punched != Err(Errno::OPNOTSUPP) {
            return punched.map_err(|error| at(&self.path)(error.into()));
        }
        let (zeroes, mut offset) = (vec![0; MAX_IO], range.start);
        while let Some(piece) = self.next_piece(offset..range.end)? {
            self.write(piece.start, &zeroes[..(piece.end - piece.start) as usize])?;
            offset = piece.end;
        }
        Ok(())
    }

    fn seek(&self, to: SeekFrom) -> io::Result<u64> {
        match rustix::fs::seek(self.file(), to) {
            Err(Errno::NXIO) => Ok(self.size),
            found => found.map_err(|error| at(&self.path)(error.into())),
        }
    }

    /// The first allocated range from `offset` on. If there is none, it is empty and lies at the end of the image.
    pub(super) fn next_extent(&self, offset: u64) -> io::Result<Range<u64>> {
        let _access = self.access.read().unwrap();
        let start = self.seek(SeekFrom::Data(offset))?;
        Ok(start..self.seek(SeekFrom::Hole(start))?)
    }

    /// The lengths of up to `most` holes and allocated ranges in turn. The first is a hole, which does not count if it is empty.
    pub(super) fn map(&self, range: Range<u64>, most: usize) -> io::Result<Vec<u64>> {
        let _access = self.access.read().unwrap();
        let mut lengths = Vec::new();
        let mut offset = range.start;
        while offset < range.end && lengths.len() < most + usize::from(lengths.first() == Some(&0)) {
            let is_hole = lengths.len().is_multiple_of(2);
            let end = self.seek(if is_hole { SeekFrom::Data(offset) } else { SeekFrom::Hole(offset) })?.min(range.end);
            lengths.push(end - offset);
            offset = end;
        }
        // What a shortened file has lost would pass for a hole.
        self.check_size().map(|()| lengths)
    }

    /// Writes the blocks of `data` that are not all zeroes.
    pub(super) fn write_sparsely(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut full = runs(data).filter(|(_, is_zero)| !is_zero);
        full.try_for_each(|(run, _)| self.write(offset + run.start as u64, &data[run]))
    }

    /// Up to [`MAX_IO`] bytes of a range, beginning at the first one that is allocated.
    pub(super) fn next_piece(&self, range: Range<u64>) -> io::Result<Option<Range<u64>>> {
        let start = self.seek(SeekFrom::Data(range.start))?;
        if start >= range.end {
            return Ok(None);
        }
        // SEEK_HOLE would walk all of a large file's extents for each piece. Reading a hole costs little.
        Ok(Some(start..range.end.min(start + MAX_IO as u64)))
    }

    pub(super) fn checksum(&self, range: Range<u64>) -> io::Result<ChecksumReply> {
        let (mut crc32c, mut offset, mut buffer) = (0, range.start, vec![0; MAX_IO]);
        while let Some(piece) = self.next_piece(offset..range.end)? {
            // Blocks count from the start of the range, wherever the file system's own begin.
            let start = piece.start - (piece.start - range.start) % BLOCK as u64;
            let data = &mut buffer[..(range.end - start).min(MAX_IO as u64) as usize];
            self.read(start, data)?;
            for (at, block) in (start..).step_by(BLOCK).zip(data.chunks(BLOCK)).filter(|(_, block)| !is_zero(block)) {
                crc32c = crc32c::crc32c_append(crc32c::crc32c_append(crc32c, &at.to_le_bytes()), block);
            }
            offset = start + data.len() as u64;
        }
        let next_data = self.next_piece(range.end..self.size)?.map_or(self.size, |piece| piece.start);
        Ok(ChecksumReply { crc32c, next_data })
    }
}

impl Drop for Image {
    /// Freeing a large file that was deleted takes seconds, and happens when it is closed.
    fn drop(&mut self) {
        let (file, path) = (self.file.take(), (!*self.is_kept.get_mut()).then(|| self.path.clone()));
        let close = move || {
            // If the file has no name any more, its replica was deleted, and the path may be a new replica's.
            let has_name = file.as_ref().and_then(|file| file.metadata().ok()).is_some_and(|file| file.nlink() > 0);
            let _ = path.filter(|_| has_name).map(std::fs::remove_file);
        };
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(close)),
            Err(_) => close(),
        }
    }
}
