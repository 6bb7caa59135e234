//! A node's background work on images: it repairs known damage, makes the hashes that are missing, records how far transfers have
//! reached, and reads all data slowly from the disk.
//!
//! The scrub reads at a fiftieth of `--transfer-rate`. It begins 10 s after a node's start, and rests for a day between two passes.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::replica::Replica;
use super::replica::repair::Repair;
use super::replicas::Replicas;
use crate::store::image::PIECE;
use crate::store::snapshot::Pace;
use crate::types::unique;

/// How often a node looks for damage that was noted, and for images without checksums.
const PERIOD: Duration = Duration::from_millis(500);

/// Damage that could not be repaired is tried again after this long, because each attempt fetches two pieces.
const RETRY: Duration = Duration::from_secs(3);

/// The scrub and the first checksums get these fractions of `--transfer-rate`.
const SCRUB_SHARE: u64 = 50;
const SUM_SHARE: u64 = 4;

/// The progress of the first checksums is saved after so many pieces.
const SAVED_PIECES: u64 = 1024;

/// The time before the first scrub, which is for the replay of the logs, and that between two.
const FIRST_REST: Duration = Duration::from_secs(10);
const REST: Duration = Duration::from_secs(24 * 3600);

/// It never ends.
pub(super) async fn run(replicas: &Replicas) {
    tokio::join!(repair(replicas), sum(replicas), scrub(replicas), bound_transfers(replicas));
}

async fn bound_transfers(replicas: &Replicas) {
    loop {
        for replica in replicas.running() {
            let committed = async { timeout(RETRY, replica.committed()).await.ok()? };
            if let Err(error) = replica.volume.bound_transfer(committed).await {
                tracing::warn!("cannot record the end of a transfer of {}: {error}", replica.name());
            }
        }
        sleep(PERIOD).await;
    }
}

async fn repair(replicas: &Replicas) {
    loop {
        let mut is_done = true;
        for replica in replicas.running().iter().filter(|replica| replica.is_settled()) {
            let image = replica.volume.live().image.clone();
            let began = Instant::now();
            for offset in image.damaged() {
                let repair = replica.repair(&image, offset).await.ok();
                is_done &= repair == Some(Repair::Done);
                // Without a node, the other pieces may still have a good copy, but timeouts must not hold up the other volumes.
                if repair == Some(Repair::Later) && began.elapsed() >= RETRY {
                    break;
                }
            }
        }
        sleep(if is_done { PERIOD } else { RETRY }).await;
    }
}

async fn sum(replicas: &Replicas) {
    let pace = Pace::new(replicas.host.settings.transfer_rate / SUM_SHARE);
    let mut warned = BTreeSet::new();
    loop {
        for replica in replicas.running() {
            if let Err(error) = sum_image(replicas, &replica, &pace).await
                && warned.insert(replica.identity().id)
            {
                tracing::warn!("a part of {} has no hashes yet: {error}", replica.name());
            }
        }
        sleep(RETRY).await;
    }
}

/// Gives an image the hashes that it lacks. A block needs a CRC for that, or another replica that agrees with it.
async fn sum_image(replicas: &Replicas, replica: &Replica, pace: &Pace) -> io::Result<()> {
    let mut pieces = 0_u64;
    loop {
        let image = replica.volume.live().image.clone();
        if image.hashed() >= image.size() || !replica.is_settled() {
            return Ok(());
        }
        if replicas.directory.room().bytes == 0 {
            return Err(io::Error::other("the disk has no room for them"));
        }

        let offset = replica.volume.next_used(image.clone(), image.hashed()).await?;
        pace.wait(PIECE as usize).await;
        if image.piece(offset).end > image.summed() && replica.repair(&image, offset).await? != Repair::Done {
            let why = "no other replica confirms it; if this lasts, run `ucblk verify`";
            return Err(io::Error::other(format!("at byte {offset}, {why}")));
        }
        replica.volume.convert(image.clone(), offset).await?;

        pieces += 1;
        if image.hashed() >= image.size() {
            replica.volume.save_summed().await?;
            tracing::info!("all of {} has hashes now", replica.name());
        } else if pieces.is_multiple_of(SAVED_PIECES) {
            replica.volume.save_summed().await?;
        }
    }
}

async fn scrub(replicas: &Replicas) {
    let pace = Pace::new(replicas.host.settings.transfer_rate / SCRUB_SHARE);
    sleep(FIRST_REST).await;
    loop {
        // Each pass begins anywhere, so that a node that restarts often does not always check the same data.
        let mut volumes: Vec<_> = replicas.running().iter().map(|replica| replica.identity()).collect();
        volumes.sort_by_cached_key(|_| unique());
        for volume in volumes {
            let start = unique() % volume.size / PIECE * PIECE;
            for range in [start..volume.size, 0..start] {
                scrub_range(replicas, volume.id, range, &pace).await;
            }
        }
        sleep(REST).await;
    }
}

async fn scrub_range(replicas: &Replicas, volume: u64, mut range: Range<u64>, pace: &Pace) {
    while !range.is_empty() {
        pace.wait(PIECE as usize).await;
        let Ok(replica) = replicas.get(volume) else { return };
        let image = replica.volume.live().image.clone();
        let offset = replica.volume.next_used(image.clone(), range.start).await.unwrap_or(range.start);
        if let Err(error) = replica.volume.scrub(image.clone(), offset).await {
            // All reads of a stopped replica fail, whatever its image has.
            if replica.failure().is_some() {
                return;
            }
            tracing::error!("the scrub cannot read {} at byte {offset}: {error}", replica.name());
            return image.note_damage(offset);
        }
        range.start = offset + PIECE;
    }
}
