//! The process's budget of locked memory, taken from `RLIMIT_MEMLOCK`.
//!
//! RDMA devices pin the memory that is registered with them, and the kernel counts it once for each device. UCX does not
//! survive a refusal where it registers its own buffers: `ucp_worker_create` fills the receive queue of a UD interface in a
//! loop that ends only when the queue is full, and a send without a buffer is retried without end. So each worker and each
//! connection reserves all that it may need before it is made, and other registrations stay out of these reserves.

use std::path::Path;

use once_cell::race::OnceBox;
use rustix::process::{Resource, getrlimit};

use crate::lock::Mutex;

/// Below this limit, bytes, no worker fits, and UCX is not started.
const LEAST: u64 = 16 << 20;

/// The capability `CAP_IPC_LOCK`, which removes the limit.
const CAP_IPC_LOCK: u32 = 14;

/// How the kernel names the initial user namespace. The number is a constant of its interface.
const INITIAL_NAMESPACE: &str = "user:[4026531837]";

const REMEDY: &str = "raise the limit with ulimit -l unlimited, or with LimitMEMLOCK=infinity for systemd";

/// What memory is locked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    /// The buffers of a dispatcher's first UCX worker for a path.
    Worker,
    /// The shares of connections, and the further workers that they need.
    Connections,
    /// The shares of connections that have found no room, and cannot use TCP.
    Overdraft,
    /// A region of a pool.
    Region,
    /// Memory that the application sends from or receives into.
    Application,
    /// The target of a fetch, which UCX 1.13 registers a second time.
    Target,
}

/// How much memory may be locked, and how much is.
#[derive(Debug)]
pub(crate) struct Budget {
    limit: u64,
    spent: Mutex<Spent>,
}

#[derive(Debug, Default)]
struct Spent {
    workers: u64,
    connections: u64,
    overdraft: u64,
    transfers: u64,
    /// What other libraries had pinned when the last worker was made.
    foreign: u64,
}

impl Spent {
    fn of(&mut self, purpose: Use) -> &mut u64 {
        match purpose {
            Use::Worker => &mut self.workers,
            Use::Connections => &mut self.connections,
            Use::Overdraft => &mut self.overdraft,
            Use::Region | Use::Application | Use::Target => &mut self.transfers,
        }
    }

    /// What counts against a charge for `purpose`, apart from transfers. An overdraft never denies a dispatcher its worker.
    fn fixed(&self, purpose: Use) -> u64 {
        self.workers + self.connections + self.foreign + if purpose == Use::Worker { 0 } else { self.overdraft }
    }
}

/// A part of the budget. Dropping it gives the part back.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: &'static Budget,
    purpose: Use,
    bytes: u64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        *self.budget.spent.lock().of(self.purpose) -= self.bytes;
    }
}

impl Budget {
    pub(crate) fn new(limit: u64) -> Self {
        Self { limit, spent: Mutex::default() }
    }

