//! What connections run over: on this host, and to `--peer`.

use ucrpc::transport::__private::Locator;
use ucrpc::transport::__private::has_rdma_lane;

use super::{Evidence, Finding};
use crate::doctor::probe::{Facts, Link, Reason, ReasonKind, SHARED_MEMORY};

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let Some(facts) = evidence.facts() else { return Vec::new() };
    let mut found = Vec::from_iter(shared_memory(&facts.auto));
    // If UCX does not work at all, or the cluster key is wrong, another finding says so.
    let needs_key = facts.loopback.error.as_ref().is_some_and(|error| error.contains("no common cluster key"));
    if facts.unusable.is_none() && !needs_key {
        found.push(on_this_host(evidence, facts));
    }
    if let (Some(link), Some(peer)) = (&facts.peer, evidence.peer) {
        found.push(to_peer(link, peer, facts));
        found.extend(unmet_demand(evidence, link, peer));
        found.extend(link.tls.iter().map(|tls| tls.finding(peer)));
        found.extend(link.traffic.iter().map(|traffic| traffic.finding(peer)));
    }
    found
}

/// What `auto://` uses on this host.
fn shared_memory(link: &Link) -> Option<Finding> {
    if link.transport.as_deref() == Some(SHARED_MEMORY) {
        return Some(Finding::ok("shared-memory", "auto:// connections on this host run over shared memory"));
    }
    let why = link.error.as_ref().or(link.fallback.as_ref().map(|reason| &reason.text))?;
    Some(
        Finding::warning("shared-memory", format!("auto:// connections on this host cannot use shared memory: {why}"))
            .effect("processes on this host use TCP, which takes several times as long")
            .fix("allow memfd_create and abstract Unix sockets in the sandbox or container profile; unset UCRPC_TRANSPORT"),
    )
}

/// Returns true if a lane uses shared memory.
fn is_shared(lane: &str) -> bool {
    ["posix", "sysv", "xpmem"].iter().any(|name| lane.split('/').next() == Some(name))
}

fn on_this_host(evidence: &Evidence<'_>, facts: &Facts) -> Finding {
    let link = &facts.loopback;
    match &link.error {
        Some(error) if error.starts_with("timed out") => {
            return Finding::error("lanes", format!("a connection on this host took too long: {error}"))
                .effect("programs that connect over UCX may time out, too")
                .fix("try again when the machine is less busy; with fewer transports in UCX_TLS, UCX connects faster");
        }
        Some(error) if error.starts_with("ucx not available") => {
            return Finding::error("lanes", format!("UCX starts, but cannot connect on this host: {error}"))
                .effect("auto:// addresses use TCP, ucx:// addresses fail")
                .fix(
                    "unset UCX_TLS UCX_NET_DEVICES; ucrpc needs tcp, RDMA, or shared memory with UCX_MM_ERROR_HANDLING=y",
                );
        }
        Some(error) => {
            return Finding::error("lanes", format!("connections on this host fail: {error}"))
                .effect("processes on this host cannot reach each other")
                .fix("ip link set lo up; check the other findings, too");
        }
        None => {}
    }
    let lanes = link.lanes.join(" + ");
    if link.lanes.iter().any(|lane| is_shared(lane)) {
        return Finding::ok("lanes", format!("ucx:// connections on this host run over {lanes}"));
    }
    let cause = match evidence.env_of(&["UCX_TLS", "UCX_MM_ERROR_HANDLING", "UCX_POSIX_ERROR_HANDLING"]) {
        Some((name, value)) => format!("{name}={value} may be the cause"),
        None => "UCX could not use shared memory".to_owned(),
    };
    Finding::warning(
        "lanes",
        format!("ucx:// connections on this host run over {lanes} instead of shared memory: {cause}"),
    )
    .effect("small messages take many times as long")
    .fix("unset UCX_TLS, or add posix,sysv to it; make sure that /dev/shm has free space")
}

/// The doctor itself connects without the demand, so that it learns the reason for TCP.
fn unmet_demand(evidence: &Evidence<'_>, link: &Link, peer: &str) -> Option<Finding> {
    let is_required = evidence.machine.env("UCRPC_REQUIRE") == Some("rdma");
    (is_required && (link.fallback.is_some() || link.is_brpc) && !peer.starts_with("tcp://")).then(|| {
        Finding::error("peer-require", format!("UCRPC_REQUIRE=rdma, and the connection to {peer} has only TCP"))
            .effect("calls to that server fail")
            .fix("see the finding about the peer, or unset UCRPC_REQUIRE")
    })
}

