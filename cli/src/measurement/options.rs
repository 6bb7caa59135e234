//! Options that several commands share: what to measure, how to wait, addresses and sizes.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use ucrpc::{Address, DispatcherConfig, LocalDispatcher, WaitPolicy};

use crate::{
    exit::{Exit, Failure},
    units,
};

/// What is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mode {
    /// Calls that carry the bytes in request and response
    Echo,
    /// Calls that carry the bytes as an attachment both ways, without copies
    Attachment,
    /// Calls that carry the bytes in the request and get an empty response
    Oneway,
    /// Messages there and back on one stream per connection
    Stream,
    /// Frames of the transport there and back, without RPC
    Pingpong,
    /// Frames of the transport one way, as fast as possible, without RPC
    Send,
}

impl Mode {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Echo => "echo",
            Self::Attachment => "attachment",
            Self::Oneway => "oneway",
            Self::Stream => "stream",
            Self::Pingpong => "pingpong",
            Self::Send => "send",
        }
    }

    /// Whether each message is a call of its own.
    pub(crate) fn is_unary(self) -> bool {
        matches!(self, Self::Echo | Self::Attachment | Self::Oneway)
    }
}

/// How UCX moves a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Protocol {
    Eager,
    Rendezvous,
}

impl Protocol {
    pub(crate) const ALL: [Self; 2] = [Self::Eager, Self::Rendezvous];

    /// The rendezvous threshold with which all sizes of a sweep use this protocol.
    pub(crate) fn threshold(self) -> u64 {
        match self {
            Self::Eager => 8 << 20,
            Self::Rendezvous => 1,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Eager => "eager",
            Self::Rendezvous => "rendezvous",
        }
    }
}

/// What a process does when it has no work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Wait {
    /// Never sleeps: lowest latency, uses a whole core
    Busy,
    /// Spins for 50 us, then sleeps
    #[default]
    Adaptive,
    /// Sleeps at once: least CPU time
    Event,
}

impl Wait {
    pub(crate) fn policy(self) -> WaitPolicy {
        match self {
            Self::Busy => WaitPolicy::Busy,
            Self::Adaptive => WaitPolicy::default(),
            Self::Event => WaitPolicy::Event,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Busy => "busy",
            Self::Adaptive => "adaptive",
            Self::Event => "event",
        }
    }
}

/// A dispatcher on this thread.
pub(crate) fn dispatcher(wait: Wait, pin: Option<usize>) -> Result<LocalDispatcher, Failure> {
    let config = DispatcherConfig::default().wait(wait.policy()).pin(pin);
    LocalDispatcher::new(config).map_err(|error| match pin {
        Some(cpu) => Failure::new(Exit::Failed, format!("cannot run on CPU {cpu}: {error}"))
            .hint("taskset -p $$ shows which CPUs --pin can name"),
        None => error.into(),
    })
}

/// Parses an address on the command line.
pub(crate) fn address(text: &str) -> Result<Address, String> {
    text.parse().map_err(|error: ucrpc::transport::Error| error.to_string())
}

/// Parses the size of a message, which must not be empty: its first byte tells it from control messages.
pub(crate) fn size(text: &str) -> Result<usize, String> {
    units::size(text).and_then(|size| if size == 0 { Err("must be at least 1 byte".to_owned()) } else { Ok(size) })
}
