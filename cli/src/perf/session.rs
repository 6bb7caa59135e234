//! The client's side: channels to a server, and the measurements made on them.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    mem::take,
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use measure::{Tally, Usage};
use ucrpc::{
    Address, Channel, Code, Dispatcher, LocalDispatcher, MemoryRegion, Status,
    transport::Tls,
    transport::{ConnectionConfig, ConnectionInfo, HostPort},
};

use super::{
    OpenLoop, Schedule,
    closed::Caller,
    run::Run,
    service::{Host, Nothing, PerfClient, StatsReply, StatsRequest},
    streams::Echoes,
    tasks::all,
    wire::{FILL, Wire},
};
use crate::{
    exit::{Exit, Failure},
    measurement::{Load, Mode, Point, Protocol, Wait, dispatcher},
    out::{self, Progress},
    peer,
    process::Interrupt,
    tls::TlsArgs,
    units,
};

/// Options of `perf client` and `press` about the connections and this process.
#[derive(Debug, clap::Args)]
pub(crate) struct Side {
    /// Number of connections
    #[arg(long, value_name = "C", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=60_000))]
    pub(crate) conns: u32,
    /// Seconds that connecting, or a call, may take
    #[arg(long, value_name = "S", default_value = "5", value_parser = units::seconds)]
    pub(crate) timeout: Duration,
    /// What this process does when it has no work
    #[arg(long, value_enum, default_value_t)]
    wait: Wait,
    /// The CPU that this process runs on
    #[arg(long, value_name = "CPU")]
    pin: Option<usize>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

impl Side {
    pub(crate) fn dispatcher(&self) -> Result<LocalDispatcher, Failure> {
        dispatcher(self.wait, self.pin)
    }

    /// Opens all connections and says on stderr what they run over.
    pub(crate) async fn connect(
        &self,
        dispatcher: &Dispatcher,
        address: &Address,
        credentials: Option<Bytes>,
        tls: &Option<Tls>,
    ) -> Result<Vec<Channel>, Failure> {
        let mut channels = Vec::with_capacity(self.conns as usize);
        for _ in 0..self.conns {
            channels.push(connect(dispatcher, address, self.timeout, credentials.clone(), tls.clone()).await?);
        }
        let (transport, reason) = describe(&channels);
        eprintln!("{address} over {transport}{}", if tls.is_some() { ", opened with TLS" } else { "" });
        if let Some(reason) = &reason {
            eprintln!("note: tcp is used: {}", out::visible(&reason.to_string()));
        }
        Ok(channels)
    }
}

/// What sets connections below RPC apart: frames go one way only, and their protocol.
type WireKind = (bool, Option<Protocol>);

impl Load {
    fn wire_kind(&self) -> Option<WireKind> {
        matches!(self.mode, Mode::Pingpong | Mode::Send).then_some((self.mode == Mode::Send, self.protocol))
    }
}

/// Open channels to a `perf server`.
pub(crate) struct Session {
    pub(super) dispatcher: Dispatcher,
    pub(super) address: Address,
    pub(super) timeout: Duration,
    interrupt: Interrupt,
    channels: Vec<Channel>,
    pub(super) tls: Option<Tls>,
    /// How long connections below RPC wait for a paused server. They have no other timeout.
    pub(super) pause_timeout: Option<Duration>,
    raw_port: u16,
    echoes: Vec<Echoes>,
    largest_payload: Bytes,
    wires: BTreeMap<WireKind, Vec<Wire>>,
}

impl Session {
    /// Connects, and checks that the server is a `perf server`.
    pub(crate) async fn open(
        dispatcher: &Dispatcher,
        address: &Address,
        side: &Side,
        interrupt: Interrupt,
    ) -> Result<Self, Failure> {
        let tls = side.tls.client()?;
        let mut session = Self {
            dispatcher: dispatcher.clone(),
            address: address.clone(),
            timeout: side.timeout,
            interrupt,
            channels: side.connect(dispatcher, address, None, &tls).await?,
            tls,
            pause_timeout: None,
            raw_port: 0,
            echoes: Vec::new(),
            largest_payload: Bytes::new(),
            wires: BTreeMap::new(),
        };
        session.raw_port = session.stats(None).await?.raw_port as u16;
        Ok(session)
    }

