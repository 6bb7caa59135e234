//! The variables with which `docs/troubleshooting.md` turns off what ucrpc adds to UCX.

use libtest_mimic::Trial;
use testkit::child::{self, Peer};
use ucrpc::Bytes;

use crate::{
    counts::Counts,
    hosts::plant,
    store::{self, KEEP, PATIENCE, RETURN, request},
};

const CASE: &str = "the_manuals_variables_turn_our_additions_off";

pub fn trials() -> Vec<Trial> {
    vec![child::trial(format!("plain-ucx/{CASE}"), &[])]
}

fn manuals_variables() -> Vec<(&'static str, &'static str)> {
    let page = include_str!("../../docs/troubleshooting.md");
    let (_, section) = page.split_once("\n## RDMA misbehaves").expect("the section");
    let block = section.split("```").nth(1).expect("a block");
    block.lines().filter_map(|line| line.strip_prefix("export ")?.split_whitespace().next()?.split_once('=')).collect()
}

pub async fn run(case: &str) {
    if case == "call" {
        return call().await;
    }
    let host = plant("node1", &[]);
    let mut variables = manuals_variables();
    variables.push(("CARD_HOST", &host));
    assert!(Peer::start_with("plain-ucx", "call", &variables).wait().success());
}

/// The server inherits the variables, and the host with two cards.
async fn call() {
    let (server, client) = store::start(&[], PATIENCE / 2).await;
    let counts = || [std::process::id(), server.pid()].map(Counts::of);
    let path = store::path(&client);
    assert!(path.contains("rc_verbs") && !path.contains("mlx5"), "{path}");
    let read = counts().map(|counts| counts.get("read_bytes"));
    assert_eq!(read, [0, 0], "ucrpc has tested the path with a transfer");

    for len in [0, 100, 5000, 64 << 10, 1 << 20, 5 << 20] {
        let sent: Bytes = (0..len).map(|at| (at % 251) as u8).collect();
        client.echo(request(KEEP)).attachment(sent.clone()).await.expect("a call");
        assert!(*client.echo(request(RETURN)).await.expect("a call").attachment() == sent);
    }

    // With a direct read, the server would send only the response.
    let [_, before] = counts();
    for _ in 0..20 {
        client.echo(request("")).attachment(Bytes::from(vec![7; 64 << 10])).await.expect("a call");
    }
    let sends = Counts::of(server.pid()).since(&before).get("rdma_sends");
    assert!(sends >= 40, "{sends} sends");
}
