//! Measures the CPU time of a gateway that passes on 1,000 streams of tokens, with ucrpc's relay and with tonic.
//!
//! `cargo run --release -p tonic-swap --bin relay` runs it, and `ROUNDS` sets the number of rounds. The worker, the gateway and the
//! callers are three processes of the same library. It fails if the relay needs more than half of the CPU time of tonic's better gateway.

#[expect(dead_code, reason = "the service needs it, and no program here unpacks a batch")]
mod columns;
mod proto;
mod service;

use std::io::{BufRead, BufReader};
use std::process::{Child, ExitCode, Stdio};
use std::{env, error::Error, time::Duration};

use futures_util::{TryStreamExt, future::try_join_all};
use measure::{Usage, end_with_stdin, number, this_program};
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};
use tonic::transport::{Channel, server::TcpIncoming};
use tonic::tunnel::upstream::transport::{Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};
use ucrpc::cluster::{Balance, Hash};

use self::proto::{Batches, Data, rewritten, source_client::SourceClient, source_server};
use self::service::Service;

type Result<T, E = Box<dyn Error + Send + Sync>> = std::result::Result<T, E>;

const STREAMS: u64 = 1000;
const TOKENS: Batches = Batches { count: 100, size: 8, columns: false, lz4: false, period_ms: 40 };
const WINDOWS: (u32, u32) = (2 << 20, 64 << 20);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Side {
    Tonic,
    /// The gateway's runtime has one thread, which saves it wake-ups.
    TonicOneThread,
    /// The gateway of `examples/gateway.rs`.
    RelayTcp,
    RelayShm,
    /// The gateway's server and channel share one dispatcher.
    RelayTcpOneThread,
}

impl Side {
    const ALL: [Self; 5] = [Self::Tonic, Self::TonicOneThread, Self::RelayTcp, Self::RelayShm, Self::RelayTcpOneThread];

    fn is_tonic(self) -> bool {
        matches!(self, Self::Tonic | Self::TonicOneThread)
    }
}

/// A gateway as a user of tonic writes it.
struct Gateway(SourceClient<Channel>);

#[tonic::async_trait]
impl source_server::Source for Gateway {
    type GetStream = Streaming<Data>;
    type ChatStream = Streaming<Data>;

    async fn echo(&self, request: Request<Data>) -> Result<Response<Data>, Status> {
        self.0.clone().echo(request).await
    }

    async fn get(&self, request: Request<Batches>) -> Result<Response<Streaming<Data>>, Status> {
        self.0.clone().get(request).await
    }

    async fn chat(&self, _: Request<Streaming<Data>>) -> Result<Response<Streaming<Data>>, Status> {
        Err(Status::unimplemented("only streams from the server are measured"))
    }
}

async fn connect_tonic(address: &str) -> Result<SourceClient<Channel>> {
    let endpoint = Endpoint::from_shared(address.to_owned())?.tcp_nodelay(true);
    let endpoint = endpoint.initial_stream_window_size(WINDOWS.0).initial_connection_window_size(WINDOWS.1);
    Ok(SourceClient::new(endpoint.connect().await?.into()))
}

async fn serve_tonic(service: impl source_server::Source) -> Result<()> {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?.with_nodelay(Some(true));
    println!("http://{}", incoming.local_addr()?);
    let mut server = Server::builder().initial_stream_window_size(WINDOWS.0).initial_connection_window_size(WINDOWS.1);
    Ok(server.add_service(source_server::SourceServer::new(service)).serve_with_incoming(incoming).await?)
}

/// Prints the server's address, and serves. With the address of a `worker`, it is the gateway.
async fn serve(side: Side, worker: Option<&str>) -> Result<()> {
    let server = ucrpc::Server::builder();
    let server = match worker {
        None if side.is_tonic() => return serve_tonic(Service).await,
        Some(worker) if side.is_tonic() => return serve_tonic(Gateway(connect_tonic(worker).await?)).await,
        None => server.service(rewritten::source_server::SourceServer::new(Service)),
        Some(worker) if side == Side::RelayTcpOneThread => {
            let on = ucrpc::Dispatcher::spawn(ucrpc::DispatcherConfig::default())?;
            server.on(&on).fallback(ucrpc::Relay::new(ucrpc::Channel::builder(worker).on(&on).connect().await?))
        }
        Some(worker) => {
            let workers = ucrpc::Channel::builder(worker).balance(Balance::Ring(Hash::Murmur3)).connect_lazy()?;
            server.concurrent(true).fallback(ucrpc::Relay::new(workers).route_by("session"))
        }
    };
    let server =
        server.listen(if side == Side::RelayShm { "auto://127.0.0.1:0" } else { "tcp://127.0.0.1:0" }).start()?;
    println!("{}", server.address());
    server.stopped().await;
    Ok(())
}

