//! What TLS costs: calls next to plaintext, and the delay of calls while 200 clients shake hands. It takes 30 s.
//!
//! Client and server have a thread each in this process, and talk over `tcp://`. Both show a P-256 certificate.

#[path = "../tests/util/certs.rs"]
mod certs;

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
use ucrpc::{
    Address, Bytes, CallContext, Channel, Dispatcher, DispatcherConfig, LocalDispatcher, Server, Status, Tls,
    WaitPolicy,
    transport::{ConnectionConfig, ListenConfig},
};

use self::api::{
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
    for (size, depth) in [(64, 1), (64, 32), (1 << 20, 1)] {
        let rounds = [(); ROUNDS].map(|()| {
            ways.each_ref().map(|(_, channel, ..)| {
                let start = Instant::now();
                let times = here.block_on(calls(channel, size, depth, || start.elapsed() > ROUND));
                (times[times.len() / 2].as_secs_f64() * 1e6, times.len() as f64 / start.elapsed().as_secs_f64())
            })
        });
        for (way, (name, ..)) in ways.iter().enumerate() {
            let (time, rate) = (spread(rounds.map(|round| round[way].0)), spread(rounds.map(|round| round[way].1)));
            println!("{size} B, {depth} at a time, {name}: {time} us, {rate} calls/s");
        }
    }
    let crowd = Dispatcher::spawn(DispatcherConfig::default().wait(WaitPolicy::Event))?;
    for (name, channel, server, config) in &ways {
        let rounds = [(); ROUNDS].map(|()| {
            thread::scope(|scope| {
                let burst = scope.spawn(|| burst(&crowd, server.address(), config));
                let times = here.block_on(calls(channel, 64, 1, || burst.is_finished()));
                [times[times.len() - 1], burst.join().unwrap()].map(|time| time.as_secs_f64() * 1e3)
            })
        });
        let (longest, took) = (spread(rounds.map(|round| round[0])), spread(rounds.map(|round| round[1])));
        println!("{BURST} new clients, {name}: all open after {took} ms; longest other call {longest} ms");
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

fn spread(mut values: [f64; ROUNDS]) -> String {
    values.sort_by(f64::total_cmp);
    format!("{:.1} ({:.1} to {:.1})", values[ROUNDS / 2], values[0], values[ROUNDS - 1])
}
