//! What TLS costs: calls next to plaintext, and the delay of calls while 200 clients shake hands. It takes 30 s.
//!
//! Client and server have a thread each in this process, and talk over `tcp://`. Both show a P-256 certificate.

#[allow(missing_docs, unreachable_pub, reason = "generated")]
mod api {
    ucrpc::include_proto!("ucrpc.example");
}

use std::{
    cell::RefCell,
    thread,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use measure::{Case, Figures, Rounds, Side};
use testkit::certs;
use ucrpc::{
    Address, Bytes, CallContext, Channel, Dispatcher, DispatcherConfig, LocalDispatcher, Server, Status, Tls,
    WaitPolicy,
    transport::{ConnectionConfig, ListenConfig},
};

use crate::api::{
    EchoRequest, EchoResponse,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
};

const ROUNDS: usize = 9;
const ROUND: Duration = Duration::from_millis(400);
const BURST: usize = 200;

struct Mirror;

impl Echo for Mirror {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        Ok(EchoResponse { payload: request.payload })
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let authority = certs::Authority::new("ca");
    let own = authority.issue(&[]);
    let tls = Tls::from_pem(own.certificate, own.key)?.trust_pem(authority.pem())?;
    let (here, there) =
        (LocalDispatcher::new(DispatcherConfig::default())?, Dispatcher::spawn(DispatcherConfig::default())?);
    let ways = [("plain", None), ("TLS", Some(tls))].map(|(name, tls)| {
        let config = ConnectionConfig::default().tls(tls);
        let server = Server::builder().transport(ListenConfig::default().connection(config.clone()));
        let server = server.service(EchoServer::new(Mirror)).on(&there).listen("tcp://127.0.0.1:0").start().unwrap();
        let channel = Channel::builder(server.address()).on(here.handle()).transport(config.clone());
        (name, channel.connect_lazy().unwrap(), server, config)
    });
    println!("median (least to most) of {ROUNDS} alternating rounds");
    let figures = |all: [(&str, f64); 2]| Ok(Figures::from(all.map(|(name, value)| (name.to_owned(), value))));
    let case = || Case::new("", 1).with(ways[0].0, 0).with(ways[1].0, 1);
    for (size, depth) in [(64, 1), (64, 32), (1 << 20, 1)] {
        let mut case = case();
        Rounds::new(ROUNDS).run([&mut case], |_, _, way: &usize| {
            let start = Instant::now();
            let times = here.block_on(calls(&ways[*way].1, size, depth, || start.elapsed() > ROUND));
            let rate = times.len() as f64 / start.elapsed().as_secs_f64();
            figures([("p50_us", times[times.len() / 2].as_secs_f64() * 1e6), ("rate", rate)])
        });
        for side in &case.sides {
            let (time, rate) = (spread(side, "p50_us"), spread(side, "rate"));
            println!("{size} B, {depth} at a time, {}: {time} us, {rate} calls/s", side.name);
        }
    }
    let (crowd, mut case) = (Dispatcher::spawn(DispatcherConfig::default().wait(WaitPolicy::Event))?, case());
    Rounds::new(ROUNDS).run([&mut case], |_, _, way| {
        let (_, channel, server, config) = &ways[*way];
        thread::scope(|scope| {
            let burst = scope.spawn(|| burst(&crowd, server.address(), config));
            let times = here.block_on(calls(channel, 64, 1, || burst.is_finished()));
            let millis = |time: Duration| time.as_secs_f64() * 1e3;
            figures([("longest", millis(times[times.len() - 1])), ("took", millis(burst.join().unwrap()))])
        })
    });
    for side in &case.sides {
        let (longest, took) = (spread(side, "longest"), spread(side, "took"));
        println!("{BURST} new clients, {}: all open after {took} ms; longest other call {longest} ms", side.name);
    }
    Ok(())
}

/// Returns the times of the calls, sorted.
async fn calls(channel: &Channel, size: usize, depth: usize, is_over: impl Fn() -> bool) -> Vec<Duration> {
    let (client, payload, times) =
        (EchoClient::new(channel.clone()), Bytes::from(vec![7; size]), RefCell::new(Vec::new()));
    let caller = |_| async {
        while !is_over() {
            let start = Instant::now();
            client.echo(EchoRequest { payload: payload.clone(), ..EchoRequest::default() }).await.unwrap();
            times.borrow_mut().push(start.elapsed());
        }
    };
    join_all((0..depth).map(caller)).await;
    let mut times = times.take();
    times.sort_unstable();
    times
}

/// Opens all connections at once, and returns how long that took.
fn burst(on: &Dispatcher, address: &Address, config: &ConnectionConfig) -> Duration {
    thread::sleep(Duration::from_millis(50));
    let start = Instant::now();
    let opening: Vec<_> = (0..BURST).map(|_| on.connect(address, config.clone())).collect();
    let _open: Vec<_> = opening.into_iter().map(|connecting| connecting.blocking().unwrap()).collect();
    start.elapsed()
}

fn spread(side: &Side<usize>, figure: &str) -> String {
    let sample = side.sample(figure);
    let (median, (least, most)) = sample.median().zip(sample.range()).expect("a round has counted a call");
    format!("{median:.1} ({least:.1} to {most:.1})")
}
