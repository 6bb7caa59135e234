//! The file `state`: 8 bytes of magic, the format and the CRC32C of the rest in 4 little-endian bytes each, and a `State`.

use std::io;
use std::path::Path;

use prost::Message;

use super::file::{FORMAT, at, check_format};
use super::folder::Folder;
use crate::proto::State;
use crate::types::{LogId, damaged};

const MAGIC: &[u8; 8] = b"ucblkvol";

pub(super) fn encode(state: &State) -> Vec<u8> {
    let body = state.encode_to_vec();
    [&MAGIC[..], &FORMAT.to_le_bytes(), &crc32c::crc32c(&body).to_le_bytes(), &body].concat()
}

pub(super) fn decode(bytes: &[u8]) -> io::Result<State> {
    let broken = || damaged("the file is damaged");
    let (format, rest) = bytes.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk).ok_or_else(broken)?;
    check_format(u32::from_le_bytes(*format))?;
    match rest.split_first_chunk() {
        Some((crc, body)) if u32::from_le_bytes(*crc) == crc32c::crc32c(body) => {
            State::decode(body).ok().filter(|state| state.volume.is_some()).ok_or_else(broken)
        }
        _ => Err(broken()),
    }
}

/// The last entry whose change a crash may have left without its checksum, for a log that ends at `last`.
pub(super) fn uncertain_to(stopped_at: Option<LogId>, last: Option<LogId>) -> Option<LogId> {
    if stopped_at == last { None } else { last }
}

pub(super) fn read(folder: &Path) -> io::Result<State> {
    let path = folder.join("state");
    std::fs::read(&path).and_then(|bytes| decode(&bytes)).map_err(at(&path))
}

pub(super) fn write(folder: &Folder, state: &State) -> io::Result<()> {
    folder.replace("state", &encode(state))
}
