//! What a run reports as wrong, and the advice for each cause.

use serde::{Deserialize, Serialize};

/// The names in JSON do not change between releases. Of the causes of a trial, the more specific ones come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Cause {
    Missing,
    Busy,
    Key,
    NoPort,
    PortDown,
    DeviceFile,
    WrongBytes,
    Mtu,
    Loss,
    Dead,
    Fallback,
    Unreachable,
    CallsFail,
    Slow,
    Untested,
    LinkErrors,
    Differs,
}

impl Cause {
    fn advice(self) -> &'static str {
        match self {
            Self::Missing => "check the host, its agent and the firewall",
            Self::Busy => {
                "list each agent only once, and wait for that run; a killed one ends after six times its --timeout"
            }
            Self::Key => "give all hosts the same ~/.config/ucrpc/key or UCRPC_KEY_FILE",
            Self::NoPort => "run ucrpc doctor there, or accept TCP with --allow-tcp and without UCRPC_REQUIRE",
            Self::PortDown => "check the cable and the switch, or leave the port out with --ports",
            Self::DeviceFile => {
                "give the process access to /dev/infiniband/uverbs*, or leave the port out with --ports"
            }
            Self::WrongBytes => "take it out of service, and check its memory and its card",
            Self::Mtu => "check the MTU of the port and of its switch",
            Self::Loss => "check the cable, the transceivers and the switch's flow control",
            Self::Dead => {
                "check the port's address and routes, and the switch's VLAN and filters, or leave the port out with --ports if it \
                 is not meant for RDMA"
            }
            Self::Fallback | Self::CallsFail => "run ucrpc doctor there",
            Self::Unreachable => "check the routes and the firewall, which must allow all TCP ports between the hosts",
            Self::Slow => "check the link's rate, the PCIe slot and other load",
            Self::Untested => "a test needs two hosts",
            Self::LinkErrors => "check the cable and the transceivers",
            Self::Differs => "configure all hosts alike, unless they are meant to differ",
        }
    }

    /// Returns true if programs still work, but over TCP or another rail.
    pub(super) fn only_prevents_rdma(self) -> bool {
        matches!(self, Self::NoPort | Self::PortDown | Self::DeviceFile | Self::Dead | Self::Fallback)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Severity {
    Error,
    Warning,
}

impl Severity {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
        }
    }
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    pub(super) cause: Cause,
    /// `None` if it concerns all hosts.
    pub(super) host: Option<String>,
    /// That of the host's agent, if it is known.
    pub(super) address: Option<String>,
    /// The other end of a path, if neither end can be blamed.
    pub(super) peer: Option<String>,
    /// The host's port, or the name of the rail.
    pub(super) port: Option<String>,
    pub(super) what: String,
    pub(super) fix: &'static str,
}

impl Finding {
    pub(super) fn error(cause: Cause, what: impl Into<String>) -> Self {
        Self {
            severity: Severity::Error,
            cause,
            host: None,
            address: None,
            peer: None,
            port: None,
            what: what.into(),
            fix: cause.advice(),
        }
    }

    pub(super) fn warning(cause: Cause, what: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, ..Self::error(cause, what) }
    }

    /// Replaces the usual advice for the cause.
    pub(super) fn fix(self, fix: &'static str) -> Self {
        Self { fix, ..self }
    }

    pub(super) fn host(self, name: &str) -> Self {
        Self { host: Some(name.to_owned()), ..self }
    }

    pub(super) fn port(self, name: &str) -> Self {
        Self { port: Some(name.to_owned()), ..self }
    }
}
