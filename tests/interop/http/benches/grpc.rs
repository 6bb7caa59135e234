//! ucrpc's gRPC server next to tonic's, with tonic's client for both: `cargo bench -p ucrpc-http-interop`.
//!
//! Each server is a process with one thread for calls. The rounds alternate, and the table has their medians.

use std::time::{Duration, Instant};

use measure::{Case, Figures, RoundTrips, Rounds, Usage, Worker, this_program};
use ucrpc::{Dispatcher, DispatcherConfig, Server, WaitPolicy};
use ucrpc_http::Http;
use ucrpc_http_interop::{
    Mirror, Note, TonicClient, api::mirror_server::MirrorServer, note, serve_with_tonic, tonic_client,
};

const SERVERS: [&str; 3] = ["ucrpc", "tonic", "tonic, frames of 1 MiB"];
/// A name, bytes, calls at a time, and the messages of a stream.
const CASES: [(&str, usize, usize, u32); 5] = [
    ("64 B, one at a time", 64, 1, 0),
    ("64 B, 32 at a time", 64, 32, 0),
    ("1 MiB, one at a time", 1 << 20, 1, 0),
    ("1 MiB, 8 at a time", 1 << 20, 8, 0),
    ("a stream of 1000 times 64 B", 64, 1, 1000),
];
const ROUNDS: usize = 9;
const ROUND: Duration = Duration::from_millis(300);

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    if let Ok(name) = std::env::var("UCRPC_BENCH_SERVER") {
        return runtime.block_on(serve(&name));
    }
    let _context = runtime.enter();
    let servers = SERVERS.map(start);
    println!("| calls per second (range); server's CPU for each | {} |\n|---|---|---|---|", SERVERS.join(" | "));
    for (name, bytes, callers, count) in CASES {
        let asked = Note { count, ..note(vec![7; bytes]) };
        let mut case = (0..SERVERS.len()).fold(Case::new(name, 1), |case, at| case.with(SERVERS[at], at));
        Rounds::new(ROUNDS).run([&mut case], |_, _, at| Ok(runtime.block_on(round(&servers[*at], &asked, callers))));
        let cells = case.sides.iter().map(|side| {
            let median = |figure| side.sample(figure).median().expect("a round");
            let (least, most) = side.sample("rate").range().expect("a round");
            format!("{:.0} ({least:.0} to {most:.0}); {:.1} us", median("rate"), median("server_us"))
        });
        println!("| {name} | {} |", cells.collect::<Vec<_>>().join(" | "));
    }
}

async fn round((server, client): &(Worker, TonicClient), asked: &Note, callers: usize) -> Figures {
    let usage = || Usage::of(&server.id().to_string());
    let before = usage();
    let begun = Instant::now();
    let callers = (0..callers).map(|_| call(client.clone(), asked.clone(), RoundTrips::after(begun, ROUND)));
    let trips = callers.collect::<tokio::task::JoinSet<_>>().join_all().await;
    let cpu = usage().since(before).cpu;
    let mut figures = trips.into_iter().reduce(RoundTrips::and).expect("a caller").figures();
    figures.insert("server_us".to_owned(), cpu.as_secs_f64() * 1e6 / figures["count"]);
    figures
}

async fn call(mut client: TonicClient, asked: Note, mut trips: RoundTrips) -> RoundTrips {
    loop {
        if asked.count == 0 {
            assert_eq!(client.echo(asked.clone()).await.expect("an echo").get_ref().payload.len(), asked.payload.len());
        } else {
            let mut notes = client.repeat(asked.clone()).await.expect("a stream").into_inner();
            while notes.message().await.expect("a note").is_some() {}
        }
        if !trips.record() {
            return trips;
        }
    }
}

fn start(name: &str) -> (Worker, TonicClient) {
    let mut server = Worker::start(this_program(&[]).env("UCRPC_BENCH_SERVER", name)).expect("a server");
    let line = server.line(Duration::ZERO).expect("a line");
    (server, tonic_client(line.parse().expect("an address")))
}

async fn serve(name: &str) {
    let ours = (name == "ucrpc").then(|| {
        // It sleeps between calls, as tokio does.
        let dispatcher = Dispatcher::spawn(DispatcherConfig::default().wait(WaitPolicy::Event)).expect("a thread");
        let server = Server::builder().service(MirrorServer::new(Mirror::default())).protocol(Http::new().grpc(true));
        server.on(dispatcher).listen("tcp://127.0.0.1:0").start().expect("a server")
    });
    match &ours {
        Some(server) => println!("{}", server.address().host_port().expect("TCP")),
        None => println!("{}", serve_with_tonic((name != "tonic").then_some(1 << 20))),
    }
    let _ = tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await;
}