    /// The budget of this process. `None` if it may lock any amount. The limit is read once.
    pub(crate) fn of_process() -> Option<&'static Self> {
        static BUDGET: OnceBox<Option<Budget>> = OnceBox::new();
        let limit = || getrlimit(Resource::Memlock).current.filter(|_| !is_exempt(Path::new("/proc/self")));
        BUDGET.get_or_init(|| Box::new(limit().map(Self::new))).as_ref()
    }

    /// The limit, bytes.
    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// Why UCX must not open an RDMA device. `None` if it may.
    pub(crate) fn refusal(&self) -> Option<String> {
        (self.limit < LEAST).then(|| {
            let (limit, least) = (self.limit >> 10, LEAST >> 20);
            format!("this process may lock {limit} KiB of memory, and verbs need {least} MiB: {REMEDY}")
        })
    }

    /// Notes what the kernel counts for this process now, see [`pinned`].
    pub(crate) fn note_pinned(&self, pinned: u64) {
        let mut spent = self.spent.lock();
        spent.foreign = pinned.saturating_sub(spent.workers + spent.connections + spent.overdraft + spent.transfers);
    }

    /// Why a reservation has failed, and the remedy. A peer may show the text, so it names the process.
    pub(crate) fn lack(&self, purpose: Use, bytes: u64) -> String {
        let what = match purpose {
            Use::Worker => format!("a ucx worker of {} MiB", bytes.div_ceil(1 << 20)),
            _ => "another rdma connection".to_owned(),
        };
        let (process, limit) = (std::process::id(), self.limit >> 20);
        format!("process {process} may lock {limit} MiB of memory, which leaves no room for {what}: {REMEDY}")
    }

    /// Returns true if a reservation would fit without the memory of transfers.
    pub(crate) fn could_fit(&self, purpose: Use, bytes: u64) -> bool {
        let mut spent = self.spent.lock();
        spent.fixed(purpose) + bytes <= self.usable() && *spent.of(purpose) + bytes <= self.most(purpose)
    }

    /// An eighth is for what can't be planned: UCX's pools beyond their usual size.
    fn usable(&self) -> u64 {
        self.limit - self.limit / 8
    }

    fn most(&self, purpose: Use) -> u64 {
        let usable = self.usable();
        match purpose {
            Use::Worker | Use::Overdraft => usable,
            // Connections can take TCP instead, so they leave room for transfers and for other dispatchers.
            Use::Connections => usable / 2,
            // Transfers can copy instead, so they leave room for workers that start later.
            Use::Region => usable / 2,
            // A region serves many transfers, so some room is left for regions.
            Use::Application => usable / 8 * 3,
            // It lasts for one fetch, and must fit next to the regions of a store.
            Use::Target => usable / 4 * 3,
        }
    }

    /// Takes `bytes` even if they are not left. Transfers are then copied until they have made up for it.
    pub(crate) fn overdraw(&'static self, bytes: u64) -> Charge {
        self.spent.lock().overdraft += bytes;
        Charge { budget: self, purpose: Use::Overdraft, bytes }
    }

    /// Takes `bytes` from the budget, if they are left for this purpose.
    pub(crate) fn charge(&'static self, purpose: Use, bytes: u64) -> Option<Charge> {
        self.charge_ahead(purpose, bytes, 0)
    }

    /// Returns true if transfers must give up memory.
    pub(crate) fn is_exceeded(&self) -> bool {
        let spent = self.spent.lock();
        spent.fixed(Use::Region) + spent.transfers > self.usable()
    }

    /// Like [`charge`](Self::charge), before another thread has unpinned any of the `unpinnable` bytes. Until then, half of the
    /// unplanned eighth stands in for them.
    pub(crate) fn charge_ahead(&'static self, purpose: Use, bytes: u64, unpinnable: u64) -> Option<Charge> {
        let mut spent = self.spent.lock();
        let usable = self.usable() + unpinnable.min(spent.transfers).min(self.limit / 16);
        let total = spent.fixed(purpose) + spent.transfers;
        if total.saturating_add(bytes) > usable || *spent.of(purpose) + bytes > self.most(purpose) {
            return None;
        }
        *spent.of(purpose) += bytes;
        Some(Charge { budget: self, purpose, bytes })
    }
}

/// The bytes that the kernel compares with the limit.
pub(crate) fn pinned() -> u64 {
    let value = status(Path::new("/proc/self"), "VmPin:");
    value.and_then(|kib| kib.parse::<u64>().ok()).map_or(0, |kib| kib << 10)
}

/// Returns true if the limit does not apply. The kernel honours the capability only in the initial user namespace, although the
/// root of a rootless container has it, too.
fn is_exempt(process: &Path) -> bool {
    let mask = status(process, "CapEff:").and_then(|mask| u64::from_str_radix(&mask, 16).ok());
    // A kernel without user namespaces has no such link.
    let is_nested = std::fs::read_link(process.join("ns/user")).is_ok_and(|name| name != Path::new(INITIAL_NAMESPACE));
    mask.is_some_and(|mask| mask >> CAP_IPC_LOCK & 1 == 1) && !is_nested
}

