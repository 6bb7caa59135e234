//! Decides when a node opens a replica again.
//!
//! Only the replica's own writes show whether a disk works again: a full thin pool still takes the probe's overwrites. Each attempt
//! empties the replica's cache and replays its log, so the attempts become rarer while they fail.
//!
//! An attempt needs a probe that has succeeded, and after `ENOSPC` also room in the file system. The pause doubles from 1 s to 16 s.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::replicas::Replicas;

/// How often a node looks at its replicas.
const PERIOD: Duration = Duration::from_secs(1);

/// The pause between two attempts doubles up to this. Twice that time without an attempt begins the series anew.
const MAX_PAUSE: Duration = Duration::from_secs(16);

struct Attempt {
    ended: Instant,
    /// The least time until the next one.
    pause: Duration,
}

/// It never ends.
pub(super) async fn run(replicas: &Replicas) {
    let mut attempts = BTreeMap::new();
    loop {
        restart_failed(replicas, &mut attempts).await;
        replicas.lengthen_elections().await;
        tokio::time::sleep(PERIOD).await;
    }
}

/// `attempts` has the last one for each volume.
async fn restart_failed(replicas: &Replicas, attempts: &mut BTreeMap<u64, Attempt>) {
    attempts.retain(|_, last| last.ended.elapsed() < 2 * MAX_PAUSE);
    if replicas.host.probe.failure().is_some() {
        return;
    }

    for info in replicas.describe().into_iter().filter(|info| info.awaits_disk) {
        if info.has_run_out_of_room() && replicas.directory.room().is_tight {
            continue;
        }

        let id = info.volume.unwrap_or_default().id;
        let pause = match attempts.get(&id) {
            Some(last) if last.ended.elapsed() < last.pause => continue,
            Some(last) => MAX_PAUSE.min(2 * last.pause),
            None => PERIOD,
        };
        replicas.restart(id).await;
        attempts.insert(id, Attempt { ended: Instant::now(), pause });
    }
}
