//! Servers on the application's runtime.

use std::{
    io::{Read, Write},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
        mpsc::channel,
    },
    thread::{self, ThreadId},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, future::join_all};
use testkit::{scale::scaled, wait::until};
use tokio::{
    runtime::{Builder, Handle},
    sync::{mpsc, oneshot},
};
use ucrpc::{CallContext, Code, Server, ServerBuilder, Status, Streaming, raw::Place};

use super::{LONG, connect, serve};
use crate::case::{EchoRequest, EchoResponse, Over, echo_client::EchoClient, echo_server::Echo};

/// The name of the threads that run the application's runtime.
const APP: &str = "app";

/// An application with a runtime of its own. Dropping it drops the runtime.
struct App {
    runtime: Handle,
    stop: Option<(oneshot::Sender<()>, thread::JoinHandle<()>)>,
}

/// Asks a task of the runtime before it answers, unless the payload is empty.
struct Asks {
    task: mpsc::UnboundedSender<oneshot::Sender<ThreadId>>,
    _lock: Arc<()>,
}

impl App {
    /// One of each flavour.
    fn all() -> impl Iterator<Item = Self> {
        [Builder::new_multi_thread(), Builder::new_current_thread()].into_iter().map(|mut builder| {
            let runtime = builder.worker_threads(3).thread_name(APP).enable_all().build().unwrap();
            let ((stop, stopped), handle) = (oneshot::channel(), runtime.handle().clone());
            let main = thread::Builder::new().name(APP.into()).spawn(move || _ = runtime.block_on(stopped));
            Self { runtime: handle, stop: Some((stop, main.unwrap())) }
        })
    }

    async fn serve(&self, over: &Over, server: ServerBuilder, lock: &Arc<()>) -> (Server, EchoClient) {
        let (task, mut questions) = mpsc::unbounded_channel::<oneshot::Sender<_>>();
        self.runtime.spawn(async move {
            while let Some(question) = questions.recv().await {
                _ = question.send(thread::current().id());
            }
        });
        let server = serve(over, server.on_runtime(self.runtime.clone()), Asks { task, _lock: lock.clone() });
        let client = connect(&server).await;
        client.caller().connected().await.unwrap();
        assert_eq!(client.caller().transports(), [over.transport]);
        (server, client)
    }
}

impl Drop for App {
    fn drop(&mut self) {
        let (stop, main) = self.stop.take().unwrap();
        drop(stop);
        main.join().unwrap();
    }
}

impl Echo for Asks {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let first = thread::current();
        if !request.payload.is_empty() {
            let (question, answer) = oneshot::channel();
            self.task.send(question).unwrap();
            let threads = [answer.await.unwrap(), thread::current().id()];
            if first.name() == Some(APP) && threads == [first.id(); 2] {
                context.response.metadata.insert("threads", "one").unwrap();
            }
        }
        if request.sleep_ms > 0 {
            tokio::time::sleep(Duration::from_millis(request.sleep_ms.into())).await;
        }
        let attachment = context.take_attachment();
        context.set_attachment(attachment);
        Ok(EchoResponse { payload: request.payload })
    }

    async fn chat(&self, _: &mut CallContext, all: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::new(all.map(|request| Ok(EchoResponse { payload: request?.payload }))))
    }
}

fn request(number: usize, sleep_ms: u32) -> EchoRequest {
    EchoRequest { payload: number.to_string().repeat(number % 3).into(), sleep_ms, ..EchoRequest::default() }
}

fn endless(client: &EchoClient) -> tokio::task::JoinHandle<Status> {
    let call = client.echo(request(1, 600_000)).max_attempts(1).into_future();
    tokio::spawn(async { call.await.unwrap_err() })
}

/// How many dispatchers of such servers have a thread.
fn threads() -> usize {
    let names = std::fs::read_dir("/proc/self/task").unwrap().map(|task| task.unwrap().path().join("comm"));
    names.filter(|name| std::fs::read_to_string(name).is_ok_and(|name| name.starts_with("ucrpc-tokio"))).count()
}

