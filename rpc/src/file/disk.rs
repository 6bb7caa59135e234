//! The system calls for ranges of files, and their errors. All of them may block.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use rustix::fs::{OFlags, fcntl_getfl};
use ucrpc_transport::__private::gather::Memory;

use super::shares::Charge;
use crate::{Code, Status};

/// The errors of an open file name no path, so the peer may see them.
fn failed(action: &str, error: io::Error) -> Status {
    let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge);
    let code = if is_full { Code::EDQUOT } else { Code::EINTERNAL };
    Status::new(code, format!("cannot {action} the file: {error}")).with_source(error)
}

/// Returns the range from `start` to `end`, or to the file's end, if the file has all of it.
pub(super) fn check_range(file: &File, start: u64, end: Option<u64>) -> Result<Range<u64>, Status> {
    if let Some(end) = end.filter(|end| *end < start) {
        return Err(Status::invalid_argument(format!("the range {start}..{end} ends before it starts")));
    }
    let metadata = file.metadata().map_err(|error| failed("read", error))?;
    // A device, a pipe and a file below /proc report a size of 0, which would pass for an empty file.
    let hides_data =
        || file.read_at(&mut [0], 0).is_ok_and(|read| read > 0) && file.metadata().is_ok_and(|again| again.len() == 0);
    if !metadata.is_file() || (metadata.len() == 0 && hides_data()) {
        let no_size = || Status::invalid_argument("this is not a regular file with a size, so its range needs an end");
        return end.map(|end| start..end).ok_or_else(no_size);
    }
    let (size, last) = (metadata.len(), end.unwrap_or(start));
    if last > size {
        return Err(Status::out_of_range(format!("the range reaches to byte {last}, and the file has {size}")));
    }
    Ok(start..end.unwrap_or(size))
}

/// A buffer that counts against its client's share until it is dropped.
struct Block {
    memory: Memory,
    _charge: Option<Charge>,
}

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        &self.memory
    }
}

/// Reads a part of a range that [`check_range`] has returned.
pub(super) fn read(file: &File, range: Range<u64>, charge: Option<Charge>) -> Result<Bytes, Status> {
    let mut memory = Memory::new((range.end - range.start) as usize);
    file.read_exact_at(&mut memory, range.start).map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => {
            Status::data_loss(format!("the file has shrunk while it was read, and now ends before byte {}", range.end))
        }
        _ => failed("read", error),
    })?;
    Ok(Bytes::from_owner(Block { memory, _charge: charge }))
}

/// Fails if writes from `offset` on would land elsewhere. Linux ignores the offset of a write to a file that is open for appending.
pub(crate) fn check_offset(file: &File, offset: u64) -> Result<(), Status> {
    if i64::try_from(offset).is_err() {
        return Err(Status::out_of_range(format!("no file reaches to byte {offset}")));
    }
    let flags = fcntl_getfl(file).map_err(|error| failed("write", error.into()))?;
    let size = file.metadata().map_err(|error| failed("write", error))?.len();
    if flags.contains(OFlags::APPEND) && size != offset {
        let text =
            format!("the file is open for appending, so data for byte {offset} would land at its end, byte {size}");
        return Err(Status::invalid_argument(text));
    }
    Ok(())
}

/// Writes `pieces` from `offset` on, for as long as that `is_wanted`.
pub(crate) fn write(
    file: &File,
    pieces: Vec<Bytes>,
    mut offset: u64,
    is_wanted: &dyn Fn() -> bool,
) -> Result<(), Status> {
    for piece in pieces.into_iter().take_while(|_| is_wanted()) {
        file.write_all_at(&piece, offset).map_err(|error| failed("write", error))?;
        offset += piece.len() as u64;
    }
    Ok(())
}