/// The first word of a line in the status of a process.
fn status(process: &Path, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(process.join("status")).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn budget(mib: u64) -> &'static Budget {
        Box::leak(Box::new(Budget::new(mib * MIB)))
    }

    fn take_all(budget: &'static Budget, purpose: Use) -> Vec<Charge> {
        std::iter::from_fn(|| budget.charge(purpose, MIB)).collect()
    }

    #[test]
    fn each_use_leaves_room_for_the_more_important_ones() {
        let budget = budget(256);
        for _ in 0..2 {
            let taken = [Use::Application, Use::Region, Use::Worker].map(|purpose| take_all(budget, purpose));
            assert_eq!(taken.each_ref().map(Vec::len), [84, 28, 112]);
        }
        assert!(budget.could_fit(Use::Worker, 224 * MIB));
        let workers = take_all(budget, Use::Worker);
        assert!(!budget.could_fit(Use::Worker, MIB));
        assert_eq!((workers.len(), take_all(budget, Use::Region).len()), (224, 0));
    }

    #[test]
    fn what_other_libraries_have_pinned_counts() {
        let budget = budget(64);
        let reserve = |pinned| {
            budget.note_pinned(pinned * MIB);
            budget.charge(Use::Worker, 12 * MIB)
        };
        let _first = reserve(40).expect("52 of 56 MiB");
        assert_eq!(take_all(budget, Use::Region).len(), 4);
        assert!(reserve(50).is_none());
        let text = budget.lack(Use::Worker, 12 * MIB);
        assert!(text.contains("may lock 64 MiB") && text.contains("ulimit -l unlimited"), "{text}");
        reserve(10).expect("the other library has released its memory");
    }

    #[test]
    fn an_overdraft_costs_transfers_their_room_but_no_dispatcher_its_worker() {
        let budget = budget(256);
        let (shares, _overdraft) = (take_all(budget, Use::Connections), budget.overdraw(64 * MIB));
        assert_eq!(shares.len(), 112);
        assert_eq!([Use::Region, Use::Worker].map(|purpose| take_all(budget, purpose).len()), [48, 112]);
    }

    #[test]
    fn a_share_is_charged_ahead_only_for_regions_that_can_be_unpinned() {
        let budget = budget(256);
        let [mut regions, _workers] = [Use::Region, Use::Worker].map(|purpose| take_all(budget, purpose));
        let shares = |unpinnable| -> Vec<_> {
            std::iter::from_fn(|| budget.charge_ahead(Use::Connections, MIB, unpinnable * MIB)).collect()
        };
        assert_eq!([0, 8, 112].map(|unpinnable| shares(unpinnable).len()), [0, 8, 16]);

        let _shares = shares(112);
        assert!(budget.is_exceeded() && take_all(budget, Use::Target).is_empty());
        regions.truncate(96);
        assert!(!budget.is_exceeded());
    }

    #[test]
    fn the_capability_counts_only_in_the_initial_user_namespace() {
        for (mask, namespace, exempt) in [
            ("000001ffffffffff", Some(INITIAL_NAMESPACE), true),
            ("0000000000004000", None, true),
            ("000001ffffffffff", Some("user:[4026532201]"), false),
            ("000001ffffffbfff", Some(INITIAL_NAMESPACE), false),
        ] {
            let process = tempfile::tempdir().expect("a folder");
            std::fs::write(process.path().join("status"), format!("Name:\tx\nCapEff:\t{mask}\n")).expect("a file");
            std::fs::create_dir(process.path().join("ns")).expect("a folder");
            if let Some(name) = namespace {
                std::os::unix::fs::symlink(name, process.path().join("ns/user")).expect("a link");
            }
            assert_eq!(is_exempt(process.path()), exempt, "{mask} {namespace:?}");
        }
        assert!(!is_exempt(Path::new("/nowhere")));
    }
}
