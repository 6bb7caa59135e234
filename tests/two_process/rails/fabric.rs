//! The rails between two guests, their switch, and a store's server and client on them.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use super::store::ROLE;
use crate::{
    process::{Env, Line, Peer},
    verbs::{run, run_far},
};

const SWITCH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/xtask/scripts/rdma-switch.sh");

/// Under emulation, a peer can miss our timeouts for Soft-RoCE. With these, failed endpoints still end within a test.
pub(super) const COMMON: Env<'_> = &[
    ("UCRPC_WAIT", "event"),
    ("UCRPC_TRUST", "10.78.0.0/24"),
    ("UCX_RC_VERBS_TIMEOUT", "1s"),
    ("UCX_UD_VERBS_TIMEOUT", "15s"),
];

/// With short queues, UCX starts faster.
const QUICK: Env<'_> = &[("UCX_IB_RX_QUEUE_LEN", "256"), ("UCX_IB_RX_BUFS_GROW", "96"), ("UCX_IB_TX_BUFS_GROW", "96")];

/// The lengths of values that need a short packet, full ones, and reads.
pub(super) const ALL_KINDS: &str = "100 4000 12000 300000";

/// A busy host can make a sound path fail, which then pauses for 30 s and for 60 s.
const SETTLES: Duration = Duration::from_secs(240);

/// Gives commands to the switch in front of this guest, which has the clients.
pub(super) fn switch(commands: &str) {
    run(SWITCH, commands);
}

pub(super) fn switch_far(commands: &str) {
    run_far(&[SWITCH].into_iter().chain(commands.split(' ')).collect::<Vec<_>>());
}

/// Mends the switch, and gives each guest cards on these rails.
pub(super) fn plug(client: &[usize], server: &[usize]) {
    let first = if Path::new("/sys/class/net/r0").exists() { "mend" } else { "wire 8" };
    let commands =
        |rails: &[usize]| rails.iter().fold(format!("{first} , cards"), |text, rail| format!("{text} {rail}"));
    std::thread::scope(|scope| {
        scope.spawn(|| switch_far(&commands(server)));
        switch(&commands(client));
    });
}

/// The bytes that this guest sends over each rail during `work`.
pub(super) fn carried(work: impl FnOnce()) -> [u64; 8] {
    let sent = |rail| {
        let text = std::fs::read_to_string(format!("/sys/class/net/r{rail}/statistics/tx_bytes")).expect("a rail");
        text.trim().parse::<u64>().expect("a number")
    };
    let before: [u64; 8] = std::array::from_fn(sent);
    work();
    std::array::from_fn(|rail| sent(rail) - before[rail])
}

pub(super) struct Server {
    pub(super) peer: Peer,
    pub(super) address: String,
}

impl Server {
    pub(super) fn start(env: Env<'_>) -> Self {
        Self::of(Peer::start_far(ROLE, &[COMMON, QUICK, env].concat()))
    }

    pub(super) fn of(mut peer: Peer) -> Self {
        let address = peer.ask("serve auto://10.78.0.1:0", "serving").get("addr").to_owned();
        Self { peer, address }
    }

    /// Checks that both processes are alive, and end well.
    pub(super) fn finish(self, client: Client) {
        client.0.log().lines().filter(|line| line.contains("avoided")).for_each(|line| println!("{line}"));
        client.0.quit();
        self.peer.quit();
    }
}

pub(super) struct Client(pub(super) Peer);

impl Client {
    /// Starts one with a channel. `how` is the address, perhaps followed by `defaults`, or by `hastily` for handshakes that have time for only a path or two.
    pub(super) fn start(how: &str, env: Env<'_>) -> Self {
        let mut client = Self(Peer::start(ROLE, &[COMMON, QUICK, env].concat()));
        client.open(how);
        client
    }

    /// Opens another channel, which the following calls use.
    pub(super) fn open(&mut self, how: &str) {
        self.0.say(&format!("open {how}"));
    }

    /// Puts and gets values of these lengths. No call may fail.
    pub(super) fn trade(&mut self, lengths: &str) -> Line {
        let traded = self.0.ask(&format!("trade {lengths}"), "traded");
        assert_eq!(traded.number("failed"), 0, "{traded:?}");
        traded
    }

    /// Makes calls until a field of the report contains `text`, and then calls of all kinds.
    pub(super) fn until(&mut self, field: &str, text: &str) -> Line {
        let start = Instant::now();
        loop {
            let traded = self.trade("4000");
            if traded.get(field).contains(text) {
                return self.trade(ALL_KINDS);
            }
            assert!(start.elapsed() < SETTLES, "no {text:?} in {traded:?}");
            std::thread::sleep((start.elapsed() / 2).min(Duration::from_secs(2)));
        }
    }

    pub(super) fn until_rdma(&mut self) -> Line {
        self.until("transport", "rc_verbs/")
    }
}
