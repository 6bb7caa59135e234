//! What each side states about itself in the negotiation.

use std::{net::IpAddr, time::Duration};

use crate::{
    FallbackReason,
    config::{ConnectionConfig, DispatcherConfig, Lanes},
    event::poller::Key,
    link::{core::ConnCore, io::Io},
    memory::per_process::PerProcess,
    open::trust::{self, Trusted},
    proto::{
        header::Credit,
        hello::{Accept, ClientHello, LaneSets, MAX_TEXT, UcxInfo, rails::with_process},
        negotiate::{Ability, Local, Policy},
    },
    retry::ProcessId,
    shared::{connection::MAX_DELIVERED, without_ucx},
    ucx,
};

/// What the peer stated about itself.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Terms {
    pub(crate) key: Key,
    pub(crate) credit: Credit,
    pub(crate) max_message: u64,
    pub(crate) max_head: u32,
    pub(crate) keepalive_ms: u32,
    pub(crate) supported_features: u64,
}

impl Terms {
    pub(crate) fn interval(self) -> Option<Duration> {
        (self.keepalive_ms > 0).then(|| Duration::from_millis(u64::from(self.keepalive_ms)))
    }
}

/// Names this process in an encoded answer to a hello.
pub(super) fn introduce(answer: Vec<u8>) -> Vec<u8> {
    static ID: PerProcess<ProcessId> = PerProcess::new(|| ProcessId(getrandom::u64().unwrap_or_default()));
    with_process(answer, *ID.get())
}

impl From<&ClientHello> for Terms {
    fn from(hello: &ClientHello) -> Self {
        let key = Key { index: hello.conn, generation: hello.generation };
        let ClientHello { credit, max_message, max_head, keepalive_ms, supported_features, .. } = *hello;
        Self { key, credit, max_message, max_head, keepalive_ms, supported_features }
    }
}

impl From<&Accept> for Terms {
    fn from(accept: &Accept) -> Self {
        let key = Key { index: accept.conn, generation: accept.generation };
        let Accept { credit, max_message, max_head, keepalive_ms, supported_features, .. } = *accept;
        Self { key, credit, max_message, max_head, keepalive_ms, supported_features }
    }
}

/// The credit that this configuration grants a peer.
pub(crate) fn granted(config: &ConnectionConfig) -> Credit {
    Credit { messages: config.recv_window_frames.clamp(1, MAX_DELIVERED), bytes: config.recv_window_bytes.max(1) }
}

/// What this side states to `peer`.
pub(crate) fn local(core: &ConnCore, io: &Io, policy: Policy, peer: Option<IpAddr>) -> Local {
    let keepalive = core.config.keepalive.map_or(0, |k| k.interval.as_millis());
    Local {
        policy,
        required_features: 0,
        supported_features: 0,
        ucx: ability(&io.shared.config, policy, peer),
        max_message: core.config.max_message,
        max_head: core.config.max_head,
        credit: granted(&core.config),
        keepalive_ms: u32::try_from(keepalive).unwrap_or(u32::MAX),
    }
}

/// Whether this side can use UCX, and with which peers. For `auto://` addresses, finding out neither loads nor starts
/// UCX, since a stranger may be asking.
fn ability(config: &DispatcherConfig, policy: Policy, peer: Option<IpAddr>) -> Result<Ability, FallbackReason> {
    if !config.ucx {
        return Err(why_switched_off(policy));
    }
    let lanes = match policy {
        Policy::TcpOnly => return Err(FallbackReason::Disabled("this address is tcp only".into())),
        Policy::Auto => {
            ucx::possible(config.lanes)?;
            LaneSets { rdma: config.lanes == Lanes::Rdma, all: config.lanes == Lanes::All }
        }
        // An `auto://` peer accepts RDMA only.
        Policy::UcxRequired => {
            ucx::possible(Lanes::All)?;
            LaneSets { rdma: ucx::possible(Lanes::Rdma).is_ok(), all: true }
        }
    };
    let Trusted { key, named, network } = trust::trusted(config, peer)?;
    // `ucx://` is meant for networks that are trusted as a whole, unless the user has set a key.
    let open = network || policy == Policy::UcxRequired && !named;
    Ok(Ability { lanes, key, open })
}

/// The reason of a dispatcher without UCX. It blames a fork only if the connection could otherwise have used UCX.
fn why_switched_off(policy: Policy) -> FallbackReason {
    match (without_ucx::reason(), policy) {
        (_, Policy::TcpOnly) => without_ucx::CONFIGURED,
        (reason, Policy::Auto) if reason == without_ucx::FORKED => ucx::possible(Lanes::Rdma).err().unwrap_or(reason),
        (reason, _) => reason,
    }
}

/// The description of this side's UCX worker, for the peer.
pub(crate) fn ucx_info(worker: &ucx::Worker) -> Result<UcxInfo, FallbackReason> {
    let (worker_address, context) = (worker.address().to_vec(), worker.context());
    let (major, minor, patch) = context.version();
    let part = |n: u32| u16::try_from(n).unwrap_or(u16::MAX);
    let info = UcxInfo {
        version: (part(major), part(minor), part(patch)),
        fingerprint: context.fingerprint(),
        settings: if context.has_memory() {
            ucx::with_namespaces(context.settings(), MAX_TEXT)
        } else {
            context.settings().to_owned()
        },
        worker_address,
    };
    if !info.fits() {
        return Err(FallbackReason::Failed(
            format!("the worker address has {} bytes", info.worker_address.len()).into(),
        ));
    }
    Ok(info)
}
