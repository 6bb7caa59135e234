//! Which transport a ConnectX takes with and without DEVX, and that both sides rest whichever it is.

use std::{fs, time::Duration};

use libtest_mimic::Trial;
use testkit::{backends::card_lane, child, wait::Wait};
use ucrpc::Bytes;

use crate::{
    counts::Counts,
    hosts,
    store::{self, KEEP, PATIENCE, RETURN, request},
};

type Variables = &'static [(&'static str, &'static str)];

struct Case {
    name: &'static str,
    /// The server inherits these.
    client: Variables,
    server: Variables,
    /// Words of the reason that the client logs for `rc_verbs`. Without one, and before UCX 1.14, the transport is `rc_mlx5`.
    reason: Option<&'static str>,
}

const fn case(name: &'static str, client: Variables, server: Variables, reason: Option<&'static str>) -> Case {
    Case { name, client, server, reason }
}

const UCX: (&str, &str) = ("SCHEME", "ucx");
/// With UD as a lane of its own, DEVX is off on `ucx://`.
const BOTH_RC: (&str, &str) = ("UCX_TLS", "rc,ud");
const ONLY_MLX5: (&str, &str) = ("UCX_TLS", "rc_x");
const NO_DEVX: (&str, &str) = ("CARD_DEVX", "0");
const NOT_BUILT: (&str, &str) = ("CARD_UCX_DEVX", "0");
/// What UCX's own `ucx.conf` sets on Grace, from 1.20.1 on.
const GRACE: (&str, &str) = ("UCX_IB_MLX5_DEVX_OBJECTS", "auto");
const ON_DEMAND: (&str, &str) = ("UCX_REG_NONBLOCK_MEM_TYPES", "host");

const MIXED: &str = "another_vendors_card_takes_neither_devx_nor_itself_away";

const CASES: [Case; 15] = [
    case("ucx_prefers_rc_verbs", &[UCX], &[], Some("off on ucx://")),
    case("ucx_with_only_rc_keeps_devx", &[UCX, ("UCX_TLS", "rc")], &[], None),
    case("a_client_without_devx_gets_rc_verbs", &[NO_DEVX], &[("CARD_DEVX", "1")], Some("gets no DEVX")),
    case("a_server_without_devx_gets_rc_verbs", &[], &[NO_DEVX], Some("the peer lacks DEVX")),
    case("a_kernel_without_event_channels_gets_rc_verbs", &[("CARD_DEVX_EVENTS", "0")], &[], Some("gets no DEVX")),
    case("a_ucx_that_was_built_without_devx_gets_rc_verbs", &[NOT_BUILT], &[], Some("built without it")),
    case("the_user_may_switch_devx_off", &[("UCX_IB_MLX5_DEVX", "n")], &[], Some("switches DEVX off")),
    case("a_server_with_only_rc_mlx5_is_reached", &[UCX, BOTH_RC], &[ONLY_MLX5], None),
    case("a_client_with_only_rc_mlx5_is_served", &[UCX, ONLY_MLX5], &[BOTH_RC], None),
    case("only_rc_mlx5_works_without_devx", &[ONLY_MLX5, NO_DEVX], &[], None),
    case(MIXED, &[("UCRPC_RAILS", "ucx")], &[], None),
    case("an_empty_list_of_objects_gets_rc_verbs", &[(GRACE.0, "")], &[], Some("no completion queues")),
    case("grace_without_paging_keeps_devx", &[GRACE, ON_DEMAND], &[], None),
    case("grace_with_old_paging_gets_rc_verbs", &[GRACE, ON_DEMAND, ("CARD_ODP", "1")], &[], Some("on-demand paging")),
    case("grace_with_new_paging_keeps_devx", &[GRACE, ON_DEMAND, ("CARD_ODP", "2")], &[], None),
];

pub fn trials() -> Vec<Trial> {
    // The system's UCX is too old for Grace's settings, and for the card to take its DEVX away.
    let has_new_ucx = std::env::var_os("UCRPC_UCX_LIBRARY").is_some();
    let suits = |case: &&Case| has_new_ucx || [GRACE, NOT_BUILT].iter().all(|new| !case.client.contains(new));
    let cases = CASES.iter().filter(|_| card_lane().contains("mlx5")).filter(suits);
    cases.map(|case| child::trial(format!("devx/{}", case.name), case.client)).collect()
}

/// Plants a host whose second card is not NVIDIA's.
fn mixed_host() -> String {
    let host = hosts::plant("mixed", &[("sim1", "generic", "")]);
    fs::remove_file(format!("{host}/sys/class/infiniband/sim1/device/driver")).expect("a planted driver");
    host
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
    let [log, ucx_log] = ["log", "ucx_log"].map(|file| std::env::var("CARD_FABRIC").expect("the card") + "/" + file);
    tracing_subscriber::fmt().with_ansi(false).with_writer(fs::File::create(&log).expect("a file")).init();
    let host = (name == MIXED).then(mixed_host);
    let mut variables = [case.server, &[("UCX_LOG_FILE", &ucx_log)]].concat();
    variables.extend(host.as_deref().map(|host| ("CARD_HOST", host)));

    let (server, client) = store::start(&variables, PATIENCE / 2).await;
    let (path, processes) = (store::path(&client), [std::process::id(), server.pid()]);
    let reason = case.reason.filter(|_| store::ucx_version() >= (1, 14, 0));
    assert_eq!(["rc_verbs", "rc_mlx5"].map(|it| path.contains(it)), [reason.is_some(), reason.is_none()], "{path}");
    if host.is_some() {
        // Each of the server's ports has a queue pair for UD.
        let with_one_port = Counts::of(processes[0]).get("queue_pairs");
        assert!(Counts::of(server.pid()).get("queue_pairs") > with_one_port, "the server has left its second card out");
    }

    let [log, ucx_log] = [log, ucx_log].map(|file| fs::read_to_string(file).unwrap_or_default());
    let lines: Vec<_> = log.lines().filter(|line| line.contains("rc_verbs instead of")).collect();
    assert!(lines.len() == reason.iter().len() && lines.iter().zip(reason).all(|(it, why)| it.contains(why)), "{log}");
    assert!(!ucx_log.contains("ERROR") && !ucx_log.contains("WARN"), "{ucx_log}");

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