    /// See [`describe`].
    pub(crate) fn transport(&self) -> (String, Option<String>) {
        describe(&self.channels)
    }

    /// Asks the server for its CPU time and memory. A server that `perf compare` started also changes how it waits.
    pub(crate) async fn stats(&self, wait: Option<Wait>) -> Result<StatsReply, Failure> {
        let request = StatsRequest { wait: wait.map(Wait::name).unwrap_or_default().to_owned() };
        let reply = PerfClient::new(self.channels[0].clone()).stats(request).timeout(self.timeout).await;
        let reply = reply.map_err(|status| match status.code() {
            Code::ENOSERVICE | Code::ENOMETHOD => {
                let text = format!("{} is not a `ucrpc perf server`: {status}", self.address);
                Failure::new(Exit::Unreachable, text).hint("ucrpc press measures any service")
            }
            _ => Failure::from(status).while_doing("asking the server for its CPU time"),
        });
        Ok(reply?.into_message())
    }

    /// Asks the server about its host.
    pub(super) async fn host(&self) -> Result<Host, Status> {
        Ok(PerfClient::new(self.channels[0].clone()).describe(Nothing {}).timeout(self.timeout).await?.into_message())
    }

    /// Lets the server start `ucx_perftest`, and returns where that listens.
    pub(super) async fn start_perftest(&self) -> Result<SocketAddr, String> {
        let reply = PerfClient::new(self.channels[0].clone()).start_perftest(Nothing {}).timeout(self.timeout).await;
        let port = reply.map_err(|status| format!("the server did not start ucx_perftest: {status}"))?.port;
        let server = self.channels[0].connection_infos().into_iter().find_map(|info| info.peer);
        Ok(SocketAddr::new(server.ok_or("the connection was lost")?.ip().to_canonical(), port as u16))
    }

    /// Measures, after a warm-up that is not counted.
    pub(crate) async fn measure(&mut self, load: &Load) -> Result<Point, Failure> {
        let what = format!("{} {}", load.mode.name(), units::size_name(load.size));
        if !load.warmup.is_zero() {
            let progress = Progress::over(load.warmup, &format!("{what}, warm-up"));
            self.run(load, load.warmup, progress).await?;
        }
        let before = (Usage::own(), self.server_usage().await?, self.rendezvous_count(load));
        let tally = self.run(load, load.time, Progress::over(load.time, &what)).await?;
        let (own, server) = (Usage::own().since(before.0), self.server_usage().await?.since(before.1));
        let (transport, fallback_reason) = self.used_by(load);
        if let Some(protocol) = load.protocol.filter(|_| transport.starts_with("ucx")) {
            let frames = tally.count * if load.mode == Mode::Send { 1 } else { 2 };
            let counted = self.rendezvous_count(load) - before.2;
            if counted != if protocol == Protocol::Eager { 0 } else { frames } {
                let text =
                    format!("{counted} of {frames} frames went by rendezvous while {} was measured", protocol.name());
                return Err(Failure::new(Exit::Bad, text));
            }
        }
        let Load { mode, size, depth, rate, .. } = *load;
        let point = Point::new(size, tally, own, Some(server));
        Ok(Point { mode: Some(mode), depth, conns: self.channels.len(), rate, transport, fallback_reason, ..point })
    }

    async fn server_usage(&self) -> Result<Usage, Failure> {
        let stats = self.stats(None).await?;
        Ok(Usage { cpu: Duration::from_nanos(stats.cpu_ns), switches: stats.context_switches })
    }

    fn wires_of(&self, load: &Load) -> &[Wire] {
        load.wire_kind().and_then(|kind| self.wires.get(&kind)).map_or(&[], Vec::as_slice)
    }

