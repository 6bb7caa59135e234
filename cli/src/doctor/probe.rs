//! The child process that loads UCX. It connects to itself and to the peer, and prints the results as JSON.

use std::{collections::BTreeMap, io::Write, time::Duration};

use serde::{Deserialize, Serialize};
use ucrpc::transport::{
    __private::{PortStatus, mlx5_obstacle, queue_pair_limit, rdma_ports, verbs_obstacle},
    Address, Connection, ConnectionConfig, Dispatcher, DispatcherConfig, Error, ErrorKind, FallbackReason, Lanes,
    ListenConfig, LocalDispatcher, Transport, UcxLibrary, ucx_report,
};

use super::{tls::TlsFacts, traffic::Traffic};
use crate::{
    Done,
    exit::{Exit, Failure},
    peer,
    tls::TlsArgs,
};

/// What the child found out.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Facts {
    /// The library, if it could be loaded.
    pub(crate) library: Option<Library>,
    /// Why UCX does not work.
    pub(crate) unusable: Option<Reason>,
    /// Everything that UCX can use, as `transport/device`.
    pub(crate) resources: Vec<String>,
    /// How many queue pairs each of those RDMA devices has.
    #[serde(default)]
    pub(crate) queue_pairs: BTreeMap<String, u32>,
    /// What libibverbs lacks for each usable device that UCX has not found.
    #[serde(default)]
    pub(crate) verbs_obstacles: BTreeMap<String, String>,
    /// Whether `rc_mlx5` is usable on this host's NVIDIA cards, or `None` if UCX has no RC transport for any of them.
    #[serde(default)]
    pub(crate) rc_mlx5: Option<RcMlx5>,
    /// Starting UCX has loaded the CUDA driver.
    #[serde(default)]
    pub(crate) loads_cuda: bool,
    /// The settings that must be the same on both sides.
    pub(crate) must_agree: String,
    /// A connection between two workers of this process.
    pub(crate) loopback: Link,
    /// The same over `auto://`.
    #[serde(default)]
    pub(crate) auto: Link,
    /// The connection to `--peer`.
    pub(crate) peer: Option<Link>,
}

/// What keeps each kind of address from `rc_mlx5`, if anything does.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RcMlx5 {
    pub(crate) auto: Option<Obstacle>,
    pub(crate) ucx: Option<Obstacle>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Obstacle {
    pub(crate) why: String,
    pub(crate) fix: String,
}

