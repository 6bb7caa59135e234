//! Side connections as the flows of a network. The servers are ordered, and both ends have dispatchers of their own, as in Python.

use std::fmt::Debug;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::try_join_all;
use testkit::wait::{Wait, holds, until};
use ucrpc::raw::__private::force_flows;
use ucrpc::transport::PoolConfig;
use ucrpc::{Channel, Dispatcher, DispatcherConfig, Status, Streaming};

use super::fate::assert_blames_side;
use super::proxy::Delay;
use super::scene::{LARGE, MIB, Scene, content, echo, port, serve, stream_down, stream_up};
use crate::case::{EchoRequest, EchoResponse, Over, echo_client::EchoClient};
use crate::serving::LONG;

const MESSAGE: usize = MIB / 4;

/// More than the early frames of a connection may hold.
const WINDOW: usize = 100 * MIB;

async fn ordered(over: &Over, config: DispatcherConfig) -> Scene {
    let own = || Dispatcher::spawn(config.clone()).unwrap();
    let window = WINDOW as u64;
    Scene::with(
        over,
        |server| server.concurrent(false).on(own()).stream_window(window),
        |channel| channel.on(own()).stream_window(window),
    )
    .await
}

/// Repeats `traffic` until the number of the server's flows is in `range`, because only traffic makes it open or close some.
async fn until_flows(scene: &Scene, range: impl RangeBounds<u64> + Debug, traffic: impl AsyncFn()) {
    let is_in_range = async || {
        traffic().await;
        let open = scene.sides();
        holds(range.contains(&open), || open)
    };
    Wait::up_to(Duration::from_secs(60)).asking(&format!("the server has {range:?} flows"), is_in_range).await;
}

async fn open_flows(scene: &Scene, count: u64) {
    until_flows(scene, count.., async || stream_up(scene.client.clone(), 2).await.unwrap()).await;
    // Its response is behind the server's confirmation.
    echo(scene.client.clone(), 0, 10).await.unwrap();
}

/// Sends a window of messages there and back, while the last of four flows passes nothing. Returns when the others are far ahead.
async fn chat_past_a_held_flow(scene: &Scene) -> impl Future<Output = Result<(), Status>> + use<> {
    let (mut sender, requests) = Streaming::channel(2);
    let mut responses: Streaming<EchoResponse> = scene.client.chat(requests).await.unwrap();
    let request = |number| EchoRequest { payload: content(number, MESSAGE), ..EchoRequest::default() };
    for number in 0..2 {
        sender.send(request(number)).await.unwrap();
        responses.next().await.unwrap().unwrap();
    }

    let before = scene.proxy.on_sides.load(SeqCst);
    scene.proxy.hold_from(Some(3));
    tokio::spawn(async move {
        for number in 0..WINDOW / MESSAGE {
            _ = sender.send(request(number)).await;
        }
        sender.finish();
    });
    let reading = tokio::spawn(async move {
        for number in 0..WINDOW / MESSAGE {
            assert!(responses.next().await.unwrap()?.payload == content(number, MESSAGE), "message {number} is wrong");
        }
        responses.next().await.transpose().map(|more| assert!(more.is_none()))
    });

    let is_ahead = || scene.proxy.held() > 0 && scene.proxy.on_sides.load(SeqCst) > before + 40 * MIB;
    until("the other flows are far ahead", is_ahead).await;
    async { reading.await.unwrap() }
}

pub async fn the_frame_that_is_due_passes_a_small_quota_and_a_stopped_reader(over: &'static Over) {
    force_flows(4);
    let pool = PoolConfig::default().receive_quota(16 * MIB as u64);
    let scene = ordered(over, DispatcherConfig::default().pool(pool)).await;
    open_flows(&scene, 4).await;
    let mut unread = scene.client.list(EchoRequest { sleep_ms: 5, ..EchoRequest::default() }).await.unwrap();

    let chat = chat_past_a_held_flow(&scene).await;
    // Calls find room in the quota, and take no flow.
    for seed in 0..4 {
        echo(scene.client.clone(), seed, LARGE).await.unwrap();
    }

    scene.proxy.hold(false);
    chat.await.unwrap();
    for _ in 0..5 {
        unread.next().await.unwrap().unwrap();
    }
}

pub async fn a_stream_whose_flows_break_while_frames_wait_for_their_turn_fails_without_a_gap(over: &'static Over) {
    force_flows(4);
    let scene = ordered(over, DispatcherConfig::default()).await;
    open_flows(&scene, 4).await;

    let chat = chat_past_a_held_flow(&scene).await;
    scene.proxy.cut_sides();
    assert_blames_side(&chat.await.unwrap_err());
}