    /// How many frames have gone by rendezvous on the connections of this load, in both directions.
    fn rendezvous_count(&self, load: &Load) -> u64 {
        let stats = self.wires_of(load).iter().map(|wire| wire.connection().stats());
        stats.map(|stats| stats.rendezvous_sent + stats.rendezvous_received).sum()
    }

    /// As [`Self::transport`], for the connections that this load uses.
    fn used_by(&self, load: &Load) -> (String, Option<String>) {
        let Some(connection) = self.wires_of(load).first().map(Wire::connection) else { return self.transport() };
        let transport = connection.transport().map(ToString::to_string).unwrap_or_default();
        (transport, connection.fallback_reason().map(ToString::to_string))
    }

    /// It lies in a region that outlasts the warm-up, because RDMA would copy heap memory for each transfer.
    fn payload(&mut self, size: usize) -> Result<Bytes, Failure> {
        if self.largest_payload.len() < size {
            let region = MemoryRegion::from_owner(vec![FILL; size]);
            self.largest_payload = region.try_take(0..size)?.freeze();
        }
        Ok(self.largest_payload.slice(..size))
    }

    async fn run(&mut self, load: &Load, time: Duration, progress: Progress) -> Result<Tally, Failure> {
        let payload = self.payload(load.size)?;
        let depth = load.depth;
        match load.mode {
            Mode::Send => {
                let wires = self.take_wires((true, load.protocol)).await?.into_iter();
                let (start, mut tally) = (Instant::now(), Tally::default());
                let sent = all(wires.map(|wire| wire.send(payload.clone(), time))).await?;
                (tally.count, tally.elapsed) = (sent.iter().map(|(_, count)| count).sum(), start.elapsed());
                self.wires.insert((true, load.protocol), sent.into_iter().map(|(wire, _)| wire).collect());
                Ok(tally)
            }
            Mode::Pingpong => {
                let wires = self.take_wires((false, load.protocol)).await?.into_iter();
                let run = Run::begin(time, progress);
                let wires = all(wires.map(|wire| wire.pingpong(run.clone(), payload.clone(), depth))).await?;
                self.wires.insert((false, load.protocol), wires);
                run.finish()
            }
            Mode::Stream => {
                for channel in &self.channels[self.echoes.len()..] {
                    self.echoes.push(Echoes::open(&PerfClient::new(channel.clone())).await?);
                }
                let (run, streams) = (Run::begin(time, progress), take(&mut self.echoes).into_iter());
                self.echoes = all(streams.map(|stream| stream.drive(run.clone(), payload.clone(), depth))).await?;
                run.finish()
            }
            Mode::Echo | Mode::Attachment | Mode::Oneway => self.call(load, &payload, time, progress).await,
        }
    }

    async fn call(&self, load: &Load, payload: &Bytes, time: Duration, progress: Progress) -> Result<Tally, Failure> {
        let (mode, timeout) = (load.mode, self.timeout);
        let clients = self.channels.iter().cloned().map(PerfClient::new);
        let callers: Vec<_> =
            clients.map(|client| Caller { client, mode, payload: payload.clone(), timeout }).collect();
        let Some(rate) = load.rate else {
            return Caller::drive_all(callers, load.depth, time, progress).await;
        };
        let open = OpenLoop {
            dispatcher: self.dispatcher.clone(),
            limit: load.depth * callers.len(),
            grace: self.timeout,
            interrupt: self.interrupt.clone(),
        };
        let call = move |index: u64| {
            let caller = callers[index as usize % callers.len()].clone();
            async move { caller.call().await }
        };
        open.run(Schedule::fixed(rate, time), progress, call).await
    }

