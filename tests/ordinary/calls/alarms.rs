//! What a process reports about timeouts, slow links and its own end is true.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use testkit::{
    relay::{Pass, Relay},
    wait::holds,
};
use tokio::runtime::Builder;
use ucrpc::{
    Bytes, CallContext, Code, Dispatcher, DispatcherConfig, Server, Status,
    transport::{ConnectionConfig, Frame, Keepalive, ListenConfig},
};

use super::scene::{HOUR, SOON, Service, connected, request};
use crate::case::{
    EchoRequest, EchoResponse, Over,
    echo_server::{Echo, EchoServer},
};

pub async fn a_cancellation_just_before_the_deadline_counts_as_a_timeout(over: &Over) {
    const TIMEOUT: Duration = Duration::from_secs(3);
    let server = (over.server)(Service::default().builder()).measure_latency(true).listen(over.listen).start().unwrap();
    let client = connected(&server).await;

    let mut calls = Vec::new();
    for timeout in [HOUR, TIMEOUT] {
        let call = client.echo(request("", HOUR)).timeout(timeout).into_future();
        calls.push((call, client.list(request("a", HOUR)).timeout(timeout).await.unwrap()));
    }
    SOON.until("the handlers have started", || server.stats().started == 4).await;
    tokio::time::sleep(TIMEOUT * 92 / 100).await;
    drop(calls);

    for name in ["Echo", "List"] {
        let find = || server.monitor().latencies().into_iter().find(|it| it.method == name && it.failed == 2);
        let errors = SOON.until("both calls are counted", find).await.errors;
        assert_eq!(errors.get(&Some(Code::ERPCTIMEDOUT)), Some(&1), "{name}: {errors:?}");
    }
}

pub async fn a_frame_that_moves_slowly_is_no_stall(_: &Over) {
    let on = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let keepalive = Keepalive { interval: Duration::from_millis(100), deadline: HOUR };
    let config = ConnectionConfig::default().keepalive(keepalive);
    let mut listener = on.listen("tcp://127.0.0.1:0", ListenConfig::default().connection(config.clone())).unwrap();

    let is_open = Arc::new(AtomicBool::new(true));
    let gate = is_open.clone();
    let relay = Relay::start(listener.local_address(), move |link| {
        let trickle = |_: &[u8]| {
            thread::sleep(Duration::from_millis(10));
            SOON.blocking("the link opens", || gate.load(SeqCst));
            Pass::All
        };
        link.forward_through(trickle, |_| Pass::All);
    });
    let client = on.connect(relay.address(), config).await.unwrap();
    let _server = listener.accept().await.unwrap();

    is_open.store(false, SeqCst);
    client.send(Frame::new("", vec![0; 60 << 20])).await.unwrap();
    client.send(Frame::new("it waits", Bytes::new())).await.unwrap();
    for moves in [false, true, false] {
        is_open.store(moves, SeqCst);
        SOON.until("the report follows the link", || holds(client.stalled().is_none() == moves, || moves)).await;
    }
    assert_eq!(client.stats().frames_sent, 1);
}

/// Is in the middle of a poll when its server is dropped, and then uses a timer. It counts the handlers that have started.
struct Computes(Arc<AtomicUsize>);

impl Echo for Computes {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.0.fetch_add(1, SeqCst);
        if request.sleep_ms > 0 {
            testkit::block_on::block_on(cx.stopping());
            thread::sleep(Duration::from_millis(request.sleep_ms.into()));
        }
        tokio::time::sleep(HOUR).await;
        Ok(EchoResponse::default())
    }
}

pub async fn returning_from_main_panics_no_handler(over: &'static Over) {
    let main = async || {
        let started = Arc::new(AtomicUsize::new(0));
        let server = (over.server)(Server::builder()).service(EchoServer::new(Computes(started.clone())));
        let server = server.listen(over.listen).start().unwrap();
        let client = connected(&server).await;

        let mut calls = Vec::new();
        for computes in [0, 0, 100].map(Duration::from_millis) {
            calls.push(client.echo(request("", computes)).timeout(HOUR).into_future());
            SOON.until("the handler starts", || started.load(SeqCst) == calls.len()).await;
        }
        (server.monitor(), client, calls)
    };

    for mut runtime in [Builder::new_multi_thread(), Builder::new_current_thread()] {
        let run = move || runtime.enable_all().build().unwrap().block_on(main());
        let (server, _client, _calls) = thread::spawn(run).join().unwrap();
        SOON.until("the handlers are gone", || server.stats().running == 0).await;
        assert_eq!(server.stats().panicked, 0);
    }
}
