//! Side connections that break or stall: the five rules of the fourth guarantee.

use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use testkit::wait::until;
use ucrpc::raw::__private::skip_side_pauses;
use ucrpc::{Channel, Code, Status};

use super::life::is_connection_error;
use super::scene::*;
use crate::case::Over;
use crate::case::echo_client::EchoClient;
use crate::serving::LONG;

/// The bytes of a request and of its response, of which one takes the side connection.
const DIRECTIONS: [(usize, usize); 2] = [(LARGE, 0), (0, LARGE)];

/// Longer than a silent side connection needs to miss its keepalives.
const TIMEOUT: Duration = Duration::from_secs(3);

const FIRST_PAUSE: Duration = Duration::from_secs(10);

pub fn assert_blames_side(status: &Status) {
    assert!(is_connection_error(status.code()) && status.message().contains("with a message under way"), "{status}");
}

pub async fn a_cut_fails_calls_only_if_a_message_was_under_way(over: &'static Over) {
    skip_side_pauses();
    let scene = Scene::new(over).await;
    let running = tokio::spawn(scene.client.echo(gated()).into_future());
    echo(scene.client.clone(), 0, LARGE).await.unwrap();
    scene.proxy.cut_sides();
    until("the server has closed it", || scene.sides() == 0).await;
    scene.open_side().await;
    assert!(!running.is_finished() && scene.client.caller().stats().connects == 1);

    for (up, down) in DIRECTIONS {
        scene.proxy.hold(true);
        let lost = tokio::spawn(scene.client.echo(asking_for(down)).attachment(content(0, up)).into_future());
        scene.until_held(1).await;
        scene.proxy.cut_sides();
        assert_blames_side(&lost.await.unwrap().unwrap_err());
        scene.proxy.hold(false);
        until("the main connection has ended", || scene.server.connection_infos().is_empty()).await;
        scene.open_side().await;
    }
    assert_blames_side(&running.await.unwrap().unwrap_err());
}

pub async fn a_lost_keepalive_of_an_idle_side_connection_fails_no_call(over: &'static Over) {
    let scene = Scene::new(over).await;
    let running = tokio::spawn(scene.client.echo(gated()).into_future());
    scene.proxy.swallows_below.store(1, SeqCst);
    until("a keepalive is lost", || scene.proxy.swallowed.load(SeqCst) > 0).await;
    scene.proxy.cut_sides();
    until("the server has closed the side connection", || scene.sides() == 0).await;

    scene.state.gate.send_replace(true);
    running.await.unwrap().unwrap();
}

pub async fn after_a_break_a_repeatable_call_succeeds_and_the_channel_pauses_its_side_connections(over: &'static Over) {
    let case = async |(up, down)| {
        let scene = Scene::new(over).await;
        scene.proxy.hold(true);
        let call = scene.client.echo(asking_for(down)).attachment(content(LARGE, up)).repeatable(true).into_future();
        let call = tokio::spawn(call);
        scene.until_held(1).await;
        let cut_at = Instant::now();
        scene.proxy.cut_sides();
        assert!(*call.await.unwrap().unwrap().attachment() == content(LARGE, LARGE));
        scene.proxy.hold(false);

        while scene.proxy.sides.load(SeqCst) == 1 {
            download(scene.client.clone(), LARGE).await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        assert!(cut_at.elapsed() >= FIRST_PAUSE);
        assert_eq!(scene.client.caller().stats().connects, 2);
    };
    join_all(DIRECTIONS.map(case)).await;
}

/// A scene whose channel has this scheme, and whose side connection is open. `auto://` has heartbeats, and `tcp://` has none.
async fn with_scheme(over: &Over, scheme: &str) -> Scene {
    let mut scene = Scene::with(over, |server| server, |channel| channel).await;
    let address = format!("{scheme}://localhost:{}", scene.proxy.relay.port());
    scene.client = EchoClient::new(Channel::builder(address).timeout(LONG).connect().await.unwrap());
    scene.open_side().await;
    scene
}

/// The proxy's kernel acknowledges all bytes, so only the timeout shows the stall.
pub async fn a_socket_that_stalls_inside_a_proxy_costs_only_the_calls_on_it(over: &'static Over) {
    let case = async |scheme, (up, down)| {
        let scene = with_scheme(over, scheme).await;
        let connects = scene.client.caller().stats().connects;
        let running = tokio::spawn(scene.client.echo(gated()).into_future());
        let call = || scene.client.echo(asking_for(down)).attachment(content(LARGE, up));

        scene.proxy.swallows_below.store(usize::MAX, SeqCst);
        assert_eq!(call().timeout(TIMEOUT).await.unwrap_err().code(), Code::ERPCTIMEDOUT);
        // Its response is behind the server's Stop.
        echo(scene.client.clone(), 0, 10).await.unwrap();
        for _ in 0..10 {
            assert!(*call().await.unwrap().attachment() == content(LARGE, LARGE));
        }

        scene.state.gate.send_replace(true);
        running.await.unwrap().unwrap();
        assert_eq!((scene.client.caller().stats().connects, scene.proxy.sides.load(SeqCst)), (connects, 1));
    };
    join_all(["tcp", "auto"].into_iter().flat_map(|scheme| DIRECTIONS.map(|direction| case(scheme, direction)))).await;
}

/// So many responses wait for the stalled socket that the server reads no more, and so not the client's Stop either.
pub async fn a_loader_goes_on_after_its_responses_have_stalled(over: &'static Over) {
    let scene = Scene::new(over).await;
    scene.proxy.hold(true);
    let ends =
        join_all((0..1000).map(|_| async { scene.client.echo(asking_for(LARGE)).timeout(TIMEOUT).await.is_ok() }));
    assert!(ends.await.contains(&false));

    for _ in 0..10 {
        download(scene.client.clone(), LARGE).await.unwrap();
    }
    assert_eq!(scene.client.caller().stats().connects, 1);
}

pub async fn a_stream_that_times_out_on_a_stalled_socket_lets_the_next_one_pass(over: &'static Over) {
    let scene = Scene::new(over).await;
    scene.proxy.swallows_below.store(usize::MAX, SeqCst);
    let mut all = scene.client.list(asking_for(100)).timeout(TIMEOUT).await.unwrap();
    let status = loop {
        if let Err(status) = all.next().await.unwrap() {
            break status;
        }
    };
    assert_eq!(status.code(), Code::ERPCTIMEDOUT);
    stream_down(scene.client.clone(), 20).await.unwrap();
}
