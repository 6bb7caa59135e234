//! Channels that follow a real Consul, which each case starts in namespaces of its own.

use rustix::process::Signal;
use serde_json::{Value, json};
use ucrpc_names::cluster;

use super::outside::*;
use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![
    real_consul_servers_may_be_frozen_or_cut_off,
    real_consul_has_tags_weights_and_checks,
    real_consul_may_want_tls_and_a_token,
];

const AGENT: &str = "127.0.0.1:32520";

/// Starts a Consul agent with extra settings. `prefix` selects the host that it runs on.
fn start(prefix: &str, folder: &std::path::Path, name: &str, mut settings: Value) -> Daemon {
    (settings["node_name"], settings["disable_update_check"]) = (json!(name), json!(true));
    (settings["ports"]["dns"], settings["ports"]["serf_wan"]) = (json!(-1), json!(-1));
    let (file, is_alone) = (folder.join(format!("{name}.json")), settings.get("retry_join").is_none());
    if is_alone {
        (settings["ports"]["http"], settings["connect"]) = (json!(32_520), json!({ "enabled": false }));
    }
    std::fs::write(&file, settings.to_string()).unwrap();
    let mode = if is_alone { "-dev".to_owned() } else { format!("-server -data-dir {}", folder.join(name).display()) };
    Daemon::start(&format!("{prefix} consul agent {mode} -log-level err -config-file {}", file.display()))
}

fn follow(bed: &Bed, name: &str) -> Channel {
    lazy(bed, cluster(name).unwrap())
}

fn real_consul_servers_may_be_frozen_or_cut_off(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let ([a, b, c], there, folder) = (replicas(bed), SecondHost::new(), tempfile::tempdir().unwrap());
    let server = |prefix: &str, number: u16, bind: &str, client: &str| {
        let ports = json!({ "http": 32_530 + number, "serf_lan": 32_540 + number, "server": 32_550 + number });
        let settings = json!({
            "bind_addr": bind, "client_addr": client, "ports": ports, "bootstrap_expect": 3,
            "retry_join": ["10.9.1.1:32542"], "retry_interval": "1s", "performance": { "raft_multiplier": 2 },
        });
        start(prefix, folder.path(), &format!("n{number}"), settings)
    };
    let _others = [2, 3].map(|number| server("", number, "10.9.1.1", "127.0.0.1"));
    let first = server(&there.prefix(), 1, "10.9.1.2", "10.9.2.2");
    // There is one node, so each server replaces the last.
    let replace_by = |server: &Replica| {
        let entry =
            json!({ "Node": "x", "Address": "127.0.0.1", "Service": { "Service": "echo", "Port": server.port() } });
        insist("127.0.0.1:32532", "PUT /v1/catalog/register", &entry.to_string());
    };
    let (all, alone) = ("consul://10.9.2.2:32531,127.0.0.1:32532,127.0.0.1:32533/echo", "consul://10.9.2.2:32531/echo");
    let has_caught_up = |server: &Replica| {
        comes_slowly_to(&follow(bed, alone), 60 * SECOND, &[server]);
        insist("10.9.2.2:32531", "GET /v1/catalog/nodes?consistent", "");
    };
    replace_by(&a);
    has_caught_up(&a);

    let channel = follow(bed, all);
    comes_slowly_to(&channel, 20 * SECOND, &[&a]);
    first.signal(Signal::STOP);
    replace_by(&b);
    comes_slowly_to(&channel, 20 * SECOND, &[&b]);
    first.signal(Signal::CONT);
    drop(channel);
    has_caught_up(&b);

    let channel = follow(bed, all);
    comes_slowly_to(&channel, 20 * SECOND, &[&b]);
    there.cut_off();
    replace_by(&c);
    comes_slowly_to(&channel, 40 * SECOND, &[&c]);
    // Its old list is better than none, and the channel says what is wrong.
    let stranded = follow(bed, alone);
    refuses(&stranded, "no contact with a leader");
    comes_to(&stranded, "b");
}