/// Reads all streams, whose starts are spread over one period. Returns the number of tokens.
async fn read_all(side: Side, gateway: &str) -> Result<u64> {
    let (tonic, ours) = match side.is_tonic() {
        true => (Some(connect_tonic(gateway).await?), None),
        false => (None, Some(rewritten::source_client::SourceClient::connect(gateway).await?)),
    };
    let read = |stream| {
        let (tonic, ours) = (tonic.clone(), ours.clone());
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(stream % TOKENS.period_ms)).await;
            let count = |count: u64, _: Data| async move { Ok(count + 1) };
            Result::<u64>::Ok(match (tonic, ours) {
                (Some(mut tonic), _) => tonic.get(TOKENS).await?.into_inner().try_fold(0, count).await?,
                (_, Some(ours)) => {
                    ours.get(TOKENS).await?.map_err(|it| Status::unknown(it.to_string())).try_fold(0, count).await?
                }
                (None, None) => 0,
            })
        })
    };
    try_join_all((0..STREAMS).map(read)).await?.into_iter().sum()
}

/// A server process, which ends when this is dropped.
struct Process {
    child: Child,
    address: String,
}

impl Process {
    fn start(side: Side, worker: Option<&Self>) -> Result<Self> {
        let mut command = this_program(&["--serve", &format!("{side:?}")]);
        command.args(worker.map(|worker| &worker.address)).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let line = child.stdout.take().and_then(|out| BufReader::new(out).lines().next());
        Ok(Self { address: line.ok_or("a server did not start")??, child })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // `wait` closes its input first.
        _ = self.child.wait();
    }
}

/// What the gateway has used for each token.
struct Cost {
    micros: f64,
    /// How often one of its threads was put on a CPU.
    wake_ups: f64,
}

fn measure(side: Side, runtime: &Runtime) -> Result<Cost> {
    let worker = Process::start(side, None)?;
    let gateway = Process::start(side, Some(&worker))?;
    let usage = || Usage::of(&gateway.child.id().to_string());
    let before = usage();
    let tokens = runtime.block_on(read_all(side, &gateway.address))?;
    assert_eq!(tokens, STREAMS * TOKENS.count, "tokens are missing");
    let Usage { cpu, switches } = usage().since(before);
    Ok(Cost { micros: cpu.as_secs_f64() * 1e6 / tokens as f64, wake_ups: switches as f64 / tokens as f64 })
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn main() -> Result<ExitCode> {
    let args: Vec<String> = env::args().collect();
    if let [_, _, side, worker @ ..] = &args[..] {
        end_with_stdin();
        let side = serde_json::from_value(side.as_str().into())?;
        let is_single = side == Side::TonicOneThread && !worker.is_empty();
        let mut runtime = if is_single { Builder::new_current_thread() } else { Builder::new_multi_thread() };
        runtime.enable_all().build()?.block_on(serve(side, worker.first().map(String::as_str)))?;
        return Ok(ExitCode::SUCCESS);
    }

    let (runtime, mut rounds) = (Runtime::new()?, Vec::new());
    for _ in 0..env::var("ROUNDS").map_or(Ok(5), |text| text.parse())? {
        rounds.push(Side::ALL.into_iter().map(|side| measure(side, &runtime)).collect::<Result<Vec<_>>>()?);
    }

    println!("medians of {} rounds\n{:<20}CPU us for a token   ratio   wake-ups for a token", rounds.len(), "gateway");
    let mut is_met = true;
    for (at, side) in Side::ALL.into_iter().enumerate() {
        let cpu = median(rounds.iter().map(|round| round[at].micros).collect());
        let wake_ups = median(rounds.iter().map(|round| round[at].wake_ups).collect());
        let ratio =
            median(rounds.iter().map(|round| round[at].micros / round[0].micros.min(round[1].micros)).collect());
        println!("{:<20}{:>18}{ratio:>8.2}{wake_ups:>23.3}", format!("{side:?}"), number(cpu));
        is_met &= side != Side::RelayTcp || ratio <= 0.5;
    }
    Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
