//! More calls than a server can answer at once.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use ucrpc::{
    CallContext, Channel, Code, Dispatcher, DispatcherConfig, Server, Status,
    transport::{ConnectionConfig, ListenConfig},
};

use super::{connect, serve, work};
use crate::case::{EchoRequest, EchoResponse, Over, echo_client::EchoClient, echo_server::Echo};

/// Works as long as it is told, and answers with the microseconds that this really took. It also adds them up.
#[derive(Default, Clone)]
struct Works(Arc<AtomicU64>);

impl Echo for Works {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let begun = Instant::now();
        work(request.sleep_ms);
        let took = begun.elapsed().as_micros() as u64;
        self.0.fetch_add(took, SeqCst);
        Ok(EchoResponse { payload: took.to_le_bytes().to_vec().into() })
    }
}

fn working(sleep_ms: u32) -> EchoRequest {
    EchoRequest { sleep_ms, ..EchoRequest::default() }
}

fn own_thread() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default()).unwrap()
}

/// The last calls wait for two thirds of their time. One in their middle has too little, which must not harm the others.
pub async fn a_burst_that_fits_its_timeouts_loses_nothing(over: &'static Over) {
    let server = serve(over, Server::builder().on(own_thread()), Works::default());
    let client = connect(&server).await;
    let timeout = |i| Duration::from_millis(if i == 29 { 100 } else { 3000 });
    let ends = join_all((0..40).map(|i| client.echo(working(50)).timeout(timeout(i)).into_future())).await;
    for (i, end) in ends.iter().enumerate() {
        assert_eq!(end.is_ok(), i != 29, "call {i}: {end:?}");
    }
}

/// Calls that come at a steady rate, whatever the server answers.
#[derive(Debug, Clone, Copy)]
struct Load {
    /// The rate, as a multiple of the server's capacity.
    times: f64,
    connections: usize,
    /// How many requests of a connection fit into the server's receive window.
    window: u32,
}

const WORK_MS: u32 = 10;
const TIMEOUT: Duration = Duration::from_millis(400);
/// A server that refuses nothing answers in time for less than half of this.
const LASTS: Duration = Duration::from_secs(3);

/// The answers that arrive in time, as a share of what is possible. A server can miss that in two ways: by work whose answer
/// comes too late, and by being idle. Time in which it waits for a CPU is neither.
async fn useful_share(over: &Over, load: Load) -> f64 {
    let listen = ListenConfig::default().connection(ConnectionConfig::default().recv_window_frames(load.window));
    let (serving, works) = (own_thread(), Works::default());
    let server = serve(over, Server::builder().on(&serving).transport(listen), works.clone());
    let (on, mut clients) = (own_thread(), Vec::new());
    for _ in 0..load.connections {
        let client = EchoClient::new(Channel::builder(server.address()).on(&on).connect().await.unwrap());
        client.echo(working(0)).await.unwrap();
        clients.push(client);
    }
    serving.measure_load();
    let gap = Duration::from_millis(WORK_MS.into()).div_f64(load.times);
    let (begun, mut calls) = (Instant::now(), Vec::new());
    for i in (0..).take_while(|i| gap * *i < LASTS) {
        tokio::time::sleep_until((begun + gap * i).into()).await;
        let call = clients[i as usize % clients.len()].echo(working(WORK_MS)).timeout(TIMEOUT).into_future();
        calls.push(tokio::spawn(call));
    }
    let (busy, mut useful) = (serving.busy_time().unwrap().div_duration_f64(begun.elapsed()), 0);
    for call in calls {
        match call.await.unwrap() {
            Ok(response) => useful += u64::from_le_bytes(response.payload[..].try_into().unwrap()),
            Err(status) if status.code() == Code::ELIMIT => assert!(status.message().contains("add servers")),
            Err(status) => assert_eq!(status.code(), Code::ERPCTIMEDOUT, "{status}"),
        }
    }
    busy * useful as f64 / works.0.load(SeqCst) as f64
}

pub async fn an_overloaded_server_answers_what_it_can(over: &'static Over) {
    let check = async |(times, connections, window)| {
        let load = Load { times, connections, window };
        // A machine that stalls makes answers late in one round. A server that refuses wrongly does so in all.
        for _ in 0..5 {
            let share = useful_share(over, load).await;
            println!("{load:?}: {:.1} % of what is possible", share * 100.0);
            if share >= 0.9 {
                return;
            }
        }
        panic!("the server answers less than 90 % of what it can under {load:?}");
    };
    join_all([(1.5, 1, 1024), (3.0, 1, 1024), (1.5, 8, 1024), (3.0, 48, 1024), (3.0, 1, 16)].map(check)).await;
}
