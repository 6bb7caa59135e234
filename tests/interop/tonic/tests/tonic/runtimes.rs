//! Runtimes that are stuck, have no timers, or have a paused clock. A case with a `Build` must pass with tonic itself, too.

use std::sync::mpsc;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tonic::{Code, service::Routes, tunnel::Tunnel};

use crate::bed::Build;
use crate::puppet::{Client, ask, code, open, pipe, service, single};

const INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_millis(1500);

/// Starts a runtime with one thread, which lasts as long as the process.
fn start(builder: &mut Builder) -> Handle {
    let runtime = builder.build().unwrap();
    let handle = runtime.handle().clone();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    handle
}

/// Blocks that thread until the result is dropped.
async fn block(runtime: &Handle) -> mpsc::Sender<()> {
    let (guard, released) = mpsc::channel();
    let (begun, has_begun) = oneshot::channel();
    runtime.spawn(async move { (begun.send(()), released.recv()) });
    has_begun.await.unwrap();
    guard
}

pub async fn a_keepalive_gives_a_stuck_server_up(build: Build) {
    let runtime = start(Builder::new_current_thread().enable_all());
    let server = runtime.spawn(async move { serve!(build) }).await.unwrap();
    let busy = connect!(build, server.address, .http2_keep_alive_interval(INTERVAL).keep_alive_timeout(TIMEOUT)
        .connect_timeout(crate::PATIENCE * 2));
    let patient = connect!(build, server.address);
    let (_sender, replies) = pipe();
    let (mut replies, _) = open(&busy, single(), replies).await;
    assert!(tokio::time::timeout(TIMEOUT + 3 * INTERVAL, replies.message()).await.is_err(), "a live server stays");

    let guard = block(&runtime).await;
    let given_up = async {
        assert_eq!(code(ask(&busy, "").await), Code::Unavailable);
        assert!(replies.message().await.is_err());
        // The next call does not wait for the connect timeout.
        assert!(ask(&busy, "").await.is_err());
        drop(guard);
    };
    tokio::join!(ask(&patient, ""), given_up).0.unwrap();

    // tonic cancels the calls that it sends before it has noticed.
    while ask(&busy, "").await.is_err() {}
    crate::bed::settle(&busy, build).await;
}

/// The server blocks for longer than the timeout, just when a ping would be due if answers did not postpone it.
pub async fn a_keepalive_spares_a_server_that_has_just_answered(build: Build) {
    let runtime = start(Builder::new_current_thread().enable_all());
    let server = runtime.spawn(async move { serve!(build) }).await.unwrap();
    let second = Duration::from_secs(1);
    let client = connect!(build, server.address, .http2_keep_alive_interval(4 * second).keep_alive_timeout(second / 2));
    for _ in 0..3 {
        tokio::time::sleep(second).await;
        ask(&client, "").await.unwrap();
    }

    let guard = block(&runtime).await;
    let release = async {
        tokio::time::sleep(5 * second / 2).await;
        drop(guard);
    };
    tokio::join!(ask(&client, ""), release).0.unwrap();
}

pub async fn a_keepalive_gives_a_stuck_client_up(build: Build) {
    let server = serve!(build, .http2_keepalive_interval(Some(INTERVAL)).http2_keepalive_timeout(Some(TIMEOUT)));
    let runtime = start(Builder::new_current_thread().enable_all());
    let client = runtime.spawn(async move { connect!(build, server.address) }).await.unwrap();
    let (sender, replies) = pipe();
    let _call = open(&client, single(), replies).await;
    assert!(tokio::time::timeout(TIMEOUT + 3 * INTERVAL, sender.closed()).await.is_err(), "a live client stays");

    let _guard = block(&runtime).await;
    sender.closed().await;
}

/// Like release 0.1.3, a server or channel of ucrpc that the program builds itself answers only the transport's pings.
pub async fn a_keepalive_spares_a_peer_that_has_not_agreed_to_it() {
    let builder = ucrpc_rpc::Server::builder().service(Tunnel::new(Routes::new(service())));
    let own_server = builder.listen("auto://127.0.0.1:0").start().unwrap();
    let endpoint = crate::mixing::endpoint(own_server.address().to_string().trim_start_matches("auto://"));
    let pinging = endpoint.http2_keep_alive_interval(INTERVAL).keep_alive_timeout(TIMEOUT).connect_lazy();
    // That server has no gRPC, so this call may fail if the tunnel is slow to open.
    _ = ask(&Client::new(pinging.clone()), "").await;

    let server = serve!(Build::New, .http2_keepalive_interval(Some(INTERVAL)).http2_keepalive_timeout(Some(TIMEOUT)));
    let own_channel = ucrpc_rpc::Channel::connect(format!("auto://{}", server.address)).await.unwrap();

    let stays_open = async |channel| {
        let client = crate::bed::checked(Build::New, channel).await;
        let (mut replies, _) = open(&client, single(), stream::pending().boxed()).await;
        assert!(tokio::time::timeout(TIMEOUT + 3 * INTERVAL, replies.message()).await.is_err());
    };
    tokio::join!(stays_open(pinging), stays_open(own_channel.into()));
}

pub async fn a_runtime_needs_no_timers(build: Build) {
    let runtime = start(Builder::new_current_thread().enable_io());
    let mut server = runtime.spawn(async move { serve!(build) }).await.unwrap();
    let channel = runtime.spawn(async move { crate::mixing::endpoint(server.address).connect().await });
    let client = crate::bed::checked(build, channel.await.unwrap().unwrap()).await;

    drop((client, server.stop));
    (&mut server.task).await.unwrap().unwrap();
}

pub async fn a_paused_clock_means_grpc(build: Build) {
    let calls = start(Builder::new_current_thread().enable_all()).spawn(async move {
        let server = serve!(build);
        let before = connect!(build, server.address);
        tokio::time::pause();
        let channel = crate::mixing::endpoint(server.address).connect().await.unwrap();
        assert!(channel.transport().to_string().contains("paused"));

        for client in [before, Client::new(channel)] {
            for _ in 0..2 {
                assert_eq!(ask(&client, "carrier").await.unwrap(), "grpc");
                open(&client, single(), stream::empty().boxed()).await;
            }
        }
    });
    calls.await.unwrap();
}
