//! When side connections open and close.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use testkit::wait::until;
use ucrpc::raw::ConnectionType;
use ucrpc::raw::streaming::StreamConfig;
use ucrpc::{Code, Dispatcher, DispatcherConfig, Streaming};

use super::scene::*;
use crate::case::{EchoRequest, Over};
use crate::serving::LONG;

/// Makes enough large calls for a side connection to open, if one does.
async fn large_calls(scene: &Scene) {
    for seed in 0..20 {
        echo(scene.client.clone(), seed, LARGE).await.unwrap();
    }
}

pub async fn only_default_channels_of_concurrent_servers_open_one(over: &'static Over) {
    let own = || Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let scenes = [
        Scene::with(over, |server| server.concurrent(false), |channel| channel).await,
        Scene::with(over, |server| server.on(own()), |channel| channel).await,
        Scene::with(over, |server| server, |channel| channel.on(own())).await,
        Scene::with(over, |server| server, |channel| channel.connections(ConnectionType::Shared(1))).await,
    ];
    for scene in &scenes {
        large_calls(scene).await;
        stream_down(scene.client.clone(), 10).await.unwrap();
        let strays = scene.client.caller().stats();
        assert_eq!((scene.proxy.sides.load(SeqCst), strays.stray_frames, strays.stray_responses), (0, 0, 0));
    }
    let scene = Scene::with(over, |server| server, |channel| channel).await;
    try_join_all((0..100).map(|seed| echo(scene.client.clone(), seed, 100_000))).await.unwrap();
    assert_eq!(scene.proxy.sides.load(SeqCst), 0, "those calls are not large");
}

/// A load balancer may lead it to a server that does not know the token, or to one that knows no side connections.
pub async fn a_refused_side_connection_costs_only_the_gain(over: &'static Over) {
    let scene = Scene::with(over, |server| server, |channel| channel).await;
    let (other, plain) =
        (serve(over, &Arc::default(), |it| it), serve(over, &Arc::default(), |it| it.concurrent(false)));
    let begun = Instant::now();
    for (wrong, attempts) in [(&other, 2), (&plain, 4)] {
        scene.proxy.sides_to.store(port(wrong), SeqCst);
        while scene.proxy.sides.load(SeqCst) < attempts {
            echo(scene.client.clone(), 0, LARGE).await.unwrap();
        }
    }
    assert!(begun.elapsed() > Duration::from_millis(100 + 200 + 400), "the client backs off");
    assert!(other.stats().refused_side_connections > 0 && other.stats().connections + other.stats().started == 0);
    scene.proxy.sides_to.store(port(&scene.server), SeqCst);
    scene.open_side().await;
    let stats = scene.client.caller().stats();
    assert_eq!((stats.connects, stats.failed_connects, stats.failed, stats.retries), (1, 0, 0, 0));
}

/// The request needs more than 4 s, and a stopping server closes a connection that has been silent for 2.3 s.
pub async fn a_graceful_stop_answers_a_request_that_is_arriving(over: &'static Over) {
    let scene = Scene::with(over, |server| server.concurrent(false), |channel| channel).await;
    echo(scene.client.clone(), 0, 10).await.unwrap();
    scene.proxy.delays.lock().unwrap().main.up = 130;
    let call = tokio::spawn(
        scene.client.echo(EchoRequest::default()).attachment(content(0, LARGE)).max_attempts(1).into_future(),
    );
    until("the request has begun to arrive", || scene.proxy.on_main.load(SeqCst) > LARGE / 16).await;

    scene.server.shutdown(LONG).await;
    assert!(*call.await.unwrap().unwrap().attachment() == content(0, LARGE));
}

pub fn is_connection_error(code: Code) -> bool {
    [Code::ECLOSE, Code::ECONNRESET, Code::EEOF, Code::EFAILEDSOCKET].contains(&code)
}

fn descriptors() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}

