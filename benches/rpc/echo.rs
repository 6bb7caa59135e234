//! ucrpc: an echo server, and clients that measure it. Each side has one thread.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use measure::{Figures, RoundTrips};
use ucrpc::transport::spawn_local;
use ucrpc::{CallContext, Channel, Dispatcher, LocalDispatcher, Server, SharedBuf, Status};

use crate::pair::{self, Mode, role};

mod proto {
    #![allow(unreachable_pub, reason = "generated code is public, whatever includes it")]
    ucrpc::include_proto!("ucrpc.example");
}

use proto::echo_client::EchoClient;
use proto::echo_server::{Echo, EchoServer};
use proto::{EchoRequest, EchoResponse};

/// A transport.
#[derive(Clone, Copy)]
pub(crate) enum Way {
    Tcp,
    /// With a server that measures the latency of each call.
    MeasuredTcp,
    SharedMemory,
    /// `auto://`, which ends up in shared memory.
    Auto,
    Ucx,
}

impl Way {
    /// Where a server listens.
    pub(crate) fn listen(self) -> String {
        match self {
            Self::Tcp | Self::MeasuredTcp => "tcp://127.0.0.1:0".to_owned(),
            Self::Auto => "auto://127.0.0.1:0".to_owned(),
            Self::Ucx => "ucx://127.0.0.1:0".to_owned(),
            Self::SharedMemory => {
                format!("shm://{}/ucrpc-bench-{}.sock", std::env::temp_dir().display(), std::process::id())
            }
        }
    }
}

/// What a client does.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    /// Bytes of the payload.
    pub(crate) size: usize,
    pub(crate) connections: usize,
    /// Calls in flight on each connection.
    pub(crate) in_flight: usize,
}

impl Load {
    pub(crate) const ONE: Self = Self { size: 64, connections: 1, in_flight: 1 };
    pub(crate) const MANY: Self = Self { in_flight: 64, ..Self::ONE };
    pub(crate) const WIDE: Self = Self { size: 64, connections: 8, in_flight: 8 };

    /// As words of a command line.
    pub(crate) fn words(self) -> [String; 3] {
        [self.size, self.connections, self.in_flight].map(|number| number.to_string())
    }
}

/// The role of a server that measures latencies.
const MEASURE: &str = "serve and measure";

struct Service {
    /// In shared memory, as a cache of blocks would have it.
    block: Bytes,
}

impl Echo for Service {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        match request.sleep_ms {
            CPU_TIME => return Ok(EchoResponse { payload: cpu_nanos().to_string().into() }),
            MEMORY => {
                let (proportional, resident) = memory();
                return Ok(EchoResponse { payload: format!("{proportional} {resident}").into() });
            }
            BLOCK => {
                context.set_attachment(self.block.clone());
                return Ok(EchoResponse::default());
            }
            _ => {}
        }
        let attachment = context.take_attachment();
        context.set_attachment(attachment);
        Ok(EchoResponse { payload: request.payload })
    }
}

/// A `sleep_ms` that asks the server for its CPU time.
const CPU_TIME: u32 = u32::MAX;
/// A `sleep_ms` that asks the server for its memory.
const MEMORY: u32 = u32::MAX - 1;

/// A `sleep_ms` that asks the server for its block.
const BLOCK: u32 = u32::MAX - 2;
/// Bytes of the block.
const BLOCK_LEN: usize = 1 << 20;

/// The CPU time of this thread so far.
fn cpu_nanos() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux has it");
    text.split_whitespace().next().and_then(|word| word.parse().ok()).expect("a number")
}

/// Memory of this process in KiB. The first number counts a page of shared memory once, however many connections map it. The second
/// one counts it for every mapping.
fn memory() -> (u64, u64) {
    let text = std::fs::read_to_string("/proc/self/smaps_rollup").expect("Linux has it");
    let field = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)).expect("Linux has it");
        line.trim().trim_end_matches(" kB").parse().expect("a number")
    };
    (field("Pss:"), field("Rss:"))
}

/// Measures `ping`, `attach`, `block`, `rate`, `first` or `idle` between two processes.
pub(crate) fn measure(mode: Mode, what: &str, way: Way, load: Load, time: Duration) -> Result<Figures, String> {
    let ([size, connections, in_flight], millis) = (load.words(), time.as_millis().to_string());
    let serve = if matches!(way, Way::MeasuredTcp) { MEASURE } else { "serve" };
    mode.run(role(&["rpc", serve, &way.listen()]), |address| {
        role(&["rpc", what, address, &millis, &size, &connections, &in_flight])
    })
}

/// Plays the role of a child.
pub(crate) fn run(words: &[&str]) {
    let begun = Instant::now();
    let local = LocalDispatcher::new(pair::dispatcher()).expect("a dispatcher");
    let number = |at: usize| -> usize { words[at].parse().expect("a number") };
    match words[0] {
        "serve" | MEASURE => local.block_on(serve(local.handle(), words[1], words[0] == MEASURE)),
        "first" => {
            let on = local.handle();
            local.block_on(async { call(&connect(&on, words[1]).await, &Bytes::from_static(b"hello"), "ping").await });
            pair::tell(&Figures::from([("p50_us".to_owned(), begun.elapsed().as_secs_f64() * 1e6)]));
        }
        what => {
            let load = Load { size: number(3), connections: number(4), in_flight: number(5) };
            let time = Duration::from_millis(number(2) as u64);
            pair::tell(&local.block_on(client(local.handle(), what, words[1], load, time)));
        }
    }
}