impl RcMlx5 {
    fn find() -> Option<Self> {
        let on = |lanes| Some(mlx5_obstacle(lanes)?.map(|it| Obstacle { why: it.why().into(), fix: it.fix().into() }));
        Some(Self { ucx: on(Lanes::All)?, auto: on(Lanes::Rdma)? })
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Library {
    pub(crate) version: (u32, u32, u32),
    pub(crate) path: String,
    pub(crate) assertions: Option<bool>,
    pub(crate) multi_threaded: Option<bool>,
    pub(crate) plugins: Vec<String>,
    pub(crate) missing_symbols: Vec<String>,
    pub(crate) was_in_process: bool,
    pub(crate) settings: Vec<Setting>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Setting {
    pub(crate) name: String,
    pub(crate) value: String,
    /// Whether ucrpc set it because the user had not.
    pub(crate) is_default: bool,
    pub(crate) acts: bool,
    pub(crate) why: String,
}

/// Why a connection does not run over UCX.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reason {
    pub(crate) kind: ReasonKind,
    pub(crate) text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReasonKind {
    NoSharedMemory,
    Disabled,
    NoLibrary,
    NoDevice,
    Untrusted,
    PeerHasNone,
    VersionMismatch,
    SettingsMismatch,
    Unreachable,
    ProofTimedOut,
    Failed,
}

impl From<&FallbackReason> for Reason {
    fn from(reason: &FallbackReason) -> Self {
        use FallbackReason as R;
        let kind = match reason {
            R::NoSharedMemory(_) => ReasonKind::NoSharedMemory,
            R::Disabled(_) => ReasonKind::Disabled,
            R::NoLibrary(_) => ReasonKind::NoLibrary,
            R::NoDevice(_) => ReasonKind::NoDevice,
            R::Untrusted(_) => ReasonKind::Untrusted,
            R::PeerHasNone(_) => ReasonKind::PeerHasNone,
            R::VersionMismatch { .. } => ReasonKind::VersionMismatch,
            R::SettingsMismatch { .. } => ReasonKind::SettingsMismatch,
            R::Unreachable(_) => ReasonKind::Unreachable,
            R::ProofTimedOut(_) => ReasonKind::ProofTimedOut,
            _ => ReasonKind::Failed,
        };
        Self { kind, text: reason.to_string() }
    }
}

/// The transport of [`Link`] that needs no UCX.
pub(crate) const SHARED_MEMORY: &str = "shared memory";

/// A connection, or why it failed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Link {
    /// `ucx`, `shared memory`, `tcp` or `unix`. `None` if the connection failed.
    pub(crate) transport: Option<String>,
    /// UCX's lanes: `posix`, `tcp/lo`.
    pub(crate) lanes: Vec<String>,
    /// Why it runs over TCP.
    pub(crate) fallback: Option<Reason>,
    /// Why the connection failed.
    pub(crate) error: Option<String>,
    /// Whether the peer is a brpc server. It was asked with a call then, because it does not know ucrpc's handshake.
    #[serde(default)]
    pub(crate) is_brpc: bool,
    /// What TLS handshakes with the peer have shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tls: Option<TlsFacts>,
    /// What calls to the peer have shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) traffic: Option<Traffic>,
}

impl Link {
    fn of(connection: Result<&Connection, &Error>) -> Self {
        let connection = match connection {
            Ok(connection) => connection,
            Err(error) => return Self { error: Some(error.to_string()), ..Self::default() },
        };
        let (transport, lanes) = match connection.transport() {
            Some(Transport::Ucx(lanes)) => ("ucx", lanes.split('+').map(str::to_owned).collect()),
            Some(Transport::Tcp) => ("tcp", Vec::new()),
            Some(Transport::Unix) => ("unix", Vec::new()),
            Some(Transport::SharedMemory) => (SHARED_MEMORY, Vec::new()),
            _ => ("mem", Vec::new()),
        };
        let fallback = connection.fallback_reason().map(Reason::from);
        Self { transport: Some(transport.to_owned()), lanes, fallback, ..Self::default() }
    }

    pub(crate) fn is_ucx(&self) -> bool {
        self.transport.as_deref() == Some("ucx")
    }
}

/// Prints the answer to the doctor.
pub(crate) fn answer(peer: Option<&str>, tls: &TlsArgs) -> Done {
    // A crash becomes a finding. It needs no core file.
    let limit = rustix::process::Rlimit { current: Some(0), maximum: Some(0) };
    let _ = rustix::process::setrlimit(rustix::process::Resource::Core, limit);
    let report = ucx_report();
    let unusable = report.resources.as_ref().err().map(Reason::from);
    let resources = report.resources.unwrap_or_default();
    let mut devices: Vec<_> = resources.iter().filter_map(|it| Some(it.device.split_once(':')?.0)).collect();
    devices.sort_unstable();
    devices.dedup();
    let verbs_obstacles = verbs_obstacles(&devices);
    let facts = Facts {
        verbs_obstacles,
        library: report.library.ok().map(library),
        unusable,
        resources: resources.iter().map(ToString::to_string).collect(),
        queue_pairs: devices.into_iter().filter_map(|name| Some((name.to_owned(), queue_pair_limit(name)?))).collect(),
        rc_mlx5: RcMlx5::find(),
        loads_cuda: has_cuda_module(),
        must_agree: report.must_agree,
        loopback: loopback("ucx://127.0.0.1:0").unwrap_or_else(|error| Link::of(Err(&error))),
        auto: loopback("auto://127.0.0.1:0").unwrap_or_else(|error| Link::of(Err(&error))),
        peer: peer.map(|peer| to_peer(peer, tls).unwrap_or_else(|error| Link::of(Err(&error)))),
    };
    let json = serde_json::to_string(&facts).map_err(|e| Failure::new(Exit::Failed, e.to_string()))?;
    let mut out = std::io::stdout();
    writeln!(out, "{json}")?;
    out.flush()?;
    Ok(())
}

/// Asks libibverbs about the usable devices that UCX has not `found`.
fn verbs_obstacles(found: &[&str]) -> BTreeMap<String, String> {
    let usable = rdma_ports("/".as_ref(), "").into_iter().filter(|(_, status)| *status == PortStatus::Usable);
    let missing = |(port, _): (String, _)| {
        let device = port.split(':').next().filter(|device| !found.contains(device))?;
        Some((device.to_owned(), verbs_obstacle(device)?))
    };
    usable.filter_map(missing).collect()
}

/// UCX's module links the driver, so it loads only on a host that has one. It then calls `cuInit`.
fn has_cuda_module() -> bool {
    std::fs::read_to_string("/proc/self/maps").is_ok_and(|maps| maps.contains("/libuct_cuda.so"))
}

fn library(library: UcxLibrary) -> Library {
    let setting = |s: ucrpc::transport::UcxSetting| Setting {
        name: s.name,
        value: s.value,
        is_default: s.is_default,
        acts: s.acts,
        why: s.why.to_owned(),
    };
    Library {
        version: library.version,
        path: library.path.display().to_string(),
        assertions: library.assertions,
        multi_threaded: library.multi_threaded,
        plugins: library.plugins,
        missing_symbols: library.missing_symbols.iter().map(|s| (*s).to_owned()).collect(),
        was_in_process: library.was_in_process,
        settings: library.settings.into_iter().map(setting).collect(),
    }
}

/// Connects two dispatchers of this process.
fn loopback(address: &str) -> Result<Link, Error> {
    let spawn = |name: &str| Dispatcher::spawn(DispatcherConfig::default().name(name.to_owned()));
    let (here, there) = (spawn("here")?, spawn("there")?);
    let mut listener = there.listen(address, ListenConfig::default())?;
    let connected = here.connect(listener.local_address(), config()).blocking();
    let accepted = connected.is_ok().then(|| listener.blocking_accept());
    let link = Link::of(connected.as_ref());
    drop((connected, accepted));
    here.shutdown();
    there.shutdown();
    Ok(link)
}

fn to_peer(peer: &str, tls: &TlsArgs) -> Result<Link, Error> {
    let address: Address = peer.parse()?;
    let config = config().tls(tls.client()?);
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default())?;
    let connected = dispatcher.connect(&address, config.clone()).blocking();
    let mut link = Link::of(connected.as_ref());
    if matches!(&connected, Err(error) if matches!(error.kind(), ErrorKind::Reset | ErrorKind::Protocol)) {
        let asking = LocalDispatcher::new(DispatcherConfig::default())?;
        if asking.block_on(peer::brpc_at(&address, config.tls.clone())).is_some() {
            link = Link { transport: Some("tcp".to_owned()), is_brpc: true, ..Link::default() };
        }
    }
    if link.error.is_none() {
        link.tls = TlsFacts::of(&dispatcher, &address, &config);
    }
    if connected.is_ok() {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        link.traffic =
            runtime.ok().map(|runtime| runtime.block_on(Traffic::check(&dispatcher, &address, config.tls.clone())));
    }
    drop(connected);
    dispatcher.shutdown();
    Ok(link)
}

fn config() -> ConnectionConfig {
    ConnectionConfig::default().connect_timeout(Duration::from_secs(5))
}
