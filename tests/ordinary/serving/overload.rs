//! More calls than a server can answer at once. How many of them it answers is checked in simulated time.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use prost::Message;
use testkit::wait::until;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    runtime::Runtime,
    task::{JoinHandle, yield_now},
    time::sleep,
};
use ucrpc::{
    CallContext, Channel, Code, Dispatcher, DispatcherConfig, Server, Status,
    transport::{ConnectionConfig, ListenConfig},
};
use ucrpc_http::{GrpcChannel, Http};

use super::{LONG, serve, work};
use crate::case::{EchoRequest, EchoResponse, Over, echo_client::EchoClient, echo_server::Echo};

/// When a handler does its work.
#[derive(Debug, Clone, Copy)]
enum Kind {
    WorksFirst,
    YieldsFirst,
    SleepsFirst,
    /// It yields before each half of its work.
    AwaitsTwice,
    /// It holds a lock that all handlers need.
    WorksAlone,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Place {
    Dispatcher,
    /// `handlers_on`, with so many workers.
    Tokio(usize),
    /// `on_runtime`, with so many workers. One connection can use one of them.
    Hosted(usize),
    /// `concurrent`, with this `max_concurrency`.
    Pool(usize),
    /// `concurrent`, with the default limits.
    GrowingPool,
}

#[derive(Debug, Clone, Copy)]
enum Protocol {
    Brpc,
    Grpc,
    Json,
}

use self::{Kind::*, Protocol::*};

type Setup = (Kind, Place, Protocol);

/// Works for `sleep_ms`, and counts each part of that work. Before that, it waits for as many milliseconds as the payload has bytes.
#[derive(Clone)]
struct Works {
    kind: Kind,
    done: Arc<AtomicUsize>,
    lock: Arc<Mutex<()>>,
}

impl Echo for Works {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if !request.payload.is_empty() {
            sleep(ms(request.payload.len() as u64)).await;
        }
        let parts = if matches!(self.kind, AwaitsTwice) { 2 } else { 1 };
        for _ in 0..parts {
            match self.kind {
                WorksFirst | WorksAlone => {}
                YieldsFirst | AwaitsTwice => yield_now().await,
                SleepsFirst => sleep(ms(20)).await,
            }
            let _alone = matches!(self.kind, WorksAlone).then(|| self.lock.lock().unwrap());
            work(request.sleep_ms / parts);
            self.done.fetch_add(1, SeqCst);
        }
        Ok(EchoResponse::default())
    }
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn working(sleep_ms: u32) -> EchoRequest {
    EchoRequest { sleep_ms, ..EchoRequest::default() }
}

fn own_thread() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default()).unwrap()
}

#[derive(Clone)]
enum Client {
    Brpc(EchoClient),
    Grpc(EchoClient<GrpcChannel>),
    Json(u16),
}

impl Client {
    fn call(&self, request: EchoRequest, timeout: Duration) -> JoinHandle<Result<(), Status>> {
        fn spawn(
            call: impl Future<Output = Result<impl Sized, Status>> + Send + 'static,
        ) -> JoinHandle<Result<(), Status>> {
            tokio::spawn(async { call.await.map(drop) })
        }
        match self {
            Self::Brpc(client) => spawn(client.echo(request).timeout(timeout).into_future()),
            Self::Grpc(client) => spawn(client.echo(request).timeout(timeout).into_future()),
            Self::Json(port) => {
                let call = tokio::time::timeout(timeout, post(*port, request, timeout));
                spawn(async { call.await.unwrap_or_else(|_| Err(Code::ERPCTIMEDOUT.into())) })
            }
        }
    }
}

