//! Dispatchers inside tokio, tokio next to dispatchers, and handlers that use tokio.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::StreamExt;
use testkit::wait::eventually;
use tokio::{runtime, sync::Notify, task::LocalSet};
use ucrpc::transport::{
    Address, Connection, ConnectionConfig, Dispatcher, DispatcherConfig, ErrorKind, Frame, ListenConfig, Listener,
    LocalDispatcher, Transport, spawn_local,
};
use ucrpc::{CallContext, Channel, Server, Status, Streaming};

#[allow(unreachable_pub, reason = "generated code is public")]
mod example {
    ucrpc::include_proto!("ucrpc.example");
}

use example::{EchoRequest, EchoResponse, echo_client::EchoClient, echo_server};

fn current_thread<F: Future>(future: F) -> F::Output {
    let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let patience = Duration::from_secs(100);
    let set = LocalSet::new();
    runtime
        .block_on(async { tokio::time::timeout(patience, set.run_until(future)).await })
        .expect("it did not end in time")
}

fn local() -> LocalDispatcher {
    LocalDispatcher::new(DispatcherConfig::default().name("tokio")).unwrap()
}

fn spawned() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default()).unwrap()
}

fn check(dispatcher: &Dispatcher) {
    assert_eq!(dispatcher.stats().wake_detector_hits, 0, "a wake-up was lost");
}

/// Returns frames until the clients have gone. Each connection has a local task.
fn echo_server(dispatcher: &Dispatcher, address: &str) -> Address {
    let listener = dispatcher.listen(address, ListenConfig::default()).unwrap();
    let address = listener.local_address().clone();
    dispatcher.spawn_task(move || serve(listener));
    address
}

async fn serve(mut listener: Listener) {
    while let Ok(connection) = listener.accept().await {
        spawn_local(echo(connection)).unwrap();
    }
}

async fn echo(mut connection: Connection) {
    while let Ok(frame) = connection.recv().await {
        if connection.send(frame).await.is_err() {
            break;
        }
    }
}

async fn calls(dispatcher: &Dispatcher, address: &Address, count: u32) {
    let mut connection = dispatcher.connect(address, ConnectionConfig::default()).await.unwrap();
    for i in 0..count {
        let body = vec![i as u8; (i as usize * 7919) % 300_000];
        connection.send(Frame::new(i.to_le_bytes().to_vec(), body.clone())).await.unwrap();
        let back = connection.recv().await.unwrap();
        assert_eq!(back.head, i.to_le_bytes().as_slice());
        assert!(back.body.into_bytes().unwrap() == body);
    }
    connection.close().await.unwrap();
}

const ADDRESSES: [&str; 3] = ["tcp://127.0.0.1:0", "ucx://127.0.0.1:0", "ucx+cm://127.0.0.1:0"];

#[test]
fn a_client_in_tokio_calls_a_server_on_a_thread() {
    let server = spawned();
    for address in &ADDRESSES[..2] {
        let address = echo_server(&server, address);
        current_thread(async {
            let local = local();
            local.run_on_tokio(calls(&local.handle(), &address, 300)).await.unwrap();
            check(&local.handle());
        });
    }
    check(&server);
    server.shutdown();
}

#[test]
fn a_server_in_tokio_serves_clients_on_a_thread() {
    for address in &ADDRESSES[..2] {
        let client = spawned();
        current_thread(async {
            let local = local();
            let dispatcher = local.handle();
            let (done, over) = tokio::sync::oneshot::channel();
            local
                .run_on_tokio(async {
                    let address = echo_server(&dispatcher, address);
                    let client = client.clone();
                    std::thread::spawn(move || {
                        let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
                        runtime.block_on(calls(&client, &address, 300));
                        done.send(()).unwrap();
                    });
                    over.await.unwrap();
                })
                .await
                .unwrap();
            check(&dispatcher);
        });
        check(&client);
        client.shutdown();
    }
}

/// Makes a listener of UCX's connection manager on its dispatcher's thread, between two polls.
#[test]
fn both_ends_in_one_runtime_over_every_transport() {
    for address in ADDRESSES {
        current_thread(async {
            let (one, two) = (local(), local());
            let listener = one.handle().listen(address, ListenConfig::default()).unwrap();
            let at = listener.local_address().clone();
            let serving = one.run_on_tokio(async {
                let mut listener = listener;
                echo(listener.accept().await.unwrap()).await;
            });
            let calling = two.run_on_tokio(async {
                let mut connection = two.handle().connect(&at, ConnectionConfig::default()).await.unwrap();
                let native = !matches!(at, Address::UcxCm(_));
                assert_eq!(matches!(connection.transport(), Some(Transport::Ucx(_))), address.starts_with("ucx"));
                for i in 0..300_usize {
                    let body = vec![i as u8; i * 1000];
                    connection.send(Frame::new(&b"head"[..], body)).await.unwrap();
                    let back = connection.recv().await.unwrap();
                    assert_eq!(
                        (back.head.len(), back.len()),
                        (if native { 4 } else { 4 + i * 1000 }, 4 + i as u64 * 1000)
                    );
                }
                connection.close().await.unwrap();
            });
            let (served, called) = tokio::join!(serving, calling);
            served.unwrap();
            called.unwrap();
            check(&one.handle());
            check(&two.handle());
        });
    }
}