/// A busy machine lets the lease end between calls, so this only waits until enough calls have not crossed a thread.
pub async fn a_handler_on_the_runtime_shares_a_thread_with_the_task_it_awaits(over: &'static Over) {
    for app in App::all() {
        let (_server, client) = app.serve(over, Server::builder(), &Arc::default()).await;
        let (begun, mut on_one_thread) = (Instant::now(), 0);
        while on_one_thread < 100 {
            assert!(begun.elapsed() < LONG / 2, "only {on_one_thread} calls have stayed on one thread");
            on_one_thread += client.echo(request(1, 0)).await.unwrap().metadata().len();
        }
    }
}

/// With `UCRPC_LONG`, this is the soak of a loop that passes between workers and its thread.
pub async fn a_server_on_the_runtime_answers_calls_of_all_kinds(over: &'static Over) {
    let time = Duration::from_secs(scaled(1, 30));
    for app in App::all() {
        let (server, client) = app.serve(over, Server::builder().measure_latency(true), &Arc::default()).await;
        let (begun, block) = (Instant::now(), Bytes::from_iter((0..1 << 20).map(|at| (at % 251) as u8)));
        for round in (0..).take_while(|round| *round < 12 || begun.elapsed() < time) {
            let call = async |number: usize| {
                let attachment = block.slice(..[0, 0, 0, 100, 20_000, 0, 1 << 20][(round + number) % 7]);
                let call = client.echo(request(number, (number % 16 / 15) as u32)).attachment(attachment.clone());
                let response = call.await.unwrap();
                assert!(response.payload == request(number, 0).payload && *response.attachment() == attachment);
            };
            join_all((0..[1, 2, 40][round % 3]).map(call)).await;
            let answers = client.chat(Streaming::iter((0..5).map(|number| Ok(request(number, 0))))).await.unwrap();
            assert_eq!(answers.map(Result::unwrap).count().await, 5);
            // Some pauses are longer than the lease.
            tokio::time::sleep(Duration::from_millis(round as u64 % 4)).await;
        }
        let cancelled = endless(&client);
        until("the call runs", || server.stats().running == 1).await;
        cancelled.abort();
        until("it is cancelled", || (server.stats().cancelled, server.stats().running) == (1, 0)).await;
        let monitor = server.monitor();
        assert!(monitor.dispatchers().iter().all(|dispatcher| dispatcher.stats().wake_detector_hits == 0));
        assert!(monitor.activity().busy.iter().any(|busy| !busy.is_zero()));
    }
}

pub async fn a_server_on_the_runtime_shuts_down_and_leaves_no_thread(over: &'static Over) {
    for app in App::all() {
        let lock = Arc::new(());
        let (server, client) = app.serve(over, Server::builder(), &lock).await;
        let slow = tokio::spawn(client.echo(request(1, 100)).into_future());
        until("the call has started", || server.stats().started == 1).await;
        server.shutdown(LONG).await;
        slow.await.unwrap().expect("the server has waited for the call");
        assert!(threads() > 0);
        drop(server);
        assert_eq!(Arc::strong_count(&lock), 1, "the service is dropped");
        until("the threads end", || threads() == 0).await;
    }
}

pub async fn a_server_stops_with_its_runtime(over: &'static Over) {
    for app in App::all() {
        let lock = Arc::new(());
        let (server, client) = app.serve(over, Server::builder(), &lock).await;
        let running = endless(&client);
        until("the call runs", || server.stats().running == 1).await;
        drop(app);
        server.stopped().await;
        let status = running.await.unwrap();
        // The handler may have noticed first that its task or its timer is gone.
        assert!([Code::ELOGOFF, Code::EINTERNAL].contains(&status.code()), "{status}");
        drop(server);
        until("the service and the threads end", || Arc::strong_count(&lock) == 1 && threads() == 0).await;
    }
}

