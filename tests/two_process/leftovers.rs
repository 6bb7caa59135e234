//! Peers on the same host are killed, one after the other, while they share memory. The survivor must keep nothing of
//! them.

use libtest_mimic::Trial;
use testkit::wait::holds;

use crate::{
    Outcome,
    death::{Backend, Pair, Victim},
    negotiation::NO_UCX,
    process::{Peer, SHARED_MEMORY, soon},
};

/// `auto://` uses no files that could be left.
const SHARED: Backend =
    Backend { name: "auto-shm", env: &[NO_UCX, (SHARED_MEMORY, "1")], scheme: "auto", lane: "shared memory" };

pub(crate) fn trials() -> Vec<Trial> {
    let trial = |(name, victim)| Trial::test(format!("kill/many-{name}"), move || kill_many(victim));
    [("clients", Victim::Client), ("servers", Victim::Server)].map(trial).into()
}

/// `UCRPC_KILLS` sets the number.
fn kill_many(victim: Victim) -> Outcome {
    let kills = std::env::var("UCRPC_KILLS").map_or(5, |text| text.parse().expect("a number"));
    let mut pair = Pair::new(&SHARED, "load");
    let mut first = None;
    for kill in 0..kills {
        let since = pair.kill(victim);
        pair.check_survivor(victim, "kill -9", since);
        // The application may drop its last frames a moment after the connection.
        soon().blocking(&format!("nothing is left of {} deaths", kill + 1), || {
            let (descriptors, mapped) = holdings(pair.survivor(victim));
            let is_clean = mapped == 0 && descriptors <= *first.get_or_insert(descriptors);
            holds(is_clean, || format!("{mapped} mappings and {descriptors} descriptors, {first:?} after the first"))
        });
        pair.revive(victim);
    }

    pair.finish();
    Ok(())
}

/// How many descriptors and mappings of shared memory a process has.
fn holdings(peer: &mut Peer) -> (u64, u64) {
    (peer.stat("fds"), peer.stat("mapped"))
}
