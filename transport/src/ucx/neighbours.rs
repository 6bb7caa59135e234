//! Keeps UCX from sharing memory across namespaces in which that does not work.
//!
//! UCX takes a peer in the same IPC namespace for a neighbour, but its shared memory depends on three more:
//! - It watches the peer by its process id, so it cannot connect to a peer whose id means nothing in our PID namespace.
//! - It wakes the peer through an abstract Unix socket, so across network namespaces every wake-up is lost.
//! - It opens the peer's segments with our permissions, which another user namespace may deny in one direction.
//!
//! So each side names its namespaces in the handshake, and hides the peer's shared-memory transports from UCX if they differ. Both
//! sides must decide alike, because UCX may abort when two ends choose different transports. The releases name no namespaces, and
//! hide nothing.

use std::{borrow::Cow, os::unix::fs::MetadataExt, sync::LazyLock};

use once_cell::race::OnceBox;
use sha2::{Digest, Sha256};

use super::address;

/// The word of the handshake's settings text that names the namespaces. It is the last one.
const WORD: &str = " process=";

/// The inode numbers of a process's namespaces, and its id in its own PID namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    user: u64,
    network: u64,
    pids: u64,
    id: u64,
}

/// `None` without `/proc`.
static THIS: LazyLock<Option<Process>> = LazyLock::new(|| {
    let inode = |kind: &str| std::fs::metadata(format!("/proc/self/ns/{kind}")).ok().map(|file| file.ino());
    Some(Process { user: inode("user")?, network: inode("net")?, pids: inode("pid")?, id: std::process::id().into() })
});

impl Process {
    fn word(self) -> String {
        format!("{WORD}{}:{}:{}:{}", self.user, self.network, self.pids, self.id)
    }

    fn parse(settings: &str) -> Option<Self> {
        let word = settings.split_once(WORD)?.1.split(' ').next()?;
        let mut numbers = word.split(':').map(|number| number.parse().ok());
        let mut next = || numbers.next().flatten();
        Some(Self { user: next()?, network: next()?, pids: next()?, id: next()? })
    }

    /// The first processes of two containers of a pod both have the id 1. Each UCX then watches itself, which does no harm.
    fn can_share_memory(self, peer: Self) -> bool {
        self.user == peer.user && self.network == peer.network && (self.pids == peer.pids || self.id == peer.id)
    }
}

/// A number that only the processes in this network namespace of this host have. `None` without `/proc`.
pub(crate) fn network_namespace() -> Option<u64> {
    static BOOT: OnceBox<Option<String>> = OnceBox::new();
    let boot = BOOT.get_or_init(|| Box::new(super::gids::line("/proc/sys/kernel/random/boot_id".as_ref()))).as_ref()?;
    let inode = std::fs::metadata("/proc/thread-self/ns/net").ok()?.ino();
    let digest = Sha256::digest(format!("{boot} {inode}"));
    digest.first_chunk().copied().map(u64::from_le_bytes)
}

/// Appends this process's word to `settings`, whose end gives way if the result would be longer than `max` bytes.
pub(crate) fn with_namespaces(settings: &str, max: usize) -> String {
    let word = THIS.map(Process::word).unwrap_or_default();
    let fits = |(at, letter): &(usize, char)| at + letter.len_utf8() + word.len() <= max;
    settings.char_indices().take_while(fits).map(|(_, letter)| letter).chain(word.chars()).collect()
}

/// The address that UCX gets for a peer that has sent this `address` and these `settings`. Ours is `own`.
pub(crate) fn usable_address<'a>(own: &[u8], address: &'a [u8], settings: &str) -> Cow<'a, [u8]> {
    let is_apart = THIS.zip(Process::parse(settings)).is_some_and(|(this, peer)| !this.can_share_memory(peer));
    is_apart.then(|| address::without_memory(own, address)).flatten().map_or(Cow::Borrowed(address), Cow::Owned)
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    const HOST: Process = Process { user: 1, network: 2, pids: 3, id: 700 };

    #[test]
    fn memory_is_shared_only_where_ucx_can_open_watch_and_wake_the_peer() {
        let first_in = |pids| Process { pids, id: 1, ..HOST };
        for (one, other, expected) in [
            (HOST, Process { id: 701, ..HOST }, true),
            (first_in(8), first_in(9), true),
            (HOST, first_in(8), false),
            (HOST, Process { user: 8, ..HOST }, false),
            (HOST, Process { network: 8, ..HOST }, false),
        ] {
            assert_eq!([one.can_share_memory(other), other.can_share_memory(one)], [expected; 2], "{one:?} {other:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(6), ..ProptestConfig::default() })]

        #[test]
        fn the_word_survives_settings_of_any_length(settings in "[a-zé =]{0,200}") {
            let text = with_namespaces(&settings, 128);
            prop_assert!(text.len() <= 128 && THIS.is_some());
            prop_assert_eq!(Process::parse(&text), *THIS);
        }

        #[test]
        fn only_four_numbers_are_a_process(word in "[0-9:x ]{0,12}") {
            let numbers = word.split(' ').next().unwrap_or_default().split(':').map_while(|it| it.parse::<u64>().ok());
            prop_assert_eq!(Process::parse(&format!("ucx=1.22{WORD}{word}")).is_some(), numbers.count() >= 4);
        }
    }
}
