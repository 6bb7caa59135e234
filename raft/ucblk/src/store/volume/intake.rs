//! A transfer that changes the live image in place.
//!
//! Its blocks are from committed entries after those that were applied here. So wherever it stops, the image is only ahead of the
//! checkpoint, as after a crash, and the log or the next transfer makes it whole. Three rules keep that true:
//!
//! - A transfer changes nothing unless its checkpoint is newer than what the image already has.
//! - It fails as soon as anything else has changed the image, because its hashes are then outdated. `Live::revision` shows that.
//! - Once it is complete, entries up to its checkpoint are skipped, because raft may apply some before it installs that.

use std::io;
use std::sync::Arc;

use openraft::LogIdOptionExt;

use super::{UNKNOWN, Volume};
use crate::machine::Effect;
use crate::proto::{HashReply, HashRequest, Patch, PieceHashes, Run};
use crate::store::delta;
use crate::store::file::blocking;
use crate::store::image::{Image, PIECE, Rest};

/// The pieces whose hashes one call gets. A slow disk must read them well within the 10 s after which a transfer has stalled.
pub(crate) const MAX_HASHED: u32 = 8;

/// A transfer between its first piece and its last. Its methods block.
pub(in crate::store) struct Intake {
    volume: Volume,
    pub(in crate::store) image: Arc<Image>,
    revision: u64,
    /// The number of entries in its checkpoint.
    entries: u64,
    _under_way: Arc<()>,
}

fn outdated() -> io::Error {
    io::Error::other("the image has changed during the transfer")
}

impl Volume {
    /// Answers the sender of a transfer. `request.offset` is that of a piece.
    pub(crate) async fn hashes(&self, request: HashRequest) -> io::Result<HashReply> {
        let volume = self.clone();
        let (image, revision) = blocking(move || {
            let _between_batches = volume.may_apply()?;
            let live = volume.live();
            let (image, revision) = (live.image.clone(), live.revision);
            drop(live);
            image.check_holes().map(|()| (image, revision))
        })
        .await?;
        let mut reply = HashReply { revision, pieces: Vec::new(), end: request.offset };
        for _ in 0..request.pieces.min(MAX_HASHED) {
            let (image, from) = (image.clone(), reply.end);
            let next = move || {
                let offset = image.next_used(from.min(image.size()))?;
                let is_used = from < image.size() && offset < image.size();
                Ok(is_used.then(|| PieceHashes { offset, hashes: delta::hashes(&image, offset) }))
            };
            let Some(piece) = self.access(next).await? else { return Ok(HashReply { end: u64::MAX, ..reply }) };
            reply.end = piece.offset + PIECE;
            reply.pieces.push(piece);
        }
        Ok(reply)
    }

    /// Returns `None` if the image has the effects of so many entries already. It blocks.
    pub(in crate::store) fn begin_intake(&self, revision: u64, entries: u64, size: u64) -> io::Result<Option<Intake>> {
        let open = self.may_apply()?;
        let mut live = self.live();
        if entries <= live.complete_to.max(live.machine.meta.last_log_id.next_index()) {
            return Ok(None);
        }
        if live.revision != revision {
            return Err(outdated());
        }
        live.patched_to = live.patched_to.max(entries);
        live.ahead_to = UNKNOWN;
        live.image.renew_generation();
        let intake = Intake {
            volume: self.clone(),
            image: live.image.clone(),
            revision: live.revise(),
            entries,
            _under_way: self.0.intakes.clone(),
        };
        drop(live);
        intake.image.grow(size, Rest::Checked)?;
        drop(open);
        // `salvage` must know that the image is a mixture.
        self.rewrite_state().map(|()| Some(intake))
    }

    /// After a transfer, complete or not, records how far the image may be ahead. A sender has only effects of committed entries, so
    /// their number at any later moment is a bound. `committed` asks for it.
    pub(crate) async fn bound_transfer(&self, committed: impl Future<Output = Option<u64>>) -> io::Result<()> {
        let generation = {
            let live = self.live();
            if live.ahead_to != UNKNOWN || Arc::strong_count(&self.0.intakes) > 1 {
                return Ok(());
            }
            live.image.generation()
        };
        let Some(committed) = committed.await else { return Ok(()) };

        let volume = self.clone();
        blocking(move || {
            let saving = volume.0.saving.lock().unwrap();
            let mut live = volume.live();
            if live.image.generation() != generation {
                return Ok(());
            }
            live.ahead_to = committed;
            drop((live, saving));
            volume.rewrite_state()
        })
        .await
    }
}

impl Intake {
    pub(in crate::store) fn apply(&mut self, patch: Patch) -> io::Result<()> {
        let _open = self.volume.may_apply()?;
        let mut live = self.volume.live();
        if live.revision != self.revision {
            return Err(outdated());
        }
        self.revision = live.revise();
        drop(live);
        self.image.renew_generation();
        self.image.mark_damaged(&patch.damaged)?;
        let effect = |Run { offset, data, hole }| match hole {
            0 => Effect::Write { offset, data },
            len => Effect::Zero(offset..offset + len),
        };
        self.volume.change(&self.image, patch.runs.into_iter().map(|run| (effect(run), Rest::Checked)).collect())
    }

    pub(in crate::store) fn finish(self) -> io::Result<()> {
        let mut live = self.volume.live();
        if live.revision != self.revision {
            return Err(outdated());
        }
        live.complete_to = self.entries;
        Ok(())
    }
}