pub async fn a_blocked_runtime_delays_only_handlers_that_wait(over: &'static Over) {
    let app = App::all().last().unwrap();
    let (_server, client) = app.serve(over, Server::builder(), &Arc::default()).await;
    client.echo(request(1, 0)).await.unwrap();
    let ((release, released), (tell, hear)) = (channel::<()>(), oneshot::channel());
    app.runtime.spawn(async move { (tell.send(()), released.recv()) });
    hear.await.unwrap();
    let waiting = tokio::spawn(client.echo(request(1, 0)).into_future());
    client.echo(request(0, 0)).await.unwrap();
    assert!(!waiting.is_finished());
    drop(release);
    waiting.await.unwrap().unwrap();
}

pub async fn local_tasks_and_other_protocols_stay_off_the_runtime(over: &'static Over) {
    let app = App::all().next().unwrap();
    let (server, client) = app.serve(over, Server::builder().protocol(ucrpc_http::Http::new()), &Arc::default()).await;
    let tasks = server
        .monitor()
        .dispatchers()
        .iter()
        .cloned()
        .map(|dispatcher| {
            let (tell, hear) = oneshot::channel();
            dispatcher.clone().spawn_task(move || async move {
                let home = Rc::new(thread::current().id());
                for _ in 0..50 {
                    dispatcher.sleep_until(Instant::now() + Duration::from_millis(1)).await;
                    assert_eq!(*home, thread::current().id());
                }
                tell.send(()).unwrap();
            });
            hear
        })
        .collect::<Vec<_>>();
    let tasks = tokio::spawn(join_all(tasks));
    while !tasks.is_finished() {
        client.echo(request(1, 0)).await.unwrap();
    }
    tasks.await.unwrap().into_iter().for_each(Result::unwrap);
    let address = server.address().to_string();
    let mut socket = std::net::TcpStream::connect(address.split_once("://").unwrap().1).unwrap();
    socket.write_all(b"GET /health HTTP/1.1\r\nhost: here\r\n\r\n").unwrap();
    let mut status = [0; 12];
    socket.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
}

/// Awaits until the case opens the gate, and then blocks until the case lets it go.
struct Blocks {
    is_open: tokio::sync::watch::Receiver<bool>,
    released: std::sync::Mutex<std::sync::mpsc::Receiver<()>>,
    entered: Arc<AtomicUsize>,
}

impl Echo for Blocks {
    async fn echo(&self, _: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        self.is_open.clone().wait_for(|is_open| *is_open).await.unwrap();
        self.entered.fetch_add(1, Relaxed);
        _ = self.released.try_lock().expect("handlers are polled one at a time").recv();
        Ok(EchoResponse::default())
    }
}

/// One handler blocks while 63 others are ready, and another request has arrived.
pub async fn one_connection_leaves_the_other_workers_of_the_runtime_free(over: &'static Over) {
    let runtime = Builder::new_multi_thread().worker_threads(3).enable_all().build().unwrap();
    let ((open, is_open), (release, released)) = (tokio::sync::watch::channel(false), channel());
    let entered = Arc::<AtomicUsize>::default();
    let service = Blocks { is_open, released: released.into(), entered: entered.clone() };
    let server = serve(over, Server::builder().on_runtime(runtime.handle().clone()), service);
    let client = connect(&server).await;
    client.caller().connected().await.unwrap();
    let start = || tokio::spawn(client.echo(EchoRequest::default()).into_future());
    let mut calls: Vec<_> = (0..64).map(|_| start()).collect();
    until("all handlers wait", || server.stats().running == 64).await;
    open.send_replace(true);
    until("a handler blocks", || entered.load(Relaxed) == 1).await;
    calls.push(start());
    // These queue up behind the handlers.
    for _ in 0..100 {
        tokio::time::timeout(LONG / 4, runtime.spawn(async {})).await.expect("a worker is free").unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    drop(release);
    join_all(calls).await.into_iter().for_each(|end| _ = end.unwrap().unwrap());
    runtime.shutdown_background();
}

pub async fn a_server_runs_in_only_one_place(over: &'static Over) {
    for server in [Server::builder().on(Place::process().unwrap()), Server::builder().handlers_on(Handle::current())] {
        let error = server.on_runtime(Handle::current()).listen(over.listen).start().unwrap_err();
        assert!(error.to_string().contains("leave out `on` and `handlers_on`"), "{error}");
    }
}