pub async fn the_calls_of_an_ordered_server_take_no_flow(over: &'static Over) {
    force_flows(2);
    let scene = Scene::with(over, |server| server.concurrent(false), |channel| channel).await;
    open_flows(&scene, 2).await;

    // More flows open while requests wait for the main connection. A call that took one would not end.
    scene.proxy.hold(true);
    force_flows(16);
    let calls = async || _ = try_join_all((0..16).map(|seed| echo(scene.client.clone(), seed, LARGE))).await.unwrap();
    until_flows(&scene, 16.., calls).await;
    calls().await;
}

pub async fn no_call_passes_a_byte_stream_of_an_ordered_server(over: &'static Over) {
    force_flows(4);
    let scene = ordered(over, DispatcherConfig::default()).await;
    open_flows(&scene, 4).await;
    scene.proxy.hold(true);

    let mut ends = scene.byte_stream().await;
    for _ in 0..2 {
        let [writer, reader] = &mut ends;
        for number in 0..3 {
            writer.send(content(number, MESSAGE)).await.unwrap();
        }
        echo(scene.client.clone(), 0, 10).await.unwrap();

        for number in 0..3 {
            tokio::select! {
                message = reader.next() => assert!(message.unwrap().unwrap() == content(number, MESSAGE)),
                () = until("ever", || scene.proxy.held() > 0) => panic!("a call has passed message {number}"),
            }
        }
        ends.reverse();
    }
}

pub async fn a_stream_that_waits_for_the_network_tries_more_flows(over: &'static Over) {
    force_flows(1);
    let check = async |is_upload| {
        let scene = Scene::with(
            over,
            |server| server.concurrent(false).stream_window(16 << 20),
            |channel| channel.stream_window(16 << 20),
        )
        .await;
        scene.proxy.delays.lock().unwrap().main = Delay { up: 4, down: 4 };

        let client = scene.client.clone();
        let endless =
            async { if is_upload { stream_up(client, 1 << 30).await } else { stream_down(client, 1 << 30).await } };
        tokio::select! {
            result = endless => panic!("{result:?}"),
            () = until("flows carry the stream", || scene.proxy.on_sides.load(SeqCst) > 8 * MIB) => {}
        }
    };
    tokio::join!(check(true), check(false));
}

/// If the failures before each flow added up, the backoff would soon be a minute.
pub async fn flows_open_behind_a_load_balancer(over: &'static Over) {
    force_flows(8);
    let scene = ordered(over, DispatcherConfig::default()).await;
    let other = serve(over, &Arc::default(), |server| server);
    scene.proxy.others_to.store(port(&other), SeqCst);

    let has_all = async || stream_up(scene.client.clone(), 2).await.is_ok() && scene.sides() == 8;
    Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(100)).asking("all flows open", has_all).await;
    assert!(other.stats().refused_side_connections >= 16);
}

pub async fn a_refused_connection_gives_half_of_the_flows_back(over: &'static Over) {
    force_flows(8);
    let scene = ordered(over, DispatcherConfig::default()).await;
    open_flows(&scene, 8).await;
    scene.proxy.relay.close();
    let is_closed = async || tokio::net::TcpStream::connect(("127.0.0.1", scene.proxy.relay.port())).await.is_err();
    Wait::up_to(LONG).asking("the proxy refuses connections", is_closed).await;

    force_flows(16);
    let has_half = async || stream_up(scene.client.clone(), 2).await.is_ok() && scene.sides() == 4;
    Wait::up_to(Duration::from_secs(60)).asking("half of the flows close", has_half).await;
    stream_down(scene.client.clone(), 20).await.unwrap();
    assert_eq!(scene.sides(), 4);
}

pub async fn flows_keep_no_client_out_and_close_when_nobody_wants_them(over: &'static Over) {
    force_flows(16);
    let scene = ordered(over, DispatcherConfig::default().max_connections(2)).await;
    open_flows(&scene, 16).await;

    let other = Channel::builder(scene.server.address()).timeout(LONG).connect().await.unwrap();
    echo(EchoClient::new(other), 0, 10).await.unwrap();

    force_flows(1);
    until_flows(&scene, ..=0, async || stream_down(scene.client.clone(), 3).await.unwrap()).await;
}

/// Client and server share this process's six places, and a connection takes one only if more are free than it has.
pub async fn a_variable_limits_the_flows_of_a_process(over: &'static Over) {
    force_flows(16);
    for _ in 0..2 {
        let scene = ordered(over, DispatcherConfig::default()).await;
        open_flows(&scene, 3).await;
        stream_down(scene.client.clone(), 50).await.unwrap();
        assert_eq!(scene.sides(), 3);
        scene.server.shutdown(LONG).await;
    }
}