    /// Takes the connections of this kind out of the session, or opens them.
    async fn take_wires(&mut self, (one_way, protocol): WireKind) -> Result<Vec<Wire>, Failure> {
        if let Some(wires) = self.wires.remove(&(one_way, protocol)) {
            return Ok(wires);
        }
        let port = match protocol {
            None => self.raw_port,
            Some(Protocol::Eager) => self.host().await?.eager_port as u16,
            Some(Protocol::Rendezvous) => self.host().await?.rendezvous_port as u16,
        };
        let address = raw_address(&self.address, port)?.with_override()?;
        let mut config = connection_config(self.timeout, self.tls.clone());
        config.pause_timeout = self.pause_timeout;
        config.rendezvous_from = protocol.map(Protocol::threshold);
        let mut wires = Vec::new();
        for _ in 0..self.channels.len() {
            let wire = Wire::open(&self.dispatcher, &address, config.clone(), one_way).await;
            wires.push(wire.map_err(|e| Failure::from(e).while_doing(format!("connecting to {address}")))?);
        }
        Ok(wires)
    }

    /// Closes the connections below RPC. Channels close when they are dropped.
    pub(crate) async fn close(self) -> Result<(), Failure> {
        for wire in self.wires.into_values().flatten() {
            wire.close().await?;
        }
        Ok(())
    }
}

/// The default settings, except that a longer `timeout` stretches the steps of the handshake too.
pub(crate) fn connection_config(timeout: Duration, tls: Option<Tls>) -> ConnectionConfig {
    let config = ConnectionConfig::default().tls(tls);
    let factor = timeout.div_duration_f64(config.connect_timeout);
    let prove_timeout = config.prove_timeout.mul_f64(factor);
    if factor > 1.0 { config.connect_timeout(timeout).prove_timeout(prove_timeout) } else { config }
}

/// Opens a channel.
pub(super) async fn connect(
    dispatcher: &Dispatcher,
    address: &Address,
    timeout: Duration,
    credentials: Option<Bytes>,
    tls: Option<Tls>,
) -> Result<Channel, Failure> {
    let channel = peer::channel(address, credentials, None).transport(connection_config(timeout, tls.clone()));
    let channel = channel.on(dispatcher).timeout(timeout).connect_lazy()?;
    let explain = |status| {
        let failure = Failure::from(status).while_doing(format!("cannot connect to {address}"));
        // A server that refuses RDMA does run.
        if failure.exit == Exit::NoUcx {
            return failure.hint(format!("ucrpc doctor --peer {address} says what to change on either side"));
        }
        failure
            .hint("check that the server runs there, for example ucrpc perf server; ucrpc doctor --peer ADDR says more")
    };
    peer::connected(&channel, address, tls, explain).await?;
    Ok(channel)
}

/// What channels run over, and why not over UCX.
pub(crate) fn describe(channels: &[Channel]) -> (String, Option<String>) {
    let infos: Vec<ConnectionInfo> = channels.iter().flat_map(Channel::connection_infos).collect();
    let mut names: Vec<String> = infos.iter().map(|info| info.transport.to_string()).collect();
    names.sort();
    names.dedup();
    let reason = infos.iter().find_map(|info| info.fallback_reason.as_ref());
    (names.join(", "), reason.map(ToString::to_string))
}

/// Where the same server accepts connections below RPC.
pub(crate) fn raw_address(address: &Address, port: u16) -> Result<Address, Failure> {
    let at = |host_port: &HostPort| HostPort { host: host_port.host.clone(), port };
    let beside = |path: &Path| [path.as_os_str(), ".raw".as_ref()].into_iter().collect::<OsString>().into();
    match address {
        Address::Auto(host_port) => Ok(Address::Auto(at(host_port))),
        Address::Ucx(host_port) => Ok(Address::Ucx(at(host_port))),
        Address::Tcp(host_port) => Ok(Address::Tcp(at(host_port))),
        Address::UcxCm(host_port) => Ok(Address::UcxCm(at(host_port))),
        Address::Unix(path) => Ok(Address::Unix(beside(path))),
        Address::Shm(path) => Ok(Address::Shm(beside(path))),
        _ => Err(Failure::usage(format!("{address} cannot reach another process"))
            .hint("use tcp://, ucx://, auto://, unix:// or shm://")),
    }
}
