//! What `ucrpc-net` costs and gains on one host: tonic and Redis over tokio's own `TcpStream`, and over `ucrpc-net` on TCP and on
//! shared memory.
//!
//! `cargo bench -p ucrpc-net-interop -- [ROUNDS]`

use std::{
    cell::Cell,
    future::Future,
    process::{Command, Stdio},
    rc::Rc,
    time::{Duration, Instant},
};

use measure::{Case, Cpus, Figures, Machine, Pair, RoundTrips, Rounds, number, rate_name, size_name, this_program};
use redis::{AsyncTypedCommands, RedisConnectionInfo, aio::MultiplexedConnection};
use tokio::{io::copy_bidirectional_with_sizes, net};
use tonic::{
    Request, Response, Status, Streaming,
    transport::{Channel, Endpoint, Server, server::TcpIncoming},
};
use ucrpc_net::{TcpListener, TcpStream, tonic::Connector};

use self::api::{
    Chunk,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
};

mod api {
    tonic::include_proto!("interop");
}
use ucrpc_transport::{DispatcherConfig, LocalDispatcher};

/// What carries the bytes.
const WAYS: [&str; 3] = ["tokio, TCP", "ucrpc-net, TCP", "ucrpc-net, shared memory"];
const MEMORY: &str = WAYS[2];
/// Bytes of a message, and how many calls are in flight.
const LOADS: [(usize, usize); 3] = [(64, 1), (64, 64), (1 << 20, 1)];
const TIME: Duration = Duration::from_millis(400);
/// Bytes that go from one connection to the other at once.
const BUF: usize = 256 << 10;
const CPU: &str = "UCRPC_BENCH_CPU";

fn main() {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    if let ["--role", role, way, rest @ ..] = &words[..] {
        return play(role, way, rest);
    }
    let rounds = words.first().map_or(5, |word| word.parse().expect("a number of rounds"));
    let cpus = Cpus::choose();
    println!("{}", Machine::look(cpus, measure::raise_priority()));
    println!("rounds   {rounds} of {} ms, one thread on each side\n", TIME.as_millis());
    let port = std::net::TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr()).expect("a port").port();
    let mut redis = Command::new("taskset");
    redis.args(["-c", &cpus.server.to_string(), "redis-server", "--port", &port.to_string(), "--save", ""]);
    let mut redis = redis.stdout(Stdio::null()).spawn().expect("taskset and redis-server are installed");

    let case = |program, (size, in_flight)| {
        let case = Case::new(format!("{program}, {}, {in_flight} at a time", size_name(size)), 1);
        WAYS.into_iter().fold(case, |case, way| case.with(way, (program, way, size, in_flight)))
    };
    let mut cases = ["tonic", "redis"].map(|program| LOADS.map(|load| case(program, load)));
    Rounds::new(rounds).run(cases.as_flattened_mut(), |_, _, run| measure_one(*run, port, cpus));
    redis.kill().and_then(|()| redis.wait()).expect("it runs");

    println!("| | {} |\n|---|{}", WAYS.join(" | "), "---:|".repeat(WAYS.len()));
    for case in cases.as_flattened() {
        print!("| {} |", case.name);
        for side in &case.sides {
            assert_eq!(side.error(), None, "{}, {}", case.name, side.name);
            let (median, (.., in_flight)) = (|figure| side.sample(figure).median().expect("a round"), side.run);
            let text = if in_flight == 1 { number(median("p50_us")) + " us" } else { rate_name(median("rate")) + "/s" };
            print!(" {text} |");
        }
        println!();
    }
}

fn measure_one(run: (&str, &str, usize, usize), port: u16, cpus: Cpus) -> Result<Figures, String> {
    let (program, way, size, in_flight) = run;
    let command = |role: &str, words: &[&str], cpu: usize| {
        let mut command = this_program(&["--role", &format!("{program}-{role}"), way]);
        command.args(words).env(CPU, cpu.to_string());
        command
    };
    let client = |address: &str| command("client", &[address, &size.to_string(), &in_flight.to_string()], cpus.client);
    let mut pair = if program == "redis" && way != MEMORY {
        // Redis speaks TCP itself.
        Pair::without_server(&mut client(&format!("127.0.0.1:{port}")))?
    } else {
        Pair::start(&mut command("server", &[&port.to_string()], cpus.server), |address, _| client(address))?
    };
    pair.client.answer(TIME * 2)
}

/// Runs one side on one thread.
fn play(role: &str, way: &str, words: &[&str]) {
    measure::end_with_stdin();
    measure::pin(std::env::var(CPU).ok().and_then(|cpu| cpu.parse().ok()).expect("the parent sets it")).expect("a CPU");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let act = async {
        match role {
            "tonic-server" => serve_tonic(way).await,
            "redis-server" => pass_on(words[0]).await,
            _ => {
                let number = |at: usize| words[at].parse().expect("a number");
                let (size, in_flight) = (number(1), number(2));
                let figures = if role == "tonic-client" {
                    let client = tonic_client(way, words[0]).await;
                    load(in_flight, move || {
                        let mut client = client.clone();
                        async move {
                            let answer =
                                client.once(Chunk { number: 1, data: vec![7; size] }).await.expect("a response");
                            assert_eq!(answer.into_inner().data.len(), size);
                        }
                    })
                    .await
                } else {
                    let mut client = redis_client(way, words[0]).await;
                    client.set("value", vec![7; size]).await.expect("stored");
                    load(in_flight, move || {
                        let mut client = client.clone();
                        async move {
                            let value: Vec<u8> = redis::AsyncCommands::get(&mut client, "value").await.expect("found");
                            assert_eq!(value.len(), size);
                        }
                    })
                    .await
                };
                println!("{}", serde_json::to_string(&figures).expect("numbers"));
            }
        }
    };
    let tasks = tokio::task::LocalSet::new();
    tasks.block_on(&runtime, async {
        if way == MEMORY {
            // On one host, ucrpc-net shares memory only on a dispatcher of the program's own.
            let dispatcher = LocalDispatcher::new(DispatcherConfig::default()).expect("a dispatcher");
            dispatcher.run_on_tokio(act).await.expect("a reactor");
        } else {
            act.await;
        }
    });
}

