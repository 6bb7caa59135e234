//! The probe: an agent's child process that makes and serves the traffic of one port.
//!
//! It is a process because UCX takes its port from the environment, and may abort on a broken path. It reads lines of JSON, answers
//! each with a line, and ends with its standard input.

use std::{
    io::BufRead,
    net::SocketAddr,
    sync::mpsc,
    time::{Duration, Instant},
};

use futures_util::future::try_join_all;
use measure::Tally;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use ucrpc::{
    Address, Channel, ConnectionInfo, Dispatcher, DispatcherConfig, Dispatchers, MemoryRegion, Server, Status,
    Transport,
    transport::{__private::was_too_busy, ClusterKey, FallbackReason, ListenConfig, Placement, ucx_report},
};

use super::{
    finding::Cause,
    protocol::{Access, Purpose, Settings, Setup, Task, Ucx, random},
    trial::{Fault, Figures},
};
use crate::{
    exit::{Done, Exit, Failure},
    measurement::{self, Mode},
    out::{self, Progress},
    peer,
    perf::{self, Caller, PerfClient, PerfServer, Service, verify},
};

const SMALL_SIZE: usize = 64;
/// Small calls in flight on each thread while their rate is measured.
const SMALL_DEPTH: usize = 32;
/// Large transfers in flight on each thread.
const LARGE_DEPTH: usize = 4;
/// The clients of an incast do not start at the same moment, so they run this many times as long.
const INCAST_STRETCH: u32 = 5;
/// The pause between two attempts to connect while UCX starts.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn run() -> Done {
    let lines = read_lines();
    let setup: Setup = parse(&lines.recv().unwrap_or_default())?;
    let settings = setup.settings;
    let ucx = setup.describes_ucx.then(load_ucx).transpose()?;

    // Probes that share a host must still use the port.
    let config =
        DispatcherConfig::default().key(setup.key.parse::<ClusterKey>()?).shared_memory(false).ucx(setup.uses_rdma);
    let dispatchers = Dispatchers::spawn(settings.threads.unwrap_or(1), &config, Placement::RoundRobin)?;
    let (_server, access) = serve(&setup, &dispatchers)?;
    out::line(&measurement::json(&(access, ucx))?)?;

    let region = MemoryRegion::from_owner(vec![0x5a; settings.size]);
    let payload = region.try_take(0..settings.size)?.freeze();
    let client = Client { settings, uses_rdma: setup.uses_rdma, dispatchers, payload };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let mut checked = None;

    for line in lines {
        let answer = match parse(&line)? {
            Task::Check { server, token, purpose } => {
                let result = runtime.block_on(client.limit(client.check(server, token, purpose)));
                measurement::json(&result.map(|channels| checked = Some((channels, purpose))))
            }
            Task::Measure => {
                let (channels, purpose) =
                    checked.take().ok_or_else(|| Failure::usage("there is no connection to measure"))?;
                measurement::json(&runtime.block_on(client.limit(client.measure(&channels, purpose))))
            }
        };
        out::line(&answer?)?;
    }
    Ok(())
}

/// Ends the process with its standard input, even during a measurement.
fn read_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        let _ = std::io::stdin().lock().lines().map_while(Result::ok).try_for_each(|line| sender.send(line));
        std::process::exit(0);
    });
    lines
}

fn parse<T: DeserializeOwned>(line: &str) -> Result<T, Failure> {
    serde_json::from_str(line).map_err(|error| Failure::usage(error.to_string()))
}

fn load_ucx() -> Result<Ucx, Failure> {
    let report = ucx_report();
    let library = report.library.map_err(|reason| Failure::new(Exit::NoUcx, reason.to_string()))?;
    Ok(Ucx { version: measurement::host::version(&library), settings: report.must_agree })
}

