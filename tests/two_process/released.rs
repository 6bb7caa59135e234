//! This build and each released one, in both directions: the release is the server, or the client.
//!
//! `cargo xtask test released` builds each release's copy of this test program, which takes the same commands. It also
//! builds [`program`] against each release.

pub(crate) mod program;

use libtest_mimic::Trial;
use testkit::releases;

use crate::{
    Outcome,
    negotiation::NO_UCX,
    process::{Env, PROGRAM, Peer, SHARED_MEMORY, SOON},
    suite::{self, Path, here},
    verbs,
};

/// The name of a peer that runs [`program`].
pub(crate) const USER: &str = "user";

/// A release, and where `xtask/scripts/released.sh` puts its programs.
#[derive(Clone, Copy)]
pub(crate) struct Release {
    pub(crate) commit: &'static str,
    pub(crate) peer: &'static str,
    program: &'static str,
}

impl Release {
    pub(crate) fn new(commit: &'static str) -> Self {
        let path = |name| format!("{}/target/released/bin/{commit}/{name}", env!("CARGO_MANIFEST_DIR")).leak();
        Self { commit, peer: path("two_process"), program: path("program") }
    }
}

pub(crate) fn trials() -> Vec<Trial> {
    let releases = releases::chosen().map(Release::new);
    let trials = releases.flat_map(|release| suites(&release).into_iter().chain(programs(release)));
    // They need the releases, so they run only with `--ignored`.
    trials.map(|trial| trial.with_ignored_flag(true)).collect()
}

/// The suite over each address, and over each choice that `auto://` has.
fn suites(release: &Release) -> Vec<Trial> {
    let paths = [
        here("tcp", "tcp", &[NO_UCX], "tcp"),
        here("unix", "unix", &[NO_UCX], "unix"),
        here("shm", "shm", &[NO_UCX], "shared memory"),
        here("ucx-tcp", "ucx", &[("UCX_TLS", "tcp")], "tcp/"),
        here("ucx-posix", "ucx", &[("UCX_TLS", "posix")], "posix"),
        here("auto-tcp", "auto", &[NO_UCX], "tcp"),
        here("auto-shm", "auto", &[NO_UCX, (SHARED_MEMORY, "1")], "shared memory"),
        here("auto-ucx", "auto", &[("UCX_TLS", "tcp")], "tcp/"),
    ];
    both_ways("released", release, &paths)
}

/// The suite over RC, in a guest. `auto://` has a UCX context of its own there, with other settings to agree on.
pub(crate) fn over_verbs() -> Vec<Trial> {
    let path = Path { listen: format!("auto://{}", verbs::SERVER), ..verbs::patient_path(&verbs::BACKENDS[0]) };
    let releases = releases::chosen().map(Release::new);
    let trials = releases.flat_map(|release| both_ways("verbs/released", &release, std::slice::from_ref(&path)));
    trials.map(|trial| trial.with_ignored_flag(true)).collect()
}

fn both_ways(room: &str, release: &Release, paths: &[Path]) -> Vec<Trial> {
    let both = |path: &Path| {
        let (mut from, mut to) = (path.clone(), path.clone());
        from.client.push((PROGRAM, release.peer));
        to.server.push((PROGRAM, release.peer));
        let room = |direction| format!("{room}/{}/{direction}", release.commit);
        [suite::trials_over(&room("is-client"), &from), suite::trials_over(&room("is-server"), &to)]
    };
    let trials = paths.iter().flat_map(both).flatten();
    // How a death is noticed does not depend on the other side's release.
    trials.filter(|trial| !trial.name().contains("/ended-calls/")).collect()
}

/// The checks of [`program`] over each address.
fn programs(release: Release) -> Vec<Trial> {
    const TRAFFIC: &[&str] = &["attachments", "streams"];
    const WITH_SILENCE: &[&str] = &["attachments", "streams", "silence"];
    // Empty messages take the longest. What a side knows of the other comes from calls over TCP, and otherwise from the
    // handshake, so they need one path of each kind.
    let paths = [
        (here("tcp", "tcp", &[NO_UCX], "tcp"), &["attachments", "streams", "empty-streams", "offers"][..]),
        (here("unix", "unix", &[NO_UCX], "unix"), TRAFFIC),
        (here("shm", "shm", &[NO_UCX], "shared memory"), WITH_SILENCE),
        (
            here("auto", "auto", &[NO_UCX], "shared memory"),
            &["attachments", "streams", "empty-streams", "silence", "idle", "offers"],
        ),
        (here("ucx-posix", "ucx", &[("UCX_TLS", "posix")], "posix"), WITH_SILENCE),
        (here("ucx-cm", "ucx+cm", &[("UCX_TLS", "tcp")], "ucx"), WITH_SILENCE),
    ];
    // Only UCX has messages of its own for lists and for bursts of small frames.
    let over_ucx = [
        (here("ucx-posix", "ucx", &[("UCX_TLS", "posix")], "posix"), &["lists", "bursts", "offers"][..]),
        (here("ucx-tcp", "ucx", &[("UCX_TLS", "tcp")], "tcp/"), &["lists", "bursts"]),
    ];
    let trials = paths.iter().chain(&over_ucx).flat_map(|(path, checks)| {
        checks.iter().map(|&check| {
            let (name, path) = (format!("released/{}/program/{check}/{}", release.commit, path.name), path.clone());
            Trial::test(name, move || each_calls_the_other(&release, &path, check))
        })
    });
    trials.collect()
}

/// Runs a check in both directions at once, each between two processes of its own.
fn each_calls_the_other(release: &Release, path: &Path, check: &str) -> Outcome {
    let folder = tempfile::tempdir()?;
    let released = [&path.server[..], &[(PROGRAM, release.program)]].concat();
    let start = |socket: &str, server: Env<'_>, client: Env<'_>| {
        let address = match path.listen.ends_with("://") {
            true => format!("{}{}", path.listen, folder.path().join(socket).display()),
            false => format!("{}:0", path.listen),
        };
        let (mut server, mut client) = (Peer::start(USER, server), Peer::start(USER, client));
        let serving = server.ask(&format!("serve {check} {address}"), "serving");
        client.say(&format!("check {check} {}", serving.get("addr")));
        (server, client)
    };
    let pairs = [("server", start("a", &released, &path.client)), ("client", start("b", &path.server, &released))];
    for (role, (mut server, mut client)) in pairs {
        // This names the direction in the output of a failure.
        println!("{check} over {}: {} is the {role}", path.name, release.commit);
        let checked = client.expect_within("checked", *SOON * 4);
        assert!(checked.get("transport").contains(path.over), "not over {}: {checked:?}", path.over);
        if check == "offers" {
            let has_side_connection = server.ask("sides", "sides").get("open") != "0";
            assert_eq!(has_side_connection, releases::is_at_least(release.commit, "768573b6"));
        }

        // UCX 1.13 rarely aborts with this text while a process ends. A release cannot be mended, but this build is not excused.
        let excuse = |of| (role == of).then_some("event handler to UCS_EVENT_SET_EVREAD: No such element");
        client.quit_excusing(excuse("client"));
        server.quit_excusing(excuse("server"));
    }
    Ok(())
}
