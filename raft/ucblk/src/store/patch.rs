//! A `Patch` on its way: a CRC32C in 4 little-endian bytes, and the message that it covers.

use std::io;

use bytes::Bytes;
use prost::Message;

use super::sparse::{BLOCK, BLOCK_BYTES, runs};
use crate::machine::check_range;
use crate::proto::{Patch, Run};
use crate::types::{MAX_IO, damaged};

impl Patch {
    /// What makes a hole at `offset` read as `data`.
    pub(crate) fn filling(offset: u64, data: Bytes) -> Self {
        let full = runs(&data).filter(|(_, is_zero)| !is_zero);
        let runs = full.map(|(run, _)| Run { offset: offset + run.start as u64, data: data.slice(run), hole: 0 });
        Self { runs: runs.collect(), damaged: Vec::new() }
    }

    pub(crate) fn seal(&self) -> Bytes {
        let mut sealed = Vec::with_capacity(4 + self.encoded_len());
        sealed.extend([0; 4]);
        self.encode(&mut sealed).expect("a vector has room");
        let crc = crc32c::crc32c(&sealed[4..]);
        sealed[..4].copy_from_slice(&crc.to_le_bytes());
        sealed.into()
    }

    /// Accepts only runs and blocks that lie inside an image of `size` bytes.
    pub(crate) fn unseal(size: u64, sealed: &Bytes) -> io::Result<Self> {
        let is_intact = |(crc, rest): (&[u8; 4], &[u8])| u32::from_le_bytes(*crc) == crc32c::crc32c(rest);
        if sealed.len() > 2 * MAX_IO || !sealed.split_first_chunk().is_some_and(is_intact) {
            return Err(damaged("a piece is damaged"));
        }
        let patch = Self::decode(sealed.slice(4..)).map_err(damaged)?;
        for run in &patch.runs {
            check_range(size, run.offset, run.hole.max(run.data.len() as u64), MAX_IO as u64).map_err(damaged)?;
        }

        let is_block = |offset: &u64| *offset < size && offset.is_multiple_of(BLOCK_BYTES);
        if patch.damaged.len() > MAX_IO / BLOCK || !patch.damaged.iter().all(is_block) {
            return Err(damaged("a piece names too many damaged blocks, or one that does not exist"));
        }
        Ok(patch)
    }
}
