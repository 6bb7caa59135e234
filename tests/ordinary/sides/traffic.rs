//! What travels on a side connection, and what it does not hold up.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Instant;

use futures_util::future::{join_all, try_join_all};
use testkit::{certs::Authority, wait::until};
use ucrpc::{Channel, Dispatcher, Tls};

use super::life::occupy_descriptors;
use super::proxy::Delay;
use super::scene::*;
use crate::case::echo_client::EchoClient;
use crate::case::{EchoRequest, Over};
use crate::serving::LONG;

fn side_dispatchers(server: &ucrpc::Server) -> Vec<Dispatcher> {
    server.monitor().dispatchers().iter().filter(|on| on.name().starts_with("ucrpc-side")).cloned().collect()
}

pub async fn a_client_and_its_side_connection_are_one_peer(over: &'static Over) {
    let logins = AtomicUsize::new(0);
    let authenticate = move |_: &[u8]| Ok(logins.fetch_add(1, SeqCst));
    let scene =
        Scene::with(over, |server| server.authenticate(authenticate), |channel| channel.credentials("key")).await;
    let (client, peer) = (&scene.client, echo(scene.client.clone(), 0, 10).await.unwrap());
    until("the connection that `auto://` began with has gone", || scene.server.connection_infos().len() == 1).await;
    let (accepted, connects) = (scene.server.stats().connections, client.caller().stats().connects);
    scene.open_side().await;
    let (side, connection) =
        (side_dispatchers(&scene.server).remove(0), scene.server.monitor().connections().remove(0));
    let (turns, before) = (side.stats().turns_with_work, connection.stats());
    for seed in 0..10 {
        assert_eq!(echo(client.clone(), seed, LARGE).await.unwrap(), peer);
    }
    assert!(side.stats().turns_with_work >= turns + 10, "another thread has moved the bytes");
    let after = connection.stats();
    assert!(
        after.bytes_received - before.bytes_received > 20 * MIB as u64 && after.frames_sent >= before.frames_sent + 10
    );
    stream_up(client.clone(), 30).await.unwrap();
    stream_down(client.clone(), 30).await.unwrap();
    let (stats, channel) = (scene.server.stats(), client.caller());
    assert_eq!((stats.connections, scene.server.connection_infos().len(), stats.bad_frames), (accepted, 1, 0));
    assert_eq!((channel.stats().connects, channel.transports()), (connects, vec![over.transport]));
    let Scene { server, client, .. } = scene;
    drop(client);
    until("both have closed", || server.stats().side_connections == 0 && side.stats().connections == 0).await;
}

async fn pass_stuck_ones(scene: Scene) {
    scene.open_side().await;
    scene.proxy.hold(true);
    let client = || scene.client.clone();
    // More than the queues of the transport take, in both directions.
    let echoes: Vec<_> = (0..5).map(|seed| tokio::spawn(echo(client(), seed, 8 * MIB))).collect();
    let mut others: Vec<_> = (0..5).map(|_| tokio::spawn(download(client(), 8 * MIB))).collect();
    others.extend([tokio::spawn(stream_up(client(), 20)), tokio::spawn(stream_down(client(), 20))]);
    scene.until_held(2).await;
    for seed in 0..300 {
        echo(client(), seed, 4096).await.unwrap();
        stream_down(client(), 1).await.unwrap();
    }
    assert!(!echoes.iter().any(|call| call.is_finished()) && !others.iter().any(|call| call.is_finished()));
    scene.proxy.hold(false);
    join_all(echoes).await.into_iter().for_each(|call| drop(call.unwrap().unwrap()));
    join_all(others).await.into_iter().for_each(|call| call.unwrap().unwrap());
}

pub async fn small_calls_pass_large_ones_that_are_stuck(over: &'static Over) {
    pass_stuck_ones(Scene::with(over, |server| server, |channel| channel).await).await;
}

/// The server's certificate has only the name that the client was given, and not the address that the side connection dials.
pub async fn small_calls_pass_large_ones_that_are_stuck_inside_tls(over: &'static Over) {
    let authority = Authority::new("test");
    let tls = || {
        let own = authority.issue_with(&[], |params| params.subject_alt_names.truncate(1));
        Tls::from_pem(&own.certificate, &own.key).unwrap().trust_pem(authority.pem()).unwrap()
    };
    pass_stuck_ones(Scene::with(over, |server| server.tls(tls()), |channel| channel.tls(tls())).await).await;
}

/// Except over UCX, nothing behind such an attachment is read.
pub async fn small_calls_pass_an_attachment_that_waits_for_its_handler(over: &'static Over) {
    let scene = Scene::with(over, |server| server.attachments_on_demand("ucrpc.example.Echo", "Echo"), |it| it).await;
    scene.open_side().await;
    let request = EchoRequest { payload: "on demand".into(), ..gated() };
    let large = tokio::spawn(scene.client.echo(request).attachment(content(1, LARGE)).into_future());
    until("its handler waits", || scene.state.waited.load(SeqCst) == 1).await;
    download(scene.client.clone(), 10).await.unwrap();
    scene.state.gate.send_replace(true);
    assert!(*large.await.unwrap().unwrap().attachment() == content(1, LARGE));
}