/// Starts the service of `perf server`, for clients to which the agent has given the token.
fn serve(setup: &Setup, dispatchers: &Dispatchers) -> Result<(Server, Access), Failure> {
    let token = random();
    let authenticate = move |credentials: &[u8]| match credentials.try_into().map(u64::from_le_bytes) {
        Ok(given) if given == token => Ok(()),
        _ => Err(Status::unauthenticated("this port is only for agents of ucrpc fabric")),
    };

    let service = Service { dispatchers: Vec::new(), raw_port: 0, obeys: false, remote: None };
    let server = Server::builder()
        .transport(ListenConfig::default().connection(perf::connection_config(setup.settings.timeout, None)))
        .authenticate(authenticate)
        .service(PerfServer::new(service))
        .on(dispatchers.clone())
        .listen(Address::Auto(SocketAddr::new(setup.listen, 0).into()))
        .start()
        .map_err(|error| Failure::new(Exit::Unreachable, error.to_string()))?;

    let port = server.address().host_port().map_or(0, |at| at.port);
    Ok((server, Access { port, token }))
}

struct Client {
    settings: Settings,
    uses_rdma: bool,
    dispatchers: Dispatchers,
    /// Timed calls send registered memory, so that they measure the fabric and not a copy.
    payload: bytes::Bytes,
}

impl Client {
    async fn limit<T>(&self, task: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
        let limit = self.settings.task_limit();
        let result = tokio::time::timeout(limit, task).await;
        result.map_err(|_| Fault::new(Cause::CallsFail, format!("the calls did not end within {limit:?}")))?
    }

    /// Opens a channel for each thread, and checks payloads on the first.
    async fn check(&self, server: SocketAddr, token: u64, purpose: Purpose) -> Result<Vec<Channel>, Fault> {
        let address = match purpose {
            _ if !self.uses_rdma => Address::Tcp(server.into()),
            // Its handshake has only short messages.
            Purpose::Explain => Address::Ucx(server.into()),
            Purpose::Pair | Purpose::Incast => Address::Auto(server.into()),
        };
        let threads = if purpose == Purpose::Pair { self.dispatchers.all() } else { &self.dispatchers.all()[..1] };
        let channels = try_join_all(threads.iter().map(|thread| self.connect(thread, &address, token))).await?;
        self.expect_rdma(&channels)?;

        if purpose != Purpose::Incast {
            verify::check(&channels[0], self.settings.size).await?;
        }
        Ok(channels)
    }

