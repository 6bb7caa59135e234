//! The state of a connection whose side connections multiply to fill a network. `ucrpc-proto` has the rules, in `flows.rs`.
//!
//! A frame that comes early on one of several flows leaves the transport. Waiting there would need no buffer, but such frames could
//! fill the receive quota while the one that is due finds no room. Its sequence number is a field of the frame, so that a full queue or a broken
//! flow cannot separate the two.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::PerProcess;
use ucrpc_transport::__private::flows::{Growth, MAX_FLOWS, Places, Progress, progress};
use ucrpc_transport::__private::window::{Distance, distance};
use ucrpc_transport::{__private::Mutex, Sender};

/// To choose among flows, a sender asks the kernel about each at most this often.
const READING_LASTS: Duration = Duration::from_millis(1);

/// For this long after a refused connection, a client leaves half of what it had to other programs.
const CEILING_LASTS: Duration = Duration::from_secs(60);

/// The most extra flows of this process.
static MAX_EXTRA: LazyLock<usize> = LazyLock::new(|| {
    let Some(text) = std::env::var_os("UCRPC_MAX_FLOWS").filter(|text| !text.is_empty()) else { return Places::MAX };
    text.to_str().and_then(|text| text.parse().ok()).unwrap_or_else(|| {
        log!(warn, ?text, "UCRPC_MAX_FLOWS is not a number, and is ignored");
        Places::MAX
    })
});

static PLACES: PerProcess<Mutex<Places>> = PerProcess::new(|| Mutex::new(Places::new(*MAX_EXTRA)));

static FORCED: AtomicUsize = AtomicUsize::new(0);

/// For tests: unless `count` is 0, new connections within this host count as ones over a network, and all want at least so many flows.
pub fn force_flows(count: usize) {
    FORCED.store(count.min(MAX_FLOWS), Relaxed);
}

/// Returns true if a main connection may have flows: it reaches another host over TCP.
pub(super) fn are_possible(main: &Sender) -> bool {
    distance(main).is_some_and(|distance| distance == Distance::Network || FORCED.load(Relaxed) > 0) && *MAX_EXTRA > 0
}

pub(super) struct Flows {
    is_of_server: bool,
    pub(super) growth: Growth,
    /// How many this side has last asked for, and the same for the peer. A peer that allows no flows never says.
    pub(super) told: Option<usize>,
    pub(super) heard: Option<usize>,
    pub(super) is_peer_ordered: bool,
    /// A typed stream has sent large frames since the connection was last idle.
    pub(super) has_typed_stream: bool,
    /// How many a server keeps because their threads were busy.
    pub(super) for_threads: usize,
    /// After a refused connection, a client has at most this many side connections until that time.
    ceiling: Option<(usize, Instant)>,
    pub(super) main: Meter,
    pub(super) places: HeldPlaces,
}

impl Flows {
    pub(super) fn new(is_of_server: bool, now: Instant) -> Self {
        let (main, places) = (Meter::default(), HeldPlaces { of: PLACES.get(), count: 0 });
        Self {
            is_of_server,
            growth: Growth::new(now),
            told: None,
            heard: None,
            is_peer_ordered: false,
            has_typed_stream: false,
            for_threads: 0,
            ceiling: None,
            main,
            places,
        }
    }

    /// Returns true if both ends allow flows.
    pub(super) fn are_agreed(&self) -> bool {
        self.heard.is_some()
    }

    /// Returns true if this side measures its rate, and tells the peer what it wants.
    ///
    /// A client waits for the server's message, because a server that allows no flows sends none. A server does not
    /// wait for the answer, which takes as long as its queue.
    pub(super) fn are_active(&self) -> bool {
        self.is_of_server || self.are_agreed()
    }

    /// How many this side wants for what it sends.
    pub(super) fn wanted(&self) -> usize {
        let for_rate = if self.are_agreed() { self.growth.wanted() } else { 1 };
        for_rate.max(FORCED.load(Relaxed))
    }

    /// A flow's TCP connection was refused while `open` others were open, so a firewall or a proxy allows no more.
    pub(super) fn on_refusal(&mut self, open: usize, now: Instant) {
        self.ceiling = Some(((open / 2).max(1), now + CEILING_LASTS));
    }

    /// The most side connections that there may be now.
    pub(super) fn ceiling(&self, now: Instant) -> usize {
        self.ceiling.filter(|(_, until)| now < *until).map_or(MAX_FLOWS, |(count, _)| count)
    }

    /// How many there should be for both directions.
    pub(super) fn target(&self) -> usize {
        self.heard.map_or(1, |heard| heard.max(self.wanted()).max(self.for_threads))
    }
}

/// A connection's places among the extra flows of its process.
pub(super) struct HeldPlaces {
    of: &'static Mutex<Places>,
    count: usize,
}

impl HeldPlaces {
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns false if the process has too few.
    pub(super) fn grow_to(&mut self, count: usize) -> bool {
        while self.count < count && self.of.lock().take(self.count) {
            self.count += 1;
        }
        self.count >= count
    }

    pub(super) fn shrink_to(&mut self, count: usize) {
        // A forked child leaves alone what belongs to its parent.
        while self.count > count && std::ptr::eq(self.of, PLACES.get()) {
            self.of.lock().give_back(self.count);
            self.count -= 1;
        }
    }
}

impl Drop for HeldPlaces {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// Follows the bytes that this side sends on one connection.
#[derive(Default)]
pub(super) struct Meter {
    /// What had been delivered at the last sample.
    delivered: u64,
    /// The bytes of about the last four samples, which stand for the rate.
    pub(super) recent: u64,
    /// The backlog at the last reading, and what was sent since.
    backlog: u64,
    read_at: Option<Instant>,
}

impl Meter {
    /// The progress since the last call.
    pub(super) fn sample(&mut self, sender: &Sender) -> Progress {
        let total = progress(sender);
        let delivered = total.delivered.saturating_sub(self.delivered);
        self.delivered += delivered;
        self.recent = self.recent * 3 / 4 + delivered;
        Progress { delivered, ..total }
    }

    pub(super) fn backlog(&mut self, sender: &Sender, now: Instant) -> u64 {
        if self.read_at.is_none_or(|at| now >= at + READING_LASTS) {
            self.backlog = progress(sender).backlog;
            self.read_at = Some(now);
        }
        self.backlog
    }

    pub(super) fn on_sent(&mut self, len: u64) {
        self.backlog += len;
    }
}
