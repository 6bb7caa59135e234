//! No dispatcher makes a key when it first sends from a region, because UCX takes no lock for that. Only a ConnectX has such keys.

use libtest_mimic::Trial;
use testkit::child::{self, Peer};
use ucrpc::Channel;

use crate::{
    counts::Counts,
    store::{self, PATIENCE, echo_client::EchoClient, request},
};

pub fn trials() -> Vec<Trial> {
    vec![
        child::trial("keys/with_a_keepalive_of_ucx".into(), &[("UCX_KEEPALIVE_INTERVAL", "20s")]),
        child::trial("keys/with_relaxed_ordering".into(), &[("UCX_IB_PCI_RELAXED_ORDERING", "try")]),
        child::trial("keys/with_other_lanes".into(), &[("UCX_KEEPALIVE_INTERVAL", "20s"), ("UCX_TLS", "rc,ud")]),
        child::trial("keys/on_ucx_with_only_rc".into(), &[("UCX_TLS", "rc")]),
        child::trial("keys/on_ucx_with_a_keepalive".into(), &[("UCX_KEEPALIVE_INTERVAL", "20s"), ("UCX_TLS", "rc")]),
    ]
}

pub async fn run(name: &str) {
    let scheme = if name == "with_other_lanes" || name.starts_with("on_ucx") { "ucx" } else { "auto" };
    let mut server = Peer::start_with("store", "serve", &[("SCHEME", scheme)]);
    let channel = Channel::builder(server.read_address()).transport(store::connection(PATIENCE / 2));
    let channel = channel.timeout(PATIENCE).connect().await.expect("a connection");
    channel.connected().await.expect("a connection");
    let client = EchoClient::new(channel);
    assert!(store::path(&client).contains("rc_"), "{}", store::path(&client));

    // Pools that grow take commands too, also on other threads. A key would take one in every round.
    let mut commands = Vec::new();
    while !commands.contains(&0) {
        assert!(commands.len() < 10, "each first send takes firmware commands: {commands:?}");
        let region = store::registered_region(1 << 20).await;
        let body = region.alloc(1 << 20).await.expect("it is empty").freeze();
        let before = Counts::of(std::process::id());
        client.echo(request("")).attachment(body).await.expect("a call");
        commands.push(Counts::of(std::process::id()).since(&before).get("firmware_commands"));
        // Its end would take commands during the next round.
        std::mem::forget(region);
    }
}
