//! Peers in namespaces of their own, as container runtimes make them: a host with a container, and two containers.

use libtest_mimic::Trial;
use testkit::scale::scaled;

use crate::{
    Outcome,
    death::PATIENT,
    hosts::{end, talk},
    needs::{self, WHEELS, wheel},
    netns::{Host, Net},
    process::{Env, Peer, SHARED_MEMORY},
};

/// The arguments of `unshare` for the namespaces that a peer has for itself. `--kill-child` ends the peer together with `unshare`.
type Own = &'static [&'static [&'static str]];
pub(crate) const PID: &[&str] = &["--pid", "--mount-proc", "--kill-child"];
pub(crate) const IPC: &[&str] = &["--ipc"];
const USER: &[&str] = &["--user", "--map-root-user"];

/// The first one is a process of the host.
const MIXES: [Own; 8] = [&[], &[PID], &[IPC], &[USER], &[PID, IPC], &[PID, USER], &[IPC, USER], &[PID, IPC, USER]];

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for version in [None].into_iter().chain(WHEELS.map(Some)) {
        for (networks, client_on) in [("one-network", Host::A), ("two-networks", Host::B)] {
            let name = format!("containers/{networks}/{}", version.unwrap_or("installed"));
            trials.push(needs::netns(&name, move || mixes(&Vec::from_iter(version.map(wheel)), client_on)));
        }
    }
    trials
}

/// Starts a peer in its `own` namespaces, inside the namespace of a `network` if there is one.
pub(crate) fn start(name: &'static str, own: Own, network: Option<&str>, env: Env<'_>) -> Peer {
    let enter = network.into_iter().flat_map(|network| ["ip", "netns", "exec", network]);
    Peer::start_by(&enter.chain(["unshare"]).chain(own.concat()).collect::<Vec<_>>(), name, env)
}

/// The server is on the network of host A. A quick run has the pairs that differ most from each other.
fn mixes(library: Env<'_>, client_on: Host) -> Outcome {
    let (net, env) = (Net::new(), [library, &[(SHARED_MEMORY, "1")]].concat());
    let few: Vec<(Own, Own)> =
        vec![(&[], &[]), (&[], &[PID]), (&[PID, IPC, USER], &[]), (&[USER], &[]), (&[PID], &[PID])];
    let all: Vec<_> = MIXES.into_iter().flat_map(|server| MIXES.map(|client| (server, client))).collect();
    for &(at_server, at_client) in scaled(&few, &all) {
        println!("the server has {at_server:?}, and the client {at_client:?}");
        let mut server = start("server", at_server, Some(&net.host(Host::A)), &env);
        let mut client = start("client", at_client, Some(&net.host(client_on)), &env);
        // In two PID namespaces, both peers have the id 1.
        let is_like = at_server == at_client && !at_server.contains(&IPC) && !at_server.contains(&USER);
        for scheme in ["ucx", "auto"] {
            let address = server.listen(&format!("{scheme}://10.77.0.1:0 mode=echo {PATIENT}"));
            let is_own_memory = scheme == "auto" && client_on == Host::A;
            let opened = talk(&mut client, &address, if is_own_memory { "shared memory" } else { "ucx" });
            let is_over_memory = ["sysv", "posix"].iter().any(|lane| opened.get("transport").contains(lane));
            assert_eq!(is_over_memory, scheme == "ucx" && is_like && client_on == Host::A, "{opened:?}");
        }
        end(client, server)?;
    }
    Ok(())
}