/// Registers an instance with a check that passes. `query` may have a token.
fn add(query: &str, service: &str, port: u16, mut more: Value) {
    (more["Name"], more["ID"], more["Port"]) = (json!(service), json!(format!("{service}{port}")), json!(port));
    (more["Address"], more["Check"]) = (json!("127.0.0.1"), json!({ "TTL": "1h", "Status": "passing" }));
    insist(AGENT, &format!("PUT /v1/agent/service/register{query}"), &more.to_string());
}

fn real_consul_has_tags_weights_and_checks(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let ([a, b, c], folder) = (replicas(bed), tempfile::tempdir().unwrap());
    let _agent = start("", folder.path(), "alone", json!({}));
    add("", "echo", a.port(), json!({ "Tags": ["prod", "1/2"], "Meta": { "zone": "b" } }));
    add("", "echo", b.port(), json!({ "Tags": ["0"], "Weights": { "Passing": 10, "Warning": 3 } }));
    add("", "echo", c.port(), json!({ "Tags": ["20261225"] }));
    let name = format!("consul://{AGENT}/echo");

    // The agent takes 200 connections from one address.
    let many: Vec<_> = (0..210).map(|_| follow(bed, &name)).collect();
    many.iter().for_each(|channel| eventually("all have the list", || channel.health().len() == 3));
    let tags = [("0", 10), ("20261225", 1), ("prod 1/2 zone=b", 1)].map(|(tag, weight)| (tag.to_owned(), weight));
    assert_eq!((watches(), weights(&many[209])), (1, tags.to_vec()));
    http(AGENT, "GET /v1/status/leader", "").unwrap();
    drop(many);
    eventually("the thread ends before its query", || watches() == 0);

    let [passing, warning] = ["?consistent", "?warning=true"].map(|query| follow(bed, &format!("{name}{query}")));
    let emptied = lazy(bed, cluster(&name).unwrap().allow_empty(true));
    comes_slowly_to(&passing, 20 * SECOND, &[&a, &b, &c]);
    insist(AGENT, &format!("PUT /v1/agent/check/warn/service:echo{}", b.port()), "");
    let maintain =
        |at: &Replica| insist(AGENT, &format!("PUT /v1/agent/service/maintenance/echo{}?enable=true", at.port()), "");
    maintain(&c);
    comes_slowly_to(&passing, 20 * SECOND, &[&a]);
    eventually("the weight is that of a warning", || weights(&warning) == [("0".to_owned(), 3), tags[2].clone()]);
    maintain(&a);
    refuses(&passing, "has no server");
    comes_to(&passing, "a");
    eventually("only this channel gives up its last server", || emptied.health().is_empty());
    let unknown = follow(bed, &format!("{name}2"));
    refuses(&unknown, "has no server");
    assert_eq!(unknown.resolve_error().unwrap().to_string(), "the list has no server");
}

fn real_consul_may_want_tls_and_a_token(bed: &Bed) {
    if !is_isolated(&[("CONSUL_HTTP_TOKEN", "sesame")]) {
        return;
    }
    let ([a], folder, log) = (replicas(bed), tempfile::tempdir().unwrap(), Log::start(tracing::Level::DEBUG));
    let keys = Keys::new(folder.path());
    let settings = json!({
        "ports": { "https": 32_521 }, "verify_incoming_https": true,
        "ca_file": keys.authority, "cert_file": keys.certificate, "key_file": keys.key,
        "acl": { "enabled": true, "default_policy": "deny", "tokens": { "master": "sesame", "agent": "sesame" } },
    });
    let _agent = start("", folder.path(), "alone", settings);
    add("?token=sesame", "echo", a.port(), json!({}));
    let channel = follow(bed, &format!("consul+https://127.0.0.1:32521/echo?{}", keys.query()));
    comes_slowly_to(&channel, 20 * SECOND, &[&a]);
    refuses(&follow(bed, &format!("consul+https://127.0.0.1:32521/echo?tls_ca={}", keys.authority)), "TLS");
    refuses(&follow(bed, "consul://127.0.0.1:32521/echo"), "write consul+https://");
    refuses(&follow(bed, &format!("consul://not-sesame@{AGENT}/echo")), "403");
    // An empty token in the name keeps that of the environment from being sent.
    refuses(&follow(bed, &format!("consul://@{AGENT}/echo")), "set CONSUL_HTTP_TOKEN");
    assert!(!log.text().contains("sesame"), "{}", log.text());
}
