//! ucrpc's gRPC server next to tonic's, with tonic's client for both: `cargo bench -p ucrpc-http-interop`.
//!
//! Each server is a process with one thread for calls. The rounds alternate, and the table has their medians.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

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

#[tokio::main(flavor = "current_thread")]
async fn main() {
    if let Ok(name) = std::env::var("UCRPC_BENCH_SERVER") {
        return serve(&name).await;
    }
    let servers = SERVERS.map(start);
    println!("| calls per second (range); server's CPU for each | {} |\n|---|---|---|---|", SERVERS.join(" | "));
    for (name, bytes, callers, count) in CASES {
        let mut results = SERVERS.map(|_| (Vec::new(), Vec::new()));
        for _ in 0..ROUNDS {
            for ((child, client), (rates, costs)) in servers.iter().zip(&mut results) {
                let (asked, before, begun) = (Note { count, ..note(vec![7; bytes]) }, cpu(child), Instant::now());
                let callers = (0..callers).map(|_| call(client.clone(), asked.clone(), begun + ROUND));
                let calls: f64 = callers.collect::<tokio::task::JoinSet<_>>().join_all().await.iter().sum();
                rates.push(calls / begun.elapsed().as_secs_f64());
                costs.push((cpu(child) - before) / calls);
            }
        }
        let cells = results.map(|(mut rates, mut costs)| {
            rates.sort_by(f64::total_cmp);
            costs.sort_by(f64::total_cmp);
            format!(
                "{:.0} ({:.0} to {:.0}); {:.1} us",
                rates[ROUNDS / 2],
                rates[0],
                rates[ROUNDS - 1],
                costs[ROUNDS / 2]
            )
        });
        println!("| {name} | {} |", cells.join(" | "));
    }
    for (mut child, _) in servers {
        child.wait().expect("it ends with its input");
    }
}

async fn call(mut client: TonicClient, asked: Note, until: Instant) -> f64 {
    let mut calls = 0.0;
    while Instant::now() < until {
        if asked.count == 0 {
            assert_eq!(client.echo(asked.clone()).await.expect("an echo").get_ref().payload.len(), asked.payload.len());
        } else {
            let mut notes = client.repeat(asked.clone()).await.expect("a stream").into_inner();
            while notes.message().await.expect("a note").is_some() {}
        }
        calls += 1.0;
    }
    calls
}

fn start(name: &str) -> (Child, TonicClient) {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.env("UCRPC_BENCH_SERVER", name).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().expect("a server");
    let line = BufReader::new(child.stdout.take().expect("piped")).lines().next().expect("a line").expect("text");
    (child, tonic_client(line.parse().expect("an address")))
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

/// The microseconds that all threads of a process have run.
fn cpu(child: &Child) -> f64 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", child.id())).expect("a process").flatten();
    let stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("schedstat")).ok());
    stats.filter_map(|stat| stat.split(' ').next()?.parse::<f64>().ok()).sum::<f64>() / 1000.0
}
