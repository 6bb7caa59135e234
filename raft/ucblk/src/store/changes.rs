//! Remembers which entry has last changed each part of an image, so that a transfer compares only what its receiver has missed.
//!
//! A part is a MiB, or a 262,144th of a volume above 256 GiB. A replica forgets all this when it restarts or receives a transfer, and
//! when the volume is resized.

use super::image::PIECE;
use crate::machine::Effect;

/// Above 256 GiB, a zone has several pieces, so that the table takes at most 2 MiB.
const MAX_ZONES: u64 = 1 << 18;

pub(super) struct Changes {
    /// What the entries before this index have changed is unknown.
    known_from: u64,
    size: u64,
    zone_bytes: u64,
    /// For each zone, the index after that of the last entry that has changed it.
    zones: Vec<u64>,
}

/// The parts of an image in which two replicas may differ.
pub(super) struct Missed {
    zone_bytes: u64,
    zones: Vec<bool>,
}

impl Changes {
    /// `next` is the index of the first entry that it will be told about.
    pub(super) fn new(size: u64, next: u64) -> Self {
        let zone_bytes = size.div_ceil(MAX_ZONES).max(1).next_multiple_of(PIECE);
        Self { known_from: next, size, zone_bytes, zones: vec![0; size.div_ceil(zone_bytes) as usize] }
    }

    pub(super) fn note(&mut self, index: u64, effect: &Effect) {
        let range = match effect {
            Effect::Write { offset, data } => *offset..offset + data.len() as u64,
            Effect::Zero(range) => range.clone(),
            Effect::Grow(size) => {
                *self = Self::new(self.size.max(*size), index + 1);
                return;
            }
            Effect::Checksum { .. } => return,
        };

        let zones = self.zones.iter_mut().take(range.end.div_ceil(self.zone_bytes) as usize);
        zones.skip((range.start / self.zone_bytes) as usize).for_each(|zone| *zone = index + 1);
    }

    /// What a replica lacks that has applied so many entries.
    pub(super) fn since(&self, applied: u64) -> Missed {
        let mut missed = Missed { zone_bytes: self.zone_bytes, zones: Vec::new() };
        if applied > 0 && applied >= self.known_from {
            missed.zones = self.zones.iter().map(|next| *next > applied).collect();
        }
        missed
    }
}

impl Missed {
    /// The offset of the first piece from the one at `offset` on that may differ. All beyond the table may.
    pub(super) fn next(&self, offset: u64) -> u64 {
        let first = offset / self.zone_bytes;
        let equal = self.zones.iter().skip(first as usize).take_while(|is_missed| !**is_missed).count();
        offset.max((first + equal as u64) * self.zone_bytes)
    }
}
