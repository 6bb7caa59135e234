//! Syncs a small file every few seconds, so that a dead disk shows while its volumes are quiet.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use crate::pending::Pending;
use crate::store::file::{at, blocking};

const PERIOD: Duration = Duration::from_secs(3);

/// On a healthy disk, a sync can wait for seconds behind a checkpoint.
const STALLED: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Probe {
    pending: Pending,
    error: Mutex<Option<String>>,
}

fn sync(path: &Path) -> io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all(b"ucblk syncs this file to check the disk.\n")?;
    file.sync_data()
}

impl Probe {
    /// It never ends.
    pub(super) async fn run(&self, directory: &Path) {
        loop {
            let path = directory.join("probe");
            let pending = self.pending.begin();
            let synced = blocking(move || sync(&path).map_err(at(&path))).await;
            drop(pending);

            // A full disk has a report of its own.
            let error = synced.err().filter(|error| error.kind() != io::ErrorKind::StorageFull);
            let before = std::mem::replace(&mut *self.error.lock().unwrap(), error.as_ref().map(ToString::to_string));
            if let (None, Some(error)) = (before, error) {
                tracing::error!("the disk fails: {error}");
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    pub(super) fn failure(&self) -> Option<String> {
        let waited = self.pending.longest();
        if waited >= STALLED {
            return Some(format!("a sync has been waiting for {} s", waited.as_secs()));
        }
        self.error.lock().unwrap().clone()
    }
}
