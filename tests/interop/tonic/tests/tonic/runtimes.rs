//! Runtimes that are stuck, have no timers, or have a paused clock. Each case must pass with tonic itself, too.

use std::sync::mpsc;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tonic::Code;

use crate::bed::Build;
use crate::puppet::{ask, code, open, pipe, single};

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
    let busy = connect!(build, server.address, .http2_keep_alive_interval(INTERVAL).keep_alive_timeout(TIMEOUT));
    let patient = connect!(build, server.address);
    let (_sender, replies) = pipe();
    let (mut replies, _) = open(&busy, single(), replies).await;
    assert!(tokio::time::timeout(TIMEOUT + 3 * INTERVAL, replies.message()).await.is_err(), "a live server stays");

    let guard = block(&runtime).await;
    let given_up = async {
        assert_eq!(code(ask(&busy, "").await), Code::Unavailable);
        assert!(replies.message().await.is_err());
        drop(guard);
    };
    tokio::join!(ask(&patient, ""), given_up).0.unwrap();

    // tonic cancels the calls that it sends before it has noticed.
    while ask(&busy, "").await.is_err() {}
    crate::bed::settle(&busy, build).await;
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

        for client in [before, crate::puppet::Client::new(channel)] {
            for _ in 0..2 {
                assert_eq!(ask(&client, "carrier").await.unwrap(), "grpc");
                open(&client, single(), stream::empty().boxed()).await;
            }
        }
    });
    calls.await.unwrap();
}
