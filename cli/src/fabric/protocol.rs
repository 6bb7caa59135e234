//! What the coordinator, the agents and their probes say to each other.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::units;

#[allow(unreachable_pub, missing_docs, reason = "generated for any crate")]
mod generated {
    ucrpc::include_proto!("ucrpc.fabric");
}

pub(super) use self::generated::{
    Challenge, Greeting, SignedOrder, SignedReply,
    control_client::ControlClient,
    control_server::{Control, ControlServer},
};

/// The largest order or reply, bytes. The longest is a host's list of ports, with about 250 bytes for each.
pub(super) const MAX_MESSAGE: usize = 128 << 10;

/// The options that agents need to know.
#[derive(Debug, Clone, Copy, clap::Args, Serialize, Deserialize)]
pub(super) struct Settings {
    /// Seconds for each of the three measurements of a pair, up to 10
    #[arg(long, value_name = "S", default_value = "0.2", value_parser = units::seconds)]
    pub(super) time: Duration,
    /// Size of the large transfers, from 16k to 16M
    #[arg(long, value_name = "BYTES", default_value = "1M", value_parser = |text: &str| units::size(text).or(Err("write a size from 16k to 16M")))]
    pub(super) size: usize,
    /// Threads on each host, up to 64 [default: one for each core, up to 4]
    #[arg(long, value_name = "N")]
    pub(super) threads: Option<usize>,
    /// Seconds that connecting, or a call, may take, from 1 to 120
    #[arg(long, value_name = "S", default_value = "5", value_parser = units::seconds)]
    pub(super) timeout: Duration,
}

impl Settings {
    /// Checks the limits that bound the traffic and the memory of one order.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        if self.time.is_zero() || self.time > Duration::from_secs(10) {
            return Err("--time must be above 0 and at most 10 seconds");
        }
        if !(16 << 10..=16 << 20).contains(&self.size) {
            return Err("--size must be from 16k to 16M");
        }
        if self.threads.is_some_and(|threads| !(1..=64).contains(&threads)) {
            return Err("--threads must be from 1 to 64");
        }
        if !(1.0..=120.0).contains(&self.timeout.as_secs_f64()) {
            return Err("--timeout must be from 1 to 120 seconds");
        }
        Ok(())
    }

    /// How long an agent stays in a run without an order.
    pub(super) fn lease(&self) -> Duration {
        self.timeout * 6
    }

    /// How long a probe may take for one task.
    pub(super) fn task_limit(&self) -> Duration {
        self.timeout * 6 + self.time * 7
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Order {
    /// A rank reports to the first one.
    Join(Join),
    /// Reserves the agent for the run with this number. The reply is an `Inventory`.
    Begin(u64, Settings),
    /// A step of that run.
    Step(u64, Step),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Join {
    pub(super) rank: usize,
    pub(super) name: String,
    /// Where the rank's agent listens.
    pub(super) port: u16,
    /// The address at which it has reached the first rank.
    pub(super) first: IpAddr,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Step {
    /// Extends the lease.
    Renew,
    /// Replaces the probe with one for this port, or for TCP. The reply is a `Result<Option<Ucx>, String>`.
    Open(Option<String>),
    /// The reply has the `Counters` of the probe's port, or of TCP.
    Count,
    /// Comes from another agent. The reply is the probe's [`Access`].
    Admit,
    /// Connects to the probe of the agent at this address, and checks payloads. The reply is a `Result<(), Fault>`.
    Check(String, Purpose),
    /// Measures over those connections, and closes them. The reply is a `Result<Figures, Fault>`.
    Measure,
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Purpose {
    Pair,
    /// Many clients call one server, each with one thread. It checks no payloads, so it also shows quickly whether two ports
    /// reach each other.
    Incast,
    /// Finds out which sizes pass a path that `auto://` has refused.
    Explain,
}

/// What a client needs to call a probe.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Access {
    pub(super) port: u16,
    pub(super) token: u64,
}

/// The first line that a probe reads. It answers with an [`Access`] and an optional [`Ucx`].
#[derive(Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) key: String,
    pub(super) listen: IpAddr,
    pub(super) uses_rdma: bool,
    /// That takes a further context, so it is done once in a run.
    pub(super) describes_ucx: bool,
    pub(super) settings: Settings,
}

/// Each further line.
#[derive(Serialize, Deserialize)]
pub(super) enum Task {
    Check { server: SocketAddr, token: u64, purpose: Purpose },
    Measure,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Ucx {
    pub(super) version: String,
    /// The settings that must be the same on both sides.
    pub(super) settings: String,
}

/// A number that nobody can guess.
pub(super) fn random() -> u64 {
    getrandom::u64().expect("the kernel provides random numbers")
}