/// Returns true if most of a dozen rounds take the side connection. Each of those takes its dispatcher at least one turn.
async fn takes_side(scene: &Scene, round: impl AsyncFn()) -> bool {
    let side = side_dispatchers(&scene.server).remove(0);
    let before = side.stats().turns_with_work;
    for _ in 0..12 {
        round().await;
    }
    side.stats().turns_with_work - before > 6
}

pub async fn only_calls_that_overlap_leave_the_main_connection_of_one_host(over: &'static Over) {
    let (scene, begun) = (Scene::new(over).await, Instant::now());
    let client = || scene.client.clone();
    let lone = async || {
        echo(client(), 0, 10).await.unwrap();
        echo(client(), 1, MIB / 4).await.unwrap();
    };
    // A control message that meets a large frame counts as another call for a second, so the first attempts may fail.
    loop {
        // This one is too long for the main connection, which says nothing about the next ones.
        echo(client(), 2, LARGE).await.unwrap();
        if !takes_side(&scene, lone).await {
            break;
        }
        assert!(begun.elapsed() < LONG / 5, "lone calls take the side connection");
    }

    // Both requests are small, so the server must notice that they overlap.
    let together = async || drop(tokio::try_join!(download(client(), MIB / 4), echo(client(), 0, 10)).unwrap());
    while !takes_side(&scene, together).await {
        assert!(begun.elapsed() < LONG / 2, "calls that overlap stay on the main connection");
    }
}

/// No call waits for the side connection, but those that wait for the main one take it when it has opened.
pub async fn a_first_burst_moves_when_the_side_connection_opens(over: &'static Over) {
    const CALLS: usize = 40;
    for (up, down) in [(8 * MIB, 0), (0, 8 * MIB)] {
        let scene = Scene::with(over, |server| server, |channel| channel).await;
        scene.proxy.delays.lock().unwrap().main = Delay { up: 1, down: 1 };
        let request = EchoRequest { sleep_ms: down as u32, payload: "no echo".into(), ..EchoRequest::default() };
        let calls = (0..CALLS).map(|_| scene.client.echo(request.clone()).attachment(content(0, up)).into_future());
        try_join_all(calls.map(|call| async { call.await.map(drop) })).await.unwrap();
        let on_main = scene.proxy.on_main.load(SeqCst) / (8 * MIB);
        assert!((1..CALLS / 2).contains(&on_main), "{on_main} large frames have taken the main connection");
    }
}

pub async fn a_cancel_follows_its_large_request(over: &'static Over) {
    let scene = Scene::new(over).await;
    scene.proxy.hold(true);
    let calls: Vec<_> =
        (0..8).map(|seed| scene.client.echo(gated()).attachment(content(seed, 8 * MIB)).into_future()).collect();
    scene.until_held(1).await;
    drop(calls);
    // The cancels on the main connection have overtaken their requests.
    echo(scene.client.clone(), 0, 10).await.unwrap();
    scene.proxy.hold(false);
    echo(scene.client.clone(), 0, LARGE).await.unwrap();
    until("no handler is left", || scene.server.stats().running == 0).await;
    let cancelled = scene.server.stats().cancelled;
    assert!((1..8).contains(&cancelled), "some were sent, and the others never left the client: {cancelled}");
}

/// The side connection takes no more frames, and the request is still on its way there.
pub async fn a_cancel_follows_its_request_on_a_side_connection_that_closes(over: &'static Over) {
    let scene = Scene::new(over).await;
    scene.proxy.hold(true);
    let call = scene.client.echo(gated()).attachment(content(0, LARGE)).into_future();
    scene.until_held(1).await;

    // Nothing shows that it has stopped. Both ends look at their descriptors four times a second.
    let _most = occupy_descriptors(80);
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    echo(scene.client.clone(), 0, 10).await.unwrap();
    drop(call);
    echo(scene.client.clone(), 0, 10).await.unwrap();

    scene.proxy.hold(false);
    until("the call is cancelled", || scene.server.stats().cancelled == 1).await;
}

pub async fn a_burst_of_large_responses_meets_backpressure_and_no_limit(over: &'static Over) {
    let scene = Scene::with(over, |server| server.max_running_bytes(64 << 20), |channel| channel).await;
    scene.open_side().await;
    try_join_all((0..300).map(|more| download(scene.client.clone(), LARGE + more))).await.unwrap();
    assert_eq!((scene.server.stats().limited, scene.sides()), (0, 1));
}

/// `cargo xtask test cores` runs this in a guest with eight virtual CPUs.
pub async fn busy_side_connections_get_more_threads(over: &'static Over) {
    let server = serve(over, &Arc::default(), |server| server);
    let client = EchoClient::new(Channel::builder(server.address()).timeout(LONG).connect().await.unwrap());
    let working = || side_dispatchers(&server).iter().filter(|on| on.stats().turns_with_work > 200).count();
    let caller = async |_| {
        while working() < 2 {
            let response = client.echo(EchoRequest::default()).attachment(content(0, 8 * MIB)).await.unwrap();
            assert_eq!(response.attachment().len(), 8 * MIB);
        }
    };
    join_all((0..8).map(caller)).await;
    println!("{} side connections, on {} threads that have moved data", server.stats().side_connections, working());
}
