//! With `UCRPC_REQUIRE=rdma` or `require_rdma`, no call takes gRPC or a tunnel over TCP.

use std::time::Duration;

use testkit::{child::Peer, wait::Wait};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::bed::{Build, free_address, spawn};
use crate::mixing::{assert_grpc, endpoint};
use crate::puppet::{Client, ask};

const SOON: Wait = Wait::up_to(Duration::from_secs(100)).every(Duration::from_millis(5));

pub async fn calls_fail_with_the_reason_until_a_server_has_a_fast_tunnel() {
    let address = free_address();
    let client = Client::new(endpoint(&address).connect_lazy());
    let call = async || ask(&client, "carrier").await.inspect(|carrier| Build::New.check(carrier));
    let fails_with = async |words: &str| {
        let has_reason = |status: Status| status.code() == Code::Unavailable && status.message().contains(words);
        SOON.asking("calls fail with the reason", async || call().await.is_err_and(has_reason)).await;
        endpoint(&address).connect().await.expect_err("no tunnel");
        ask(&Client::new(endpoint(&address).require_rdma(false).connect().await.unwrap()), "").await.unwrap();
    };

    let mut server = spawn(Build::New, &address);
    call().await.expect("the first call waits for shared memory");
    assert!(server.wait().success());

    let server = spawn(Build::Old, &address);
    fails_with("no tunnel over rdma").await;
    drop(server);

    let variables = [("LISTEN", &*address), ("UCRPC_TRANSPORT", "tcp"), ("UCRPC_REQUIRE", "")];
    let mut server = Peer::start_with("server", "New", &variables);
    server.read_address();
    fails_with("rdma is required, but").await;
    drop(server);

    let _server = spawn(Build::New, &address);
    SOON.asking("calls succeed again", async || call().await.is_ok()).await;
}

pub async fn only_the_setting_fails_a_channel_that_can_have_no_tunnel() {
    let server = serve!(Build::New);
    let slow = || endpoint(server.address).tcp_nodelay(false);
    assert_grpc(slow().connect().await.unwrap(), "tcp_nodelay").await;
    assert_grpc(Channel::balance_list([slow()].into_iter()), "balances").await;

    slow().require_rdma(true).connect().await.expect_err("no tunnel");
    let status = ask(&Client::new(slow().require_rdma(true).connect_lazy()), "").await.unwrap_err();
    assert!(status.code() == Code::Unavailable && status.message().contains("tcp_nodelay"), "{status}");
    ask(&Client::new(Channel::balance_list([slow().require_rdma(true)].into_iter())), "").await.unwrap_err();
}
