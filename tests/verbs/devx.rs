//! Which transport a ConnectX takes with and without DEVX, and that both sides rest whichever it is.

use std::time::Duration;

use libtest_mimic::Trial;
use testkit::{backends::card_lane, child, wait::Wait};
use ucrpc::Bytes;

use crate::{
    counts::Counts,
    store::{self, KEEP, PATIENCE, RETURN, request},
};

type Variables = &'static [(&'static str, &'static str)];

struct Case {
    name: &'static str,
    /// The server inherits these.
    client: Variables,
    server: Variables,
    /// The transport from UCX 1.14 on. Before that, it is always `rc_mlx5`.
    lane: &'static str,
}

const UCX: (&str, &str) = ("SCHEME", "ucx");
/// With UD as a lane of its own, DEVX is off on `ucx://`.
const BOTH_RC: (&str, &str) = ("UCX_TLS", "rc,ud");
const ONLY_MLX5: (&str, &str) = ("UCX_TLS", "rc_x");
const NO_DEVX: (&str, &str) = ("CARD_DEVX", "0");

const CASES: [Case; 7] = [
    Case { name: "ucx_prefers_rc_verbs", client: &[UCX], server: &[], lane: "rc_verbs" },
    Case { name: "ucx_with_only_rc_keeps_devx", client: &[UCX, ("UCX_TLS", "rc")], server: &[], lane: "rc_mlx5" },
    Case {
        name: "a_client_without_devx_gets_rc_verbs",
        client: &[NO_DEVX],
        server: &[("CARD_DEVX", "1")],
        lane: "rc_verbs",
    },
    Case { name: "a_server_without_devx_gets_rc_verbs", client: &[], server: &[NO_DEVX], lane: "rc_verbs" },
    Case {
        name: "a_server_with_only_rc_mlx5_is_reached",
        client: &[UCX, BOTH_RC],
        server: &[ONLY_MLX5],
        lane: "rc_mlx5",
    },
    Case {
        name: "a_client_with_only_rc_mlx5_is_served",
        client: &[UCX, ONLY_MLX5],
        server: &[BOTH_RC],
        lane: "rc_mlx5",
    },
    Case { name: "only_rc_mlx5_works_without_devx", client: &[ONLY_MLX5, NO_DEVX], server: &[], lane: "rc_mlx5" },
];

pub fn trials() -> Vec<Trial> {
    let cases = CASES.iter().filter(|_| card_lane().contains("mlx5"));
    cases.map(|case| child::trial(format!("devx/{}", case.name), case.client)).collect()
}

/// Waits for a time in which the card raises no event for these processes.
async fn rest(processes: [u32; 2]) {
    let events = || processes.map(|process| Counts::of(process).get("events"));
    let is_quiet = async || {
        let before = events();
        tokio::time::sleep(Duration::from_millis(200)).await;
        events() == before
    };
    Wait::up_to(PATIENCE / 3).asking("both sides rest", is_quiet).await;
}

pub async fn run(name: &str) {
    let case = CASES.iter().find(|case| case.name == name).expect("a case");
    let (server, client) = store::start(case.server, PATIENCE / 2).await;
    let (path, processes) = (store::path(&client), [std::process::id(), server.pid()]);
    let lane = if store::ucx_version() >= (1, 14, 0) { case.lane } else { "rc_mlx5" };
    assert!(["rc_verbs", "rc_mlx5"].iter().all(|it| path.contains(it) == (*it == lane)), "{path}");

    for len in [5000, 1 << 20] {
        let sent: Bytes = std::iter::repeat_with(|| fastrand::u8(..)).take(len).collect();
        client.echo(request(KEEP)).attachment(sent.clone()).await.expect("a call");
        rest(processes).await;
        assert!(*client.echo(request(RETURN)).await.expect("a call").attachment() == sent);
    }

    // UCX itself arms an interface that has lost its last endpoint.
    drop(client);
    rest(processes).await;
}
