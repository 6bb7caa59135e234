//! A long link, which delays bytes without limiting their rate.

use std::{
    fmt::Display,
    sync::{
        atomic::{AtomicUsize, Ordering::SeqCst},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use super::{Pair, Party, Relay};

/// Counts the bytes that wait in a relay.
#[derive(Default)]
pub(super) struct Delayed {
    now: AtomicUsize,
    peak: AtomicUsize,
}

impl Relay {
    /// Delivers each byte of the server `latency` after it has arrived, however many are waiting. The client's bytes pass at once.
    pub fn delaying(server: impl Display, latency: Duration) -> Self {
        Self::start(server, move |link| {
            let relay = link.relay.clone();
            let Some(pair) = link.into_pair() else { return };
            thread::scope(|scope| {
                scope.spawn(|| pair.copy(Party::Client, |_| {}));
                relay.delayed.copy(&pair, latency);
            });
        })
    }

    /// The most bytes that [`Self::delaying`] has kept at one time, over all connections.
    pub fn peak_delayed(&self) -> usize {
        self.shared.delayed.peak.load(SeqCst)
    }
}

impl Delayed {
    /// Copies the server's bytes to the client. A second thread writes them, so that reading goes on while they wait.
    fn copy(&self, pair: &Pair, latency: Duration) {
        let (queue, waiting) = mpsc::channel::<(Instant, Vec<u8>)>();
        thread::scope(|scope| {
            scope.spawn(|| {
                for (due, bytes) in waiting {
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                    self.now.fetch_sub(bytes.len(), SeqCst);
                    pair.write(Party::Client, &bytes);
                }
                pair.end(Party::Client);
            });

            pair.read_all(Party::Server, move |bytes| {
                self.peak.fetch_max(self.now.fetch_add(bytes.len(), SeqCst) + bytes.len(), SeqCst);
                _ = queue.send((Instant::now() + latency, bytes.to_vec()));
            });
        });
    }
}
