//! The same echo over ucrpc and other libraries. `cargo bench --bench rpc` runs it, and README.md has its command line.

mod echo;
mod echo_capnp;
mod echo_iceoryx2;
mod echo_tarpc;
mod echo_tonic;
mod echo_ucrpc;
mod echo_volo;
mod load;
#[path = "../../instructions/src/program.rs"]
mod program;

use std::time::{Duration, Instant};

use measure::Figures;
use tokio::{
    runtime::Builder,
    task::{LocalSet, spawn_local},
};
use tracing_subscriber::{filter::Targets, prelude::*};
use ucrpc::{Dispatcher, DispatcherConfig, LocalDispatcher, WaitPolicy};

use crate::{load::Load, program::Shape};

/// `LIBRARY[,RUNTIME[,SHAPE[,TRANSPORT]]]`.
struct Peer<'a> {
    library: &'a str,
    shape: Shape,
    transport: &'a str,
    /// With the runtime `dispatcher`, the one that runs on this thread.
    on: Option<Dispatcher>,
}

fn main() {
    let begun = Instant::now();
    if let Ok(cpu) = std::env::var("UCRPC_BENCH_CPU") {
        measure::pin(cpu.parse().expect("a number")).expect("the CPU exists");
    }
    measure::end_with_stdin();
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [what, peer, rest @ ..] = &words[..] else { panic!("README.md has the command line") };
    let part = |at, default| peer.split(',').nth(at).unwrap_or(default);
    let shape = part(2, "bare").parse().expect("a shape");
    start_logging(shape);
    let run = async |on| {
        let peer = Peer { library: part(0, ""), shape, transport: part(3, "tcp"), on };
        let [address, numbers @ ..] = rest else { return peer.serve().await };
        let numbers: Vec<usize> = numbers.iter().map(|number| number.parse().expect("a number")).collect();
        let [size, millis, connections, in_flight] = numbers[..] else { panic!("four numbers, not {numbers:?}") };
        let load = Load { what, begun, size, time: Duration::from_millis(millis as u64), connections, in_flight };
        println!("{}", serde_json::to_string(&peer.measure(address, &load).await).expect("numbers"));
    };
    let tokio = |mut builder: Builder| builder.enable_all().build().expect("a runtime");
    match part(1, "current-thread") {
        // Only capnp has local tasks.
        "current-thread" if part(0, "") == "capnp" => {
            LocalSet::new().block_on(&tokio(Builder::new_current_thread()), run(None));
        }
        "current-thread" => tokio(Builder::new_current_thread()).block_on(run(None)),
        // This is what `#[tokio::main]` does.
        "multi-thread" => tokio(Builder::new_multi_thread()).block_on(run(None)),
        "dispatcher" => {
            let wait = match std::env::var("UCRPC_BENCH_WAIT").as_deref() {
                Ok("spin") => WaitPolicy::Busy,
                Ok("sleep") => WaitPolicy::Event,
                _ => WaitPolicy::default(),
            };
            let local = LocalDispatcher::new(DispatcherConfig::default().wait(wait)).expect("a dispatcher");
            local.block_on(run(Some(local.handle())));
        }
        other => panic!("unknown runtime: {other}"),
    }
}

/// tarpc opens spans at `info` for each call. They are switched off, as its users would do.
fn start_logging(shape: Shape) {
    if shape == Shape::Usual {
        let filter: Targets = "info,tarpc=off".parse().expect("a filter");
        tracing_subscriber::fmt().with_writer(std::io::stderr).finish().with(filter).init();
    }
}

impl Peer<'_> {
    async fn serve(&self) {
        let is_usual = self.shape == Shape::Usual;
        match self.library {
            "ucrpc" => echo_ucrpc::serve(self.shape, self.transport, self.on.as_ref()).await,
            "capnp" => echo_capnp::serve().await,
            "iceoryx2" => echo_iceoryx2::serve(),
            "tarpc" => echo_tarpc::serve().await,
            "tonic" => echo_tonic::serve(is_usual).await,
            "volo" => echo_volo::serve().await,
            other => panic!("unknown library: {other}"),
        }
    }

    async fn measure(&self, address: &str, load: &Load<'_>) -> Figures {
        let is_usual = self.shape == Shape::Usual;
        let ucrpc = || program::Caller::connect(self.shape, self.transport, address, self.on.as_ref());
        match self.library {
            "ucrpc" if self.on.is_some() => {
                load.run(ucrpc, |task| ucrpc::transport::spawn_local(task.run()).expect("a dispatcher")).await
            }
            "ucrpc" => load.run(ucrpc, |task| tokio::spawn(task.run())).await,
            "capnp" => load.run(|| echo_capnp::connect(address), |task| spawn_local(task.run())).await,
            "iceoryx2" => echo_iceoryx2::ping(address, load.size, load.time),
            "tarpc" => load.run(|| echo_tarpc::connect(address, is_usual), |task| tokio::spawn(task.run())).await,
            "tonic" => load.run(|| echo_tonic::connect(address, is_usual), |task| tokio::spawn(task.run())).await,
            "volo" => load.run(|| echo_volo::connect(address, is_usual), |task| tokio::spawn(task.run())).await,
            other => panic!("unknown library: {other}"),
        }
    }
}
