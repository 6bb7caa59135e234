//! A node's background work on checksums: it repairs known damage, makes the checksums that are missing, and reads all images slowly.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::time::Duration;

use tokio::time::sleep;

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

/// The time before the first scrub, which is for the replay of the logs, and that between two.
const FIRST_REST: Duration = Duration::from_secs(10);
const REST: Duration = Duration::from_secs(24 * 3600);

/// It never ends.
pub(super) async fn run(replicas: &Replicas) {
    tokio::join!(repair(replicas), sum(replicas), scrub(replicas));
}

async fn repair(replicas: &Replicas) {
    loop {
        let mut is_done = true;
        for replica in replicas.running().iter().filter(|replica| replica.is_settled()) {
            let image = replica.volume.live().image.clone();
            for offset in image.damaged().into_iter().filter(|offset| *offset < image.summed()) {
                let repair = replica.repair(&image, offset).await.ok();
                is_done &= repair == Some(Repair::Done);
                if repair == Some(Repair::Later) {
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
            if let Err(error) = sum_image(&replica, &pace).await
                && warned.insert(replica.identity().id)
            {
                tracing::warn!("a part of {} has no checksums yet: {error}", replica.name());
            }
        }
        sleep(RETRY).await;
    }
}

/// Gives an image the checksums that it lacks, as far as another replica agrees with it.
async fn sum_image(replica: &Replica, pace: &Pace) -> io::Result<()> {
    loop {
        let image = replica.volume.live().image.clone();
        if image.summed() == image.size() || !replica.is_settled() {
            return Ok(());
        }
        let offset = replica.volume.next_used(image.clone(), image.summed()).await?;
        pace.wait(PIECE as usize).await;
        if replica.repair(&image, offset).await? != Repair::Done {
            let why = "no other replica confirms it; if all nodes are upgraded and this lasts, run `ucblk verify`";
            return Err(io::Error::other(format!("at byte {offset}, {why}")));
        }
        if image.summed() == image.size() {
            replica.volume.save_summed().await?;
            tracing::info!("all of {} has checksums now", replica.name());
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
        if let Err(error) = replica.volume.inspect(image.clone(), offset).await {
            tracing::error!("the scrub cannot read {} at byte {offset}: {error}", replica.name());
            return image.note_damage(offset);
        }
        range.start = offset + PIECE;
    }
}