pub async fn an_idle_side_connection_closes_and_its_stream_goes_on(over: &'static Over) {
    let scene = Scene::new(over).await;
    let (mut requests, all) = Streaming::channel(1);
    let mut replies = scene.client.chat(all).await.unwrap();
    let mut exchange = async |numbers: std::ops::Range<usize>| {
        for number in numbers {
            requests.send(message(number)).await.unwrap();
            assert!(replies.next().await.unwrap().unwrap().payload == nth(number));
        }
    };
    exchange(0..10).await;
    let (with_side, connects) = (descriptors(), scene.client.caller().stats().connects);
    while scene.sides() > 0 {
        echo(scene.client.clone(), 0, 10).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    until("its descriptors are free", || descriptors() + 2 <= with_side).await;
    exchange(10..20).await;
    scene.open_side().await;
    exchange(20..30).await;
    assert_eq!(scene.client.caller().stats().connects, connects);
}

/// A proxy would otherwise close it as idle, and end all calls with it.
pub async fn the_main_connection_is_not_silent_while_its_side_connection_is_used(over: &'static Over) {
    let scene = Scene::new(over).await;
    let begun = Instant::now();
    for _ in 0..3 {
        let on_main = scene.proxy.on_main.load(SeqCst);
        while scene.proxy.on_main.load(SeqCst) == on_main {
            assert!(begun.elapsed() < LONG / 5, "the main connection is silent");
            echo(scene.client.clone(), 0, LARGE).await.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    let strays = scene.client.caller().stats();
    assert_eq!((scene.server.stats().bad_frames, strays.stray_frames, strays.stray_responses), (0, 0, 0));
}

/// A proxy would otherwise close it as idle, perhaps while a large request is on its way.
pub async fn an_unused_side_connection_is_not_silent_and_still_closes(over: &'static Over) {
    let scene = Scene::new(over).await;
    let connects = scene.client.caller().stats().connects;
    for _ in 0..2 {
        let before = scene.proxy.on_sides.load(SeqCst);
        until("it carries a frame", || scene.proxy.on_sides.load(SeqCst) > before).await;
    }

    until("it has closed", || scene.sides() == 0).await;
    echo(scene.client.clone(), 0, LARGE).await.unwrap();
    let stats = scene.client.caller().stats();
    assert_eq!((stats.connects, stats.stray_frames, stats.stray_responses), (connects, 0, 0));
}

/// Uses `percent` of the process's descriptors until the files are dropped.
pub fn occupy_descriptors(percent: usize) -> Vec<File> {
    const LIMIT: usize = 1000;
    setrlimit(Resource::Nofile, Rlimit { current: Some(LIMIT as u64), ..getrlimit(Resource::Nofile) }).unwrap();
    (descriptors()..LIMIT * percent / 100).map(|_| File::open("/dev/null").unwrap()).collect()
}

pub async fn side_connections_leave_scarce_descriptors_to_main_ones(over: &'static Over) {
    let scene = Scene::new(over).await;
    let (more_than_half, most) = (occupy_descriptors(60), occupy_descriptors(80));
    while scene.sides() > 0 {
        echo(scene.client.clone(), 0, LARGE).await.unwrap();
    }
    drop(most);
    large_calls(&scene).await;
    assert_eq!((scene.sides(), scene.proxy.sides.load(SeqCst)), (0, 1));
    drop(more_than_half);
    scene.open_side().await;
}

/// The main connection must not close while the last messages are on the side connection.
pub async fn a_dropped_channel_delivers_the_end_of_its_stream(over: &'static Over) {
    let scene = Scene::new(over).await;
    let Scene { client, proxy, state, server } = scene;
    // A stream leaves the main connection only if small frames have come between large ones.
    echo(client.clone(), 0, LARGE).await.unwrap();
    for _ in 0..3 {
        echo(client.clone(), 0, 10).await.unwrap();
    }
    let call =
        ucrpc::raw::client::Call::<_, _, EchoRequest>::new(client.caller().clone(), JOIN, EchoRequest::default());
    let call = call.stream_kind(ucrpc::raw::wire::StreamKind::Requests);
    let (_, mut stream) =
        call.timeout(LONG).metadata("in-task", "yes").open_stream(StreamConfig::default()).await.unwrap();
    proxy.hold(true);
    for number in 0..3 {
        stream.send(prost::Message::encode_to_vec(&message(number))).await.unwrap();
    }
    until("the proxy holds them", || proxy.held() == 1).await;
    stream.close();
    drop(client);
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(server.connection_infos().len(), 1);
    proxy.hold(false);
    until("the handler has all messages", || state.joined.load(SeqCst) == 3).await;
    until("the connection has closed", || server.connection_infos().is_empty()).await;
}

const JOIN: ucrpc::raw::call::MethodName = ucrpc::raw::call::MethodName::from_static("ucrpc.example.Echo", "Join");

/// With one usable port, the limit has room for the workers of the two main dispatchers, and no more.
pub async fn without_locked_memory_for_it_no_side_connection_opens(over: &'static Over) {
    crate::registration::bed::limit_locked_memory(Some(100));
    let scene = Scene::with(over, |server| server, |channel| channel).await;
    large_calls(&scene).await;
    assert_eq!((scene.proxy.sides.load(SeqCst), scene.client.caller().transports()), (0, vec!["ucx"]));
}