/// Calls as curl does, on a connection of its own. The body is protobuf, because this service has no schema for JSON.
async fn post(port: u16, request: EchoRequest, timeout: Duration) -> Result<(), Status> {
    let (body, timeout) = (request.encode_to_vec(), timeout.as_millis());
    let head = format!(
        "POST /ucrpc.example.Echo/Echo HTTP/1.1\r\nhost: test\r\nconnection: close\r\ngrpc-timeout: {timeout}m\r\n\
         content-type: application/proto\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let (mut socket, mut response) = (TcpStream::connect(("127.0.0.1", port)).await.unwrap(), String::new());
    socket.write_all(&[head.as_bytes(), &body].concat()).await.unwrap();
    socket.read_to_string(&mut response).await.unwrap();
    match response.split(' ').nth(1) {
        Some("200") => Ok(()),
        Some("503") => Err(Status::new(Code::ELIMIT, response)),
        Some("504") => Err(Status::new(Code::ERPCTIMEDOUT, response)),
        _ => panic!("{response}"),
    }
}

/// A server with threads of its own, and its clients.
struct LoadedServer {
    server: Server,
    place: Place,
    runtime: Option<Runtime>,
    works: Works,
    clients: Vec<Client>,
}

impl LoadedServer {
    /// `window` says how many requests of a connection fit into the server's receive window.
    async fn new(over: &Over, (kind, place, protocol): Setup, connections: usize, window: u32) -> Self {
        let listen = ListenConfig::default().connection(ConnectionConfig::default().recv_window_frames(window));
        let (serving, works) = (own_thread(), Works { kind, done: Arc::default(), lock: Arc::default() });
        let http = Http::new().grpc(true).json(true).max_connections(4096);
        let builder = Server::builder().transport(listen).protocol(http);
        let mut runtime = None;
        let mut start = |workers| {
            let new = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build();
            runtime.insert(new.unwrap()).handle().clone()
        };
        let builder = match place {
            Place::Dispatcher => builder.on(&serving),
            Place::Tokio(workers) => builder.on(&serving).handlers_on(start(workers)),
            Place::Hosted(workers) => builder.on_runtime(start(workers)),
            Place::Pool(max) => builder.on(&serving).concurrent(true).max_concurrency(max).max_workers(10),
            Place::GrowingPool => builder.on(&serving).concurrent(true),
        };
        let server = serve(over, builder, works.clone());
        let (on, port, mut clients) = (own_thread(), server.address().host_port().unwrap().port, Vec::new());
        for _ in 0..connections {
            let client = match protocol {
                Brpc => {
                    Client::Brpc(EchoClient::new(Channel::builder(server.address()).on(&on).connect().await.unwrap()))
                }
                Grpc => Client::Grpc(EchoClient::new(
                    GrpcChannel::builder(server.address()).on(&on).connect().await.unwrap(),
                )),
                Json => Client::Json(port),
            };
            client.call(working(0), LONG).await.unwrap().unwrap();
            clients.push(client);
        }
        Self { server, place, runtime, works, clients }
    }

    /// Sends calls of 200 ms all at once. They are long, so that waiting for a CPU adds little.
    async fn burst(&self, calls: usize, timeout: impl Fn(usize) -> Duration) -> Vec<Result<(), Status>> {
        let ends = join_all((0..calls).map(|i| self.clients[0].call(working(200), timeout(i)))).await;
        ends.into_iter().map(Result::unwrap).collect()
    }

    /// How many handlers work at a time.
    fn threads(&self) -> u32 {
        match self.place {
            Place::Dispatcher | Place::Hosted(_) | Place::GrowingPool => 1,
            Place::Tokio(workers) => workers as u32,
            // One method gets eight of the ten workers.
            Place::Pool(max) => max.min(8) as u32,
        }
    }

    fn worked(&self) -> usize {
        self.works.done.load(SeqCst)
    }

    /// Offers three times the server's capacity in calls of 50 ms, until it has refused one, has answered a later one, and `is_enough`.
    async fn overload(&self, mut is_enough: impl FnMut() -> bool) {
        let (mut ticks, begun) = (tokio::time::interval(ms(50) / (3 * self.threads())), Instant::now());
        let mut calls = VecDeque::new();
        let mut has_answered = false;

        for client in self.clients.iter().cycle() {
            ticks.tick().await;
            // A caller may not see a refusal, because its channel repeats the call.
            let has_refused = self.server.stats().limited > 0;
            calls.push_back((has_refused, client.call(working(50), ms(1500))));
            while calls.front().is_some_and(|(_, call)| call.is_finished()) {
                let (is_later, call) = calls.pop_front().unwrap();
                match call.await.unwrap() {
                    Ok(()) => has_answered |= is_later,
                    Err(status) if status.code() == Code::ERPCTIMEDOUT => {}
                    Err(status) => {
                        assert!(status.code() == Code::ELIMIT && status.message().contains("add servers"), "{status}");
                    }
                }
            }

            if has_answered && is_enough() {
                return calls.iter().for_each(|(_, call)| call.abort());
            }
            assert!(begun.elapsed() < LONG / 2, "{:?}: refused: {has_refused}, answered: {has_answered}", self.place);
        }
    }
}

impl Drop for LoadedServer {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// A `max_concurrency` that no case reaches.
const ANY: usize = 100_000;

/// One for each way in which calls wait.
const SETUPS: [Setup; 7] = [
    (WorksFirst, Place::Dispatcher, Brpc),
    (YieldsFirst, Place::Dispatcher, Brpc),
    (SleepsFirst, Place::Tokio(1), Brpc),
    (WorksFirst, Place::Dispatcher, Grpc),
    (AwaitsTwice, Place::Dispatcher, Grpc),
    (YieldsFirst, Place::Hosted(4), Brpc),
    (WorksFirst, Place::Pool(1), Brpc),
];

/// The last calls wait for more than half of their time. Some in their middle have too little, which must not harm the others:
/// neither those of the burst, nor one that comes after the first has failed.
pub async fn a_burst_that_fits_its_timeouts_loses_nothing(over: &'static Over) {
    let check = async |setup| {
        let bed = LoadedServer::new(over, setup, 1, 1024).await;
        let late = async {
            until("the burst is under way", || bed.worked() > 3).await;
            bed.burst(1, |_| ms(4500)).await
        };
        let (ends, late) = tokio::join!(bed.burst(15, |i| ms(if i % 5 == 4 { 300 } else { 4500 })), late);
        for (i, end) in ends.iter().chain(&late).enumerate() {
            assert!(end.is_ok() || i % 5 == 4, "{setup:?}, call {i}: {end:?}");
        }
    };
    join_all(SETUPS.map(check)).await;
}

pub async fn a_burst_that_fits_loses_nothing_after_one_that_did_not(over: &'static Over) {
    let check = async |setup| {
        let bed = LoadedServer::new(over, setup, 1, 1024).await;
        assert!(bed.burst(40, |_| ms(2800)).await.iter().any(Result::is_err));
        bed.burst(1, |_| LONG).await;
        until("the first burst has ended", || bed.server.stats().running == 0).await;
        for end in bed.burst(7, |_| ms(2800)).await {
            assert!(end.is_ok(), "{setup:?}: {end:?}");
        }
    };
    join_all(SETUPS.map(check)).await;
}

/// The method is known to be expensive, and so many of its calls run that they would never fit if they all worked. Some time out.
pub async fn handlers_that_only_wait_are_not_refused(over: &'static Over) {
    let check = async |setup| {
        let bed = LoadedServer::new(over, setup, 1, 1024).await;
        let waiting = |ms| EchoRequest { payload: vec![0; ms].into(), ..EchoRequest::default() };
        bed.burst(2, |_| ms(1000)).await;
        let mut calls = Vec::new();
        for i in 0..200 {
            calls.push(bed.clients[0].call(waiting(if i % 20 == 0 { 5000 } else { 900 }), ms(1000)));
            sleep(ms(if i < 150 { 2 } else { 25 })).await;
        }
        for status in join_all(calls).await.into_iter().filter_map(|end| end.unwrap().err()) {
            assert!(status.code() == Code::ERPCTIMEDOUT && !status.message().contains("overloaded"), "{status}");
        }
        assert_eq!(bed.server.stats().limited, 0, "{setup:?}");
    };
    join_all([SETUPS[1], SETUPS[2], SETUPS[3], SETUPS[5], (WorksFirst, Place::Pool(ANY), Brpc)].map(check)).await;
}

pub async fn overload_is_seen_with_many_connections_and_small_windows(over: &'static Over) {
    let check = async |(connections, window)| {
        LoadedServer::new(over, SETUPS[0], connections, window).await.overload(|| true).await
    };
    join_all([(48, 1024), (1, 16)].map(check)).await;
}

pub async fn overload_is_seen_wherever_handlers_work(over: &'static Over) {
    let check = async |setup| LoadedServer::new(over, setup, 1, 1024).await.overload(|| true).await;
    let setups = [
        (WorksFirst, Place::Dispatcher, Grpc),
        (WorksFirst, Place::Tokio(2), Brpc),
        (SleepsFirst, Place::Hosted(8), Brpc),
        (SleepsFirst, Place::Pool(ANY), Brpc),
        (WorksFirst, Place::Pool(2), Brpc),
        (WorksFirst, Place::Pool(4), Grpc),
    ];
    join_all(setups.map(check)).await;
}

/// Without a limit, each call that the server admits gets a thread at once, so none waits in the queue for long.
pub async fn calls_whose_handlers_wait_for_each_other_queue_outside_of_them(over: &'static Over) {
    let bed = LoadedServer::new(over, (WorksAlone, Place::GrowingPool, Brpc), 1, 1024).await;
    let mut in_a_row = 0;
    let is_limited = || {
        let stats = bed.server.stats();
        in_a_row = if stats.queued > 0 && stats.busy_workers <= 15 { in_a_row + 1 } else { 0 };
        in_a_row == 10
    };
    bed.overload(is_limited).await;
}

/// A busy machine starves the thread of HTTP/1, and 256 calls of gRPC that miss their timeout need many seconds. So this only
/// waits for a refusal. The callers of gRPC give up long before the deadline that the server knows, as if they had queued.
pub async fn overload_is_seen_over_http_and_when_callers_give_up(over: &'static Over) {
    let check = async |(protocol, work_ms, timeout): (Protocol, u32, Duration)| {
        let bed = LoadedServer::new(over, (YieldsFirst, Place::Dispatcher, protocol), 1, 1024).await;
        let (mut ticks, begun) = (tokio::time::interval(ms(work_ms.into()) / 3), Instant::now());
        let mut calls = VecDeque::new();
        loop {
            assert!(begun.elapsed() < LONG / 2, "{protocol:?}: no call is refused");
            calls.push_back((ticks.tick().await, bed.clients[0].call(working(work_ms), timeout)));
            if calls[0].0.elapsed() > ms(1500) {
                let call = calls.pop_front().unwrap().1;
                call.abort();
                if matches!(call.await, Ok(Err(status)) if status.code() == Code::ELIMIT) {
                    return calls.iter().for_each(|(_, call)| call.abort());
                }
            }
        }
    };
    join_all([(Json, 100, ms(1000)), (Grpc, 24, LONG)].map(check)).await;
}

/// The burst exceeds the limit of its connection, so calls still arrive after the others were dropped.
pub async fn a_burst_loses_nothing_because_its_caller_drops_a_part(over: &'static Over) {
    let bed = LoadedServer::new(over, (WorksFirst, Place::Dispatcher, Grpc), 1, 1024).await;
    let mut calls: Vec<_> = (0..450).map(|_| bed.clients[0].call(working(4), LONG)).collect();
    until("the burst is under way", || bed.worked() > 50).await;
    calls.drain(150..250).for_each(|call| call.abort());
    join_all(calls).await.into_iter().for_each(|end| end.unwrap().unwrap());
}