fn to_peer(link: &Link, peer: &str, facts: &Facts) -> Finding {
    if link.is_brpc {
        let text = format!("{peer} is a server of brpc, which ucrpc reaches over tcp");
        let bare = Locator::split(peer).map_or(peer, |it| it.rest);
        return if !peer.starts_with("ucx://") {
            Finding::info("peer", text).effect("no RDMA to this server").fix("nothing to do")
        } else {
            Finding::error("peer", text).effect("connections to this address fail").fix(format!("use tcp://{bare}"))
        };
    }
    if let Some(error) = &link.error {
        return Finding::error("peer", format!("cannot connect to {peer}: {error}"))
            .effect("programs on this host cannot reach it")
            .fix(if error.contains("TLS") {
                crate::tls::HINT
            } else {
                "check that a ucrpc server runs there; docs/troubleshooting.md explains the error"
            });
    }
    let rdma = facts.resources.iter().any(|resource| has_rdma_lane(resource));
    if link.is_ucx() {
        let lanes = link.lanes.join(" + ");
        let local = link.lanes.iter().any(|lane| is_shared(lane));
        if rdma && !local && link.lanes.iter().all(|lane| lane.starts_with("tcp")) {
            return Finding::warning(
                "peer",
                format!("the connection to {peer} runs over {lanes}, although this host has RDMA"),
            )
            .effect("higher latency and CPU time than with RDMA")
            .fix("run ucrpc doctor on the peer, too; compare UCX_TLS on both sides");
        }
        return Finding::ok("peer", format!("the connection to {peer} runs over ucx ({lanes})"));
    }
    let transport = link.transport.as_deref().unwrap_or("nothing");
    if transport == SHARED_MEMORY {
        return Finding::ok("peer", format!("the connection to {peer} runs over {transport}"));
    }
    let effect = "no RDMA and no shared memory to that peer";
    match &link.fallback {
        Some(reason) if reason.kind == ReasonKind::NoDevice => {
            Finding::info("peer", format!("the connection to {peer} runs over {transport}: {}", reason.text))
                .effect("none without an RDMA device")
                .fix(remedy(reason))
        }
        Some(reason) => {
            let finding = if is_peers_choice(reason) && !rdma { Finding::info } else { Finding::warning };
            finding("peer", format!("the connection to {peer} runs over {transport}: {}", reason.text))
                .effect(effect)
                .fix(remedy(reason))
        }
        None => Finding::info("peer", format!("the connection to {peer} runs over {transport}, as its address says"))
            .effect(effect)
            .fix("use an auto:// address"),
    }
}

/// Returns true if the peer's address or settings allow nothing but TCP.
fn is_peers_choice(reason: &Reason) -> bool {
    reason.kind == ReasonKind::PeerHasNone && reason.text.ends_with("the policy is tcp only")
}

fn remedy(reason: &Reason) -> &'static str {
    match reason.kind {
        _ if is_peers_choice(reason) => "let the peer listen on an auto:// address, without UCRPC_TRANSPORT=tcp",
        _ if reason.text.contains("trust_rdma") => {
            "if data may cross the RDMA network unencrypted, set Tls::trust_rdma or --tls-trust-rdma on both sides"
        }
        _ if reason.text.contains("UCRPC_BYPASS_PROXY") => {
            "if the proxy need not see the calls, set UCRPC_BYPASS_PROXY=yes on both sides"
        }
        _ if reason.text.contains("UCX_IB_PKEY") => {
            "find a key of both ports in /sys/class/infiniband/*/ports/*/pkeys, and set UCX_IB_PKEY to it without its highest bit"
        }
        _ if reason.text.contains("libibverbs") => "see the finding rdma-used on the host that the text is about",
        ReasonKind::NoSharedMemory => {
            "run both processes as the same user, and in one network namespace; shm:///path works between containers"
        }
        ReasonKind::Disabled => "unset the variable that switches UCX off",
        ReasonKind::NoLibrary => "see the finding ucx-library or ucx-start",
        ReasonKind::NoDevice => "nothing to do; with an RDMA device, see the findings about it and UCX_TLS",
        ReasonKind::Untrusted => {
            "copy the cluster key from one side to the other; ucrpc doctor on both sides says where each looks for it"
        }
        ReasonKind::PeerHasNone => "run ucrpc doctor on the peer, which says what is missing there",
        ReasonKind::VersionMismatch => {
            "install one version of UCX on both sides, or set UCRPC_UCX_LIBRARY=/path/libucp.so.0"
        }
        ReasonKind::SettingsMismatch => "set the same UCX_* variables on both sides; the text above has both sets",
        ReasonKind::Unreachable => {
            "ucrpc fabric finds a faulty port; compare UCX_TLS and UCX_NET_DEVICES of both sides; containers on one host need a common /dev/shm and IPC namespace"
        }
        ReasonKind::ProofTimedOut => {
            "check for a firewall between the hosts' ephemeral ports, a wrong UCX_NET_DEVICES, or a device without a route"
        }
        ReasonKind::Failed => "set UCX_LOG_LEVEL=debug on the side that reports the failure",
    }
}