#[test]
fn tokio_and_a_dispatcher_share_a_thread() {
    let server = spawned();
    let address = echo_server(&server, "tcp://127.0.0.1:0");
    current_thread(async {
        let local = local();
        let dispatcher = local.handle();
        let ticks = Arc::new(AtomicU64::new(0));
        let counted = ticks.clone();
        let ticking = tokio::task::spawn_local(async move {
            let mut interval = tokio::time::interval(Duration::from_millis(5));
            loop {
                interval.tick().await;
                counted.fetch_add(1, Ordering::Relaxed);
            }
        });
        let start = Instant::now();
        let shared = dispatcher.clone();
        local
            .run_on_tokio(async move {
                // A local task of the dispatcher that waits for tokio's timer, and one that waits for the dispatcher's.
                let (left, right) = (tokio::sync::oneshot::channel(), tokio::sync::oneshot::channel());
                spawn_local(async move {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    left.0.send(()).unwrap();
                })
                .unwrap();
                let sleeper = shared.clone();
                spawn_local(async move {
                    sleeper.sleep_until(Instant::now() + Duration::from_millis(70)).await;
                    right.0.send(()).unwrap();
                })
                .unwrap();
                assert!(shared.is_current());
                calls(&shared, &address, 100).await;
                // One of tokio's tasks uses a connection outside the dispatcher's turns.
                let connecting = shared.connect(&address, ConnectionConfig::default());
                let outside = shared.clone();
                tokio::task::spawn_local(async move {
                    assert!(!outside.is_current());
                    let mut connection = connecting.await.unwrap();
                    for _ in 0..100 {
                        connection.try_send(&b"outside"[..]).unwrap();
                        assert_eq!(connection.recv().await.unwrap().head, "outside");
                    }
                })
                .await
                .unwrap();
                left.1.await.unwrap();
                right.1.await.unwrap();
                // Do nothing for longer than the detector's time.
                tokio::time::sleep(Duration::from_millis(300)).await;
                // These are more turns than tokio gives a task at once.
                for _ in 0..1000 {
                    tokio::task::yield_now().await;
                    tokio::task::consume_budget().await;
                }
            })
            .await
            .unwrap();
        assert!(start.elapsed() >= Duration::from_millis(370));
        assert!(ticks.load(Ordering::Relaxed) >= 10, "{ticks:?}");
        ticking.abort();
        assert!(dispatcher.stats().sleeps > 0);
        check(&dispatcher);
    });
    check(&server);
    server.shutdown();
}

/// Other threads give the dispatcher work while it sleeps in tokio's reactor.
#[test]
fn other_threads_wake_a_dispatcher_in_tokio() {
    current_thread(async {
        let local = local();
        let dispatcher = local.handle();
        let address = echo_server(&dispatcher, "mem://tokio-woken");
        let threads: Vec<_> = (0..4)
            .map(|_| {
                let (dispatcher, address) = (dispatcher.clone(), address.clone());
                std::thread::spawn(move || {
                    // Before that, the other thread may find the dispatcher between two turns, when it need not be
                    // woken.
                    eventually("the dispatcher sleeps", || dispatcher.stats().sleeps > 0);
                    let mut connection = dispatcher.connect(&address, ConnectionConfig::default()).blocking().unwrap();
                    for i in 0..200_u32 {
                        connection.try_send(i.to_le_bytes().to_vec()).unwrap();
                        assert_eq!(connection.blocking_recv().unwrap().head, i.to_le_bytes().as_slice());
                        if i % 50 == 0 {
                            std::thread::sleep(Duration::from_millis(3));
                        }
                    }
                })
            })
            .collect();
        let joined = tokio::task::spawn_blocking(move || threads.into_iter().for_each(|t| t.join().unwrap()));
        local.run_on_tokio(joined).await.unwrap().unwrap();
        let stats = dispatcher.stats();
        assert!(stats.wakes_by_waker > 0, "{stats:?}");
        check(&dispatcher);
    });
}

/// Dropping the future only pauses the dispatcher. It continues in tokio or in `block_on`.
#[test]
fn a_dispatcher_in_tokio_can_be_dropped_and_run_again() {
    let server = spawned();
    let address = echo_server(&server, "ucx://127.0.0.1:0");
    let local = local();
    let dispatcher = local.handle();
    let mut connection = dispatcher.connect(&address, ConnectionConfig::default()).into_connection();
    for round in 0..20_u32 {
        current_thread(async {
            // In the middle of its sleep.
            let never = local.run_on_tokio(std::future::pending::<()>());
            assert!(tokio::time::timeout(Duration::from_millis(3), never).await.is_err());
        });
        connection.try_send(round.to_le_bytes().to_vec()).unwrap();
        let back = if round % 2 == 0 {
            current_thread(local.run_on_tokio(connection.recv())).unwrap()
        } else {
            local.block_on(connection.recv())
        };
        assert_eq!(back.unwrap().head, round.to_le_bytes().as_slice());
    }
    local.block_on(connection.close()).unwrap();
    check(&dispatcher);
    check(&server);
    drop(local);
    server.shutdown();
}

