//! More calls than a server can answer at once.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, VecDeque},
    sync::{Arc, Mutex},
    thread::{ThreadId, current},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use prost::Message;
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

use super::{LONG, serve, until, work};
use crate::case::{EchoRequest, EchoResponse, Over, echo_client::EchoClient, echo_server::Echo};

/// When a handler does its work.
#[derive(Debug, Clone, Copy)]
enum Kind {
    WorksFirst,
    YieldsFirst,
    SleepsFirst,
    /// It yields before each half of its work.
    AwaitsTwice,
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
}

#[derive(Debug, Clone, Copy)]
enum Protocol {
    Brpc,
    Grpc,
    Json,
}

use self::{Kind::*, Protocol::*};

type Setup = (Kind, Place, Protocol);

/// Work that a handler has done for the call with this number.
struct Worked {
    call: usize,
    began: Instant,
    took: Duration,
}

/// Works for `sleep_ms`, and records how long this really took. `fail_with` has the number of the call. Before that, it waits
/// for as many milliseconds as the payload has bytes.
#[derive(Clone)]
struct Works(Kind, Arc<Mutex<Vec<Worked>>>);

impl Echo for Works {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if !request.payload.is_empty() {
            sleep(ms(request.payload.len() as u64)).await;
        }
        let parts = if matches!(self.0, AwaitsTwice) { 2 } else { 1 };
        for _ in 0..parts {
            match self.0 {
                WorksFirst => {}
                YieldsFirst | AwaitsTwice => yield_now().await,
                SleepsFirst => sleep(ms(20)).await,
            }
            let began = Instant::now();
            work(request.sleep_ms / parts);
            self.1.lock().unwrap().push(Worked { call: request.fail_with as usize, began, took: began.elapsed() });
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

/// How long the workers of a runtime have slept. tokio publishes its own figure only now and then.
#[derive(Default)]
struct Parked(Mutex<(Duration, HashMap<ThreadId, Instant>)>);

impl Parked {
    fn runtime(self: &Arc<Self>, workers: usize) -> Runtime {
        let (parks, unparks) = (self.clone(), self.clone());
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.on_thread_park(move || _ = parks.0.lock().unwrap().1.insert(current().id(), Instant::now()));
        builder.on_thread_unpark(move || {
            let (ended, since) = &mut *unparks.0.lock().unwrap();
            *ended += since.remove(&current().id()).map_or(Duration::ZERO, |since| since.elapsed());
        });
        builder.worker_threads(workers).enable_all().build().unwrap()
    }

    fn time(&self) -> Duration {
        let (ended, since) = &*self.0.lock().unwrap();
        *ended + since.values().map(Instant::elapsed).sum::<Duration>()
    }
}

/// A server with threads of its own, and its clients.
struct Bed {
    server: Server,
    place: Place,
    serving: Dispatcher,
    runtime: Option<Runtime>,
    parked: Arc<Parked>,
    works: Works,
    clients: Vec<Client>,
}

impl Bed {
    /// `window` says how many requests of a connection fit into the server's receive window.
    async fn new(over: &Over, (kind, place, protocol): Setup, connections: usize, window: u32) -> Self {
        let listen = ListenConfig::default().connection(ConnectionConfig::default().recv_window_frames(window));
        let (serving, works) = (own_thread(), Works(kind, Arc::default()));
        let http = Http::new().grpc(true).json(true).max_connections(4096);
        let (builder, parked) = (Server::builder().transport(listen).protocol(http), Arc::<Parked>::default());
        let mut runtime = None;
        let mut start = |workers| runtime.insert(parked.runtime(workers)).handle().clone();
        let builder = match place {
            Place::Dispatcher => builder.on(&serving),
            Place::Tokio(workers) => builder.on(&serving).handlers_on(start(workers)),
            Place::Hosted(workers) => builder.on_runtime(start(workers)),
            Place::Pool(max) => builder.on(&serving).concurrent(true).max_concurrency(max).max_workers(10),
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
        serving.measure_load();
        Self { server, place, serving, runtime, parked, works, clients }
    }

    /// Sends calls of 200 ms all at once. They are long, so that waiting for a CPU adds little.
    async fn burst(&self, calls: usize, timeout: impl Fn(usize) -> Duration) -> Vec<Result<(), Status>> {
        let ends = join_all((0..calls).map(|i| self.clients[0].call(working(200), timeout(i)))).await;
        ends.into_iter().map(Result::unwrap).collect()
    }

    /// The threads that run handlers.
    fn threads(&self) -> u32 {
        match self.place {
            Place::Dispatcher | Place::Hosted(_) => 1,
            Place::Tokio(workers) => workers as u32,
            // One method gets eight of the ten workers.
            Place::Pool(max) => max.min(8) as u32,
        }
    }

    /// A clock that counts the seconds in which they are idle, on average. Only differences with the same `since` mean something.
    fn idle_time(&self, since: Instant) -> f64 {
        match self.place {
            Place::Tokio(_) => (self.parked.time() / self.threads()).as_secs_f64(),
            Place::Dispatcher => since.elapsed().as_secs_f64() - self.serving.busy_time().unwrap().as_secs_f64(),
            Place::Hosted(_) | Place::Pool(_) => {
                let worked: Duration = self.works.1.lock().unwrap().iter().map(|worked| worked.took).sum();
                since.elapsed().as_secs_f64() - (worked / self.threads()).as_secs_f64()
            }
        }
    }
}

impl Drop for Bed {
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
        let bed = Bed::new(over, setup, 1, 1024).await;
        let late = async {
            until("the burst is under way", || bed.works.1.lock().unwrap().len() > 3).await;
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
        let bed = Bed::new(over, setup, 1, 1024).await;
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
        let bed = Bed::new(over, setup, 1, 1024).await;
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

/// Calls that come at a steady rate, whatever the server answers.
#[derive(Debug, Clone, Copy)]
struct Load {
    /// The rate, as a multiple of the server's capacity.
    times: f64,
    work_ms: u32,
    timeout: Duration,
    lasts: Duration,
    /// Leaves out so many of the worst spans of one timeout. A machine that stalls makes answers late in some of them, and a
    /// server that refuses wrongly in all.
    forgiven: usize,
}

/// The answers that arrive in time, as a share of what is possible. A server can miss that in two ways: by work whose answer
/// comes too late, and by being idle. Time in which it waits for a CPU is neither. Also returns the errors.
async fn useful_share(bed: &Bed, Load { times, work_ms, timeout, lasts, forgiven }: Load) -> (f64, Vec<Status>) {
    let gap = ms(work_ms.into()).div_f64(times * f64::from(bed.threads()));
    let (begun, mut calls) = (Instant::now(), Vec::new());
    let idle_before = bed.idle_time(begun);
    for i in (0..).take_while(|i| gap * *i < lasts) {
        tokio::time::sleep_until((begun + gap * i).into()).await;
        let request = EchoRequest { fail_with: i as i32, ..working(work_ms) };
        calls.push(bed.clients[i as usize % bed.clients.len()].call(request, timeout));
    }
    let busy = 1.0 - (bed.idle_time(begun) - idle_before) / begun.elapsed().as_secs_f64();
    let ends: Vec<_> = join_all(calls).await.into_iter().map(Result::unwrap).collect();
    for status in ends.iter().filter_map(|end| end.as_ref().err()) {
        let is_refusal = status.code() == Code::ELIMIT && status.message().contains("add servers");
        assert!(is_refusal || status.code() == Code::ERPCTIMEDOUT, "{status}");
    }
    let worked = bed.works.1.lock().unwrap();
    // The useful work and all work of each span.
    let mut spans = BTreeMap::<u32, [Duration; 2]>::new();
    for Worked { call, began, took } in worked.iter().filter(|worked| worked.began >= begun) {
        let [useful, all] = spans.entry((*began - begun).div_duration_f64(timeout) as u32).or_default();
        (*useful, *all) = (*useful + *took * u32::from(ends[*call].is_ok()), *all + *took);
    }
    let mut spans: Vec<_> = spans.into_values().collect();
    spans.sort_by_key(|[useful, all]| Reverse(*all - *useful));
    let sum = |part: usize| spans[forgiven..].iter().map(|span| span[part]).sum::<Duration>();
    let share = if spans.len() > forgiven { busy * sum(0).div_duration_f64(sum(1)) } else { 0.0 };
    (share, ends.into_iter().filter_map(Result::err).collect())
}

/// Checks that a new server answers nine tenths of what is possible, and returns the errors. A machine may stall in more spans
/// than the load forgives, so there are three attempts.
async fn check_share(what: &str, load: Load, bed: impl AsyncFn() -> Bed) -> Vec<Status> {
    for _ in 0..3 {
        let (share, errors) = useful_share(&bed().await, load).await;
        println!("{} times, {what}: {:.1} %", load.times, share * 100.0);
        if share >= 0.9 {
            return errors;
        }
    }
    panic!("too few answers arrive in time: {} times, {what}", load.times);
}

pub async fn an_overloaded_server_answers_what_it_can(over: &'static Over) {
    let check = async |(times, connections, window)| {
        // A server that refuses nothing answers in time for less than half of this time.
        let load = Load { times, work_ms: 25, timeout: ms(800), lasts: ms(6400), forgiven: 3 };
        let what = format!("{connections} connections, window {window}");
        check_share(&what, load, async || Bed::new(over, SETUPS[0], connections, window).await).await;
    };
    join_all([(1.5, 1, 1024), (3.0, 1, 1024), (1.5, 8, 1024), (3.0, 48, 1024), (3.0, 1, 16)].map(check)).await;
}

pub async fn overload_is_seen_wherever_handlers_work(over: &'static Over) {
    let check = async |(times, setup): (f64, Setup)| {
        let load = Load { times, work_ms: 50, timeout: ms(1100), lasts: ms(11_000), forgiven: 4 };
        // Of the calls that were admitted before the overload was known, those without a chance got no work. If the machine
        // stalls just then, they expire instead.
        let is_dropped = |status: &Status| status.message().contains("could not have ended");
        for _ in 0..2 {
            let errors = check_share(&format!("{setup:?}"), load, async || Bed::new(over, setup, 1, 1024).await).await;
            if times < 3.0 || matches!(setup.2, Grpc) || errors.iter().any(is_dropped) {
                return;
            }
        }
        panic!("no call was dropped before its deadline: {setup:?}");
    };
    let cells = [
        (3.0, (YieldsFirst, Place::Dispatcher, Brpc)),
        (1.5, (SleepsFirst, Place::Dispatcher, Brpc)),
        (3.0, (WorksFirst, Place::Tokio(2), Brpc)),
        (1.5, (WorksFirst, Place::Dispatcher, Grpc)),
        (3.0, (YieldsFirst, Place::Dispatcher, Grpc)),
    ];
    join_all(cells.map(check)).await;
}

pub async fn overload_is_seen_on_the_pool_and_on_the_runtime(over: &'static Over) {
    let check = async |(times, setup): (f64, Setup)| {
        // A pool has many threads to fill. Its calls are longer, so that a busy machine can keep up with their rate.
        let scale = if matches!(setup.1, Place::Pool(_)) { 2 } else { 1 };
        let timeout = ms(2000) * scale;
        let load = Load { times, work_ms: 100 * scale, timeout, lasts: timeout * 8, forgiven: 3 };
        check_share(&format!("{setup:?}"), load, async || Bed::new(over, setup, 1, 1024).await).await;
    };
    let cells = [
        (3.0, (WorksFirst, Place::Pool(ANY), Brpc)),
        (1.5, (SleepsFirst, Place::Pool(ANY), Brpc)),
        (3.0, (WorksFirst, Place::Pool(2), Brpc)),
        (2.0, (WorksFirst, Place::Pool(4), Grpc)),
        (3.0, (SleepsFirst, Place::Hosted(8), Brpc)),
        (1.5, (YieldsFirst, Place::Hosted(1), Brpc)),
    ];
    join_all(cells.map(check)).await;
}

/// A busy machine starves the thread of HTTP/1, and 256 calls of gRPC that miss their timeout need many seconds. So this only
/// waits for a refusal. The callers of gRPC give up long before the deadline that the server knows, as if they had queued.
pub async fn overload_is_seen_over_http_and_when_callers_give_up(over: &'static Over) {
    let check = async |(protocol, work_ms, timeout): (Protocol, u32, Duration)| {
        let bed = Bed::new(over, (YieldsFirst, Place::Dispatcher, protocol), 1, 1024).await;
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
    let bed = Bed::new(over, (WorksFirst, Place::Dispatcher, Grpc), 1, 1024).await;
    let mut calls: Vec<_> = (0..450).map(|_| bed.clients[0].call(working(4), LONG)).collect();
    until("the burst is under way", || bed.works.1.lock().unwrap().len() > 50).await;
    calls.drain(150..250).for_each(|call| call.abort());
    join_all(calls).await.into_iter().for_each(|end| end.unwrap().unwrap());
}
