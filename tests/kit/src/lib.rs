//! What the test suites share.
//!
//! A case usually takes a [`bed::Bed`], starts the [`echo`] service on it, and waits with [`wait::eventually`] for what no
//! event announces. [`child`] runs each case in a process of its own, once for each of the [`backends`]. A
//! [`relay::Relay`] disturbs connections, and a [`process::Process`] is any other program.
//!
//! This crate depends on `ucrpc`, so the crates of which `ucrpc` consists must not depend on it: their unit tests would see two
//! copies of each type, and would be built again after each change above them.

#![allow(missing_docs, reason = "only tests use this crate, and many names need no more words")]

pub mod block_on;
pub mod child;
pub mod counters;
pub mod hosts;
pub mod memory;
pub mod ports;
pub mod process;
pub mod progress;
pub mod relay;
pub mod scale;
pub mod wait;

#[cfg(feature = "certs")]
pub mod certs;

#[cfg(feature = "transport")]
pub mod backends;
#[cfg(feature = "transport")]
pub mod bed;
#[cfg(feature = "transport")]
pub mod frames;
#[cfg(feature = "transport")]
pub mod raw;

#[cfg(feature = "rpc")]
pub mod calls;
#[cfg(feature = "rpc")]
pub mod echo;