    /// A busy host starts UCX slowly, which says nothing about its port. So this tries again, for half of the task's time.
    async fn connect(&self, thread: &Dispatcher, address: &Address, token: u64) -> Result<Channel, Fault> {
        let deadline = Instant::now() + self.settings.task_limit() / 2;
        loop {
            let channel = self.connect_once(thread, address, token).await?;
            if !channel.connection_infos().iter().any(|info| was_too_busy(info) || self.is_undecided(info)) {
                return Ok(channel);
            }
            if Instant::now() >= deadline {
                let text = "connections fall back to TCP, because UCX does not start or answer in time (see --timeout)";
                return Err(Fault::new(Cause::Fallback, text.to_owned()));
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Returns true for a first connection over TCP whose successor is still in its handshake.
    fn is_undecided(&self, info: &ConnectionInfo) -> bool {
        self.uses_rdma && info.transport == Transport::Tcp && info.fallback_reason.is_none()
    }

    async fn connect_once(&self, thread: &Dispatcher, address: &Address, token: u64) -> Result<Channel, Fault> {
        let timeout = self.settings.timeout;
        // The token admits only test traffic, and only during this run, so it may travel without TLS.
        let builder = peer::channel(address, Some(token.to_le_bytes().to_vec().into()), None).trust_network(true);
        let config = perf::connection_config(timeout, None).connect_timeout(timeout).require_rdma(false);

        let connected = builder.transport(config).on(thread).timeout(timeout).connect().await;
        let channel =
            connected.map_err(|status| Fault::new(Cause::Unreachable, format!("connections fail: {status}")))?;

        // The first connection is over TCP. If the one that should replace it takes too long, that shows as a fallback.
        let _ = channel.connected().await;
        Ok(channel)
    }

    fn expect_rdma(&self, channels: &[Channel]) -> Result<(), Fault> {
        let is_rdma = |info: &ConnectionInfo| matches!(info.transport, Transport::Ucx(_));
        let mut all = channels.iter().map(Channel::connection_infos);
        let Some(infos) = all.find(|infos| self.uses_rdma && !infos.iter().any(is_rdma)) else { return Ok(()) };

        let reason = infos.into_iter().find_map(|info| info.fallback_reason);
        let cause = match reason {
            None
            | Some(FallbackReason::Unreachable(_) | FallbackReason::ProofTimedOut(_) | FallbackReason::Failed(_)) => {
                Cause::Dead
            }
            Some(_) => Cause::Fallback,
        };
        let reason = reason.map_or("the handshake for RDMA did not finish".to_owned(), |reason| reason.to_string());
        Err(Fault::new(cause, format!("connections fall back to TCP ({reason})")))
    }

    async fn measure(&self, channels: &[Channel], purpose: Purpose) -> Result<Figures, Fault> {
        let Settings { time, size, .. } = self.settings;
        let rate = |tallies: &[Tally]| tallies.iter().map(Tally::rate).sum::<f64>();
        let mut figures = Figures::default();

        let large = if purpose == Purpose::Incast {
            self.drive(channels, size, LARGE_DEPTH, time * INCAST_STRETCH).await?
        } else {
            let single = self.drive(&channels[..1], SMALL_SIZE, 1, time).await?;
            figures.p50_us = single[0].percentile(50.0).unwrap_or_default();
            figures.p99_us = single[0].percentile(99.0).unwrap_or_default();
            figures.calls_s = rate(&self.drive(channels, SMALL_SIZE, SMALL_DEPTH, time).await?);
            self.drive(channels, size, LARGE_DEPTH, time).await?
        };
        figures.gbit_s = rate(&large) * size as f64 * 8e-9;
        figures.bytes = large.iter().map(|tally| tally.count * size as u64).sum();

        self.expect_rdma(channels)?;
        Ok(figures)
    }

    /// Runs a closed loop on the thread of each channel, after a warm-up.
    async fn drive(
        &self,
        channels: &[Channel],
        size: usize,
        depth: usize,
        time: Duration,
    ) -> Result<Vec<Tally>, Fault> {
        self.drive_once(channels, size, depth, time / 4).await?;
        self.drive_once(channels, size, depth, time).await
    }

    async fn drive_once(
        &self,
        channels: &[Channel],
        size: usize,
        depth: usize,
        time: Duration,
    ) -> Result<Vec<Tally>, Fault> {
        let mut results = Vec::new();
        for (channel, thread) in channels.iter().zip(self.dispatchers.all()) {
            let caller = Caller {
                client: PerfClient::new(channel.clone()),
                mode: if size == SMALL_SIZE { Mode::Echo } else { Mode::Attachment },
                payload: self.payload.slice(..size),
                timeout: self.settings.timeout,
            };
            let (sender, result) = oneshot::channel();
            thread.spawn_task(move || async move {
                let _ = sender.send(Caller::drive_all(vec![caller], depth, time, Progress::over(time, "")).await);
            });
            results.push(result);
        }

        let failed =
            |error: &dyn std::fmt::Display| Fault::new(Cause::CallsFail, format!("calls fail under load: {error}"));
        let mut tallies = Vec::new();
        for result in try_join_all(results).await.map_err(|error| failed(&error))? {
            let tally = result.map_err(|failure| failed(&failure))?;
            if let Some(error) = tally.errors.keys().next() {
                return Err(failed(error));
            }
            tallies.push(tally);
        }
        Ok(tallies)
    }
}