/// Repeats a call, `in_flight` of them at a time.
async fn load<F: Future<Output = ()> + 'static>(in_flight: usize, call: impl Fn() -> F + 'static) -> Figures {
    if in_flight == 1 {
        let mut trips = RoundTrips::begin(TIME);
        loop {
            call().await;
            if !trips.record() {
                return trips.figures();
            }
        }
    }
    let (counted, call) = (Rc::new(Cell::new(0_u64)), Rc::new(call));
    for _ in 0..in_flight {
        let (counted, call) = (counted.clone(), call.clone());
        tokio::task::spawn_local(async move {
            loop {
                call().await;
                counted.set(counted.get() + 1);
            }
        });
    }
    tokio::time::sleep(TIME / 4).await;
    let (before, start) = (counted.get(), Instant::now());
    tokio::time::sleep(TIME).await;
    Figures::from([("rate".to_owned(), (counted.get() - before) as f64 / start.elapsed().as_secs_f64())])
}

struct Service;

type Chunks = tokio_stream::Empty<Result<Chunk, Status>>;

#[tonic::async_trait]
impl Echo for Service {
    type RepeatStream = Chunks;
    type EachStream = Chunks;

    async fn once(&self, request: Request<Chunk>) -> Result<Response<Chunk>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn repeat(&self, _: Request<Chunk>) -> Result<Response<Chunks>, Status> {
        Err(Status::unimplemented("not measured"))
    }

    async fn join(&self, _: Request<Streaming<Chunk>>) -> Result<Response<Chunk>, Status> {
        Err(Status::unimplemented("not measured"))
    }

    async fn each(&self, _: Request<Streaming<Chunk>>) -> Result<Response<Chunks>, Status> {
        Err(Status::unimplemented("not measured"))
    }
}

async fn serve_tonic(way: &str) {
    // What tonic recommends for large messages, the same for all ways.
    let server = Server::builder().tcp_nodelay(true).initial_stream_window_size(4 << 20);
    let mut server = server.initial_connection_window_size(16 << 20);
    let server = server.add_service(EchoServer::new(Service));
    if way == WAYS[0] {
        let listener = net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        println!("{}", listener.local_addr().expect("bound"));
        // The server's own setting does not reach connections that it is given.
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        server.serve_with_incoming(incoming).await.expect("serving");
    } else {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        println!("{}", listener.local_addr().expect("bound"));
        server.serve_with_incoming(listener).await.expect("serving");
    }
}

async fn tonic_client(way: &str, address: &str) -> EchoClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address").tcp_nodelay(true);
    let endpoint = endpoint.initial_stream_window_size(4 << 20).initial_connection_window_size(16 << 20);
    let channel = if way == WAYS[0] {
        endpoint.connect().await
    } else {
        endpoint.connect_with_connector(Connector::default()).await
    };
    EchoClient::new(channel.expect("connected"))
}

/// Passes connections on to Redis, as `ucrpc tunnel` does.
async fn pass_on(port: &str) {
    let port: u16 = port.parse().expect("a port");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    println!("{}", listener.local_addr().expect("bound"));
    loop {
        let (mut here, _) = listener.accept().await.expect("a client");
        let mut there = net::TcpStream::connect(("127.0.0.1", port)).await.expect("redis listens");
        there.set_nodelay(true).expect("a socket");
        tokio::task::spawn_local(async move { copy_bidirectional_with_sizes(&mut here, &mut there, BUF, BUF).await });
    }
}

async fn redis_client(way: &str, address: &str) -> MultiplexedConnection {
    // The task of the connection borrows it for as long as it runs.
    let info: &RedisConnectionInfo = Box::leak(Box::default());
    if way == WAYS[0] {
        let stream = net::TcpStream::connect(address).await.expect("connected");
        stream.set_nodelay(true).expect("a socket");
        return drive(MultiplexedConnection::new(info, stream).await);
    }
    let scheme = if way == MEMORY { "auto" } else { "tcp" };
    let stream = TcpStream::connect(format!("{scheme}://{address}")).await.expect("connected");
    stream.set_nodelay(true).expect("a socket");
    drive(MultiplexedConnection::new(info, stream).await)
}

fn drive<F: Future<Output = ()> + 'static>(
    made: redis::RedisResult<(MultiplexedConnection, F)>,
) -> MultiplexedConnection {
    let (connection, driver) = made.expect("redis answers");
    tokio::task::spawn_local(driver);
    connection
}