/// Tasks on tokio's own threads can await connections of a dispatcher that has another thread.
#[test]
fn a_multi_thread_runtime_uses_a_spawned_dispatcher() {
    let (server, client) = (spawned(), spawned());
    let runtime = runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    for address in &ADDRESSES[..2] {
        let address = echo_server(&server, address);
        runtime.block_on(async {
            let tasks: Vec<_> = (0..8)
                .map(|_| {
                    let (client, address) = (client.clone(), address.clone());
                    tokio::spawn(async move { calls(&client, &address, 50).await })
                })
                .collect();
            for task in tasks {
                task.await.unwrap();
            }
        });
    }
    let listener = server.listen("tcp://127.0.0.1:0", ListenConfig::default()).unwrap();
    let at = listener.local_address().clone();
    runtime.block_on(async {
        let connecting = client.connect(&at, ConnectionConfig::default());
        let mut connection = connecting.await.unwrap();
        let timeout = tokio::time::timeout(Duration::from_millis(20), connection.recv()).await;
        assert!(timeout.is_err(), "nobody sends");
        server.shutdown();
        let end = connection.recv().await.unwrap_err();
        std::assert_matches!(end.kind(), ErrorKind::Reset | ErrorKind::PeerClosed, "{end}");
    });
    drop(listener);
    check(&client);
    client.shutdown();
}

/// Uses everything of tokio that needs its runtime.
struct UsesTokio;

async fn use_tokio() -> usize {
    let dispatcher = Dispatcher::current().expect("handlers run on the dispatcher's thread");
    let start = Instant::now();
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(start.elapsed() >= Duration::from_millis(20) && dispatcher.is_current());
    let read = tokio::fs::read("/proc/self/cmdline").await.unwrap();
    let spawned = tokio::spawn(async { Dispatcher::current().is_none() });
    assert!(spawned.await.unwrap() && dispatcher.is_current());
    let blocking = || std::thread::sleep(Duration::from_millis(5));
    tokio::task::spawn_blocking(blocking).await.unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (near, far) = tokio::join!(tokio::net::TcpStream::connect(listener.local_addr().unwrap()), listener.accept());
    assert!(near.is_ok() && far.is_ok() && dispatcher.is_current());
    read.len()
}

impl echo_server::Echo for UsesTokio {
    async fn echo(&self, _: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        Ok(EchoResponse { payload: vec![1; use_tokio().await].into() })
    }

    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        let entry = || async { EchoResponse { payload: vec![2; use_tokio().await].into() } };
        let (mut sender, of_a_task) = Streaming::channel(1);
        spawn_local(async move {
            sender.send(entry().await).await.unwrap();
            sender.finish();
        })?;
        Ok(Streaming::new(futures_util::stream::once(async move { Ok(entry().await) }).chain(of_a_task)))
    }
}

#[test]
fn handlers_use_the_runtime_in_which_the_server_was_started() {
    let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let service = echo_server::EchoServer::new(UsesTokio);
        let server = Server::builder().service(service).listen("tcp://127.0.0.1:0").start().unwrap();
        let client = EchoClient::new(Channel::connect(server.address()).await.unwrap());
        let response = client.echo(EchoRequest::default()).await.unwrap();
        assert!(response.payload.len() > 1 && response.payload[0] == 1);
        let mut stream = client.list(EchoRequest::default()).await.unwrap();
        for by in ["the streams that they return", "the tasks that they start"] {
            assert_eq!(stream.next().await.unwrap().unwrap().payload[0], 2, "so do {by}");
        }
        assert!(stream.next().await.is_none());
        drop(stream);
        server.shutdown(Duration::from_secs(10)).await;
    });
}

/// Says when its handler runs. The handler begins its work only when the server is stopping.
struct OutlastsTheStop(Arc<Notify>);

impl echo_server::Echo for OutlastsTheStop {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.0.notify_one();
        context.stopping().await;
        UsesTokio.echo(context, request).await
    }
}

#[test]
fn a_server_serves_until_a_future_is_ready_and_lets_its_calls_end() {
    let runtime = runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let runs = Arc::new(Notify::new());
        let service = echo_server::EchoServer::new(OutlastsTheStop(runs.clone()));
        let (stop, stopping) = tokio::sync::oneshot::channel::<()>();
        let serving = Server::builder().service(service).listen("mem://serve-until").serve_until(stopping);
        let serving = tokio::spawn(serving);
        let client =
            EchoClient::new(Channel::builder("mem://serve-until").wait_for_ready(true).connect().await.unwrap());
        let call = tokio::spawn(client.echo(EchoRequest::default()).into_future());
        tokio::time::timeout(Duration::from_secs(30), runs.notified()).await.expect("the call reaches its handler");
        assert!(!serving.is_finished());
        stop.send(()).unwrap();
        serving.await.unwrap().unwrap();
        call.await.unwrap().expect("the server waited for it");
        assert!(Server::builder().listen("nonsense://x").serve_until(async {}).await.is_err());
    });
}