async fn serve(on: Dispatcher, address: &str, measure: bool) {
    let block = SharedBuf::new(BLOCK_LEN).and_then(SharedBuf::freeze).expect("memory");
    let server =
        Server::builder().service(EchoServer::new(Service { block })).on(&on).listen(address).measure_latency(measure);
    let server = server.start().expect("listening");
    println!("{}", server.address());
    let mut met = false;
    // Ends when its clients have gone.
    while !met || server.stats().tasks > 1 {
        met |= server.stats().tasks > 1;
        on.sleep_until(Instant::now() + Duration::from_millis(50)).await;
    }
}

async fn connect(on: &Dispatcher, address: &str) -> EchoClient {
    let channel = Channel::builder(address).on(on).timeout(Duration::from_secs(60)).connect();
    EchoClient::new(channel.await.expect("connected"))
}

/// Asks the server for numbers about itself.
async fn about_server(client: &EchoClient, what: u32) -> Vec<u64> {
    let request = EchoRequest { sleep_ms: what, ..EchoRequest::default() };
    let response = client.echo(request).await.expect("a response");
    let text = String::from_utf8_lossy(&response.payload).into_owned();
    text.split(' ').map(|word| word.parse().expect("a number")).collect()
}

async fn client(on: Dispatcher, what: &str, address: &str, load: Load, time: Duration) -> Figures {
    let payload = Bytes::from(vec![7; load.size]);
    if what == "idle" {
        return idle(&on, address, load).await;
    }
    let mut clients = Vec::new();
    for _ in 0..load.connections {
        clients.push(connect(&on, address).await);
    }
    match what {
        "ping" | "attach" | "block" => ping(&clients, &payload, time, what).await,
        "rate" => rate(&on, &clients, load.in_flight, &payload, time).await,
        other => panic!("unknown role: {other}"),
    }
}

async fn call(client: &EchoClient, payload: &Bytes, what: &str) {
    match what {
        "attach" => {
            let response = client.echo(EchoRequest::default()).attachment(payload.clone()).await.expect("a response");
            assert_eq!(response.attachment().len(), payload.len());
        }
        "block" => {
            let request = EchoRequest { sleep_ms: BLOCK, ..EchoRequest::default() };
            assert_eq!(client.echo(request).await.expect("a response").attachment().len(), BLOCK_LEN);
        }
        _ => {
            let request = EchoRequest { payload: payload.clone(), ..EchoRequest::default() };
            assert_eq!(client.echo(request).await.expect("a response").payload.len(), payload.len());
        }
    }
}

/// Makes one call at a time, on each connection in turn.
async fn ping(clients: &[EchoClient], payload: &Bytes, time: Duration, what: &str) -> Figures {
    // A connection's first call also takes its memory from the system.
    for client in clients {
        call(client, payload, what).await;
    }
    let mut trips = RoundTrips::begin(time);
    for client in clients.iter().cycle() {
        call(client, payload, what).await;
        if !trips.record() {
            break;
        }
    }
    trips.figures()
}

async fn rate(on: &Dispatcher, clients: &[EchoClient], in_flight: usize, payload: &Bytes, time: Duration) -> Figures {
    let counted = Rc::new(Cell::new(0_u64));
    let over = Rc::new(Cell::new(false));
    for client in clients.iter().flat_map(|client| std::iter::repeat_n(client, in_flight)) {
        let (client, payload, counted, over) = (client.clone(), payload.clone(), counted.clone(), over.clone());
        let task = async move {
            while !over.get() {
                call(&client, &payload, "ping").await;
                counted.set(counted.get() + 1);
            }
        };
        spawn_local(task).expect("on the dispatcher");
    }
    on.sleep_until(Instant::now() + time / 4).await;
    // The clock and the count first: the server's answer may take long.
    let before = (Instant::now(), counted.get(), cpu_nanos(), about_server(&clients[0], CPU_TIME).await[0]);
    on.sleep_until(Instant::now() + time).await;
    let after = (Instant::now(), counted.get(), cpu_nanos(), about_server(&clients[0], CPU_TIME).await[0]);
    over.set(true);
    let calls = (after.1 - before.1) as f64;
    let cpu = |before: u64, after: u64| (after - before) as f64 / 1e9 / calls * 1e5;
    Figures::from([
        ("rate".to_owned(), calls / (after.0 - before.0).as_secs_f64()),
        ("client".to_owned(), cpu(before.2, after.2)),
        ("server".to_owned(), cpu(before.3, after.3)),
    ])
}

/// Measures how much of the server's memory each of many connections takes after one call.
async fn idle(on: &Dispatcher, address: &str, load: Load) -> Figures {
    let first = connect(on, address).await;
    let mut others = Vec::new();
    // The first tenth also causes one-time allocations, which are not counted.
    let mut before = Vec::new();
    for i in 0..load.connections {
        if i == load.connections / 10 {
            before = about_server(&first, MEMORY).await;
        }
        let client = connect(on, address).await;
        call(&client, &Bytes::from_static(b"hello"), "ping").await;
        others.push(client);
    }
    let after = about_server(&first, MEMORY).await;
    let counted = load.connections - load.connections / 10;
    let each = |(before, after): (u64, u64)| after.saturating_sub(before) as f64 / counted as f64;
    let names = ["idle", "resident"].map(str::to_owned);
    names.into_iter().zip(before.into_iter().zip(after).map(each)).collect()
}
