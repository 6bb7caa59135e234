//! Dispatchers with room for the messages that `max_message` allows. The default ones refuse those above their quota.

use std::{
    process,
    sync::{Mutex, OnceLock},
};

use pyo3::prelude::*;
use ucrpc::{
    DispatcherConfig, Dispatchers,
    raw::Place,
    transport::{__private::PerProcess, Placement, PoolConfig},
};

use crate::{errors::setup_failed, lock::lock, spin::wait_policy};

/// Four of the largest messages, as `PoolConfig::receive_quota` advises. It is a limit, and reserves no memory.
const LARGE_QUOTA: u64 = 8 << 30;

/// The process that has made the first channel or server. UCX does not work in its children.
static FIRST_PROCESS: OnceLock<u32> = OnceLock::new();

static LARGE: PerProcess<Mutex<[Option<Dispatchers>; 2]>> = PerProcess::new(Mutex::default);

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Role {
    Channel,
    Server,
}

/// `None` if the default has room.
pub(crate) fn config_for(max_message: usize) -> Option<DispatcherConfig> {
    let is_first = *FIRST_PROCESS.get_or_init(process::id) == process::id();
    let pool = PoolConfig::default();
    if max_message as u64 <= pool.receive_quota {
        return None;
    }
    Some(DispatcherConfig::default().pool(pool.receive_quota(LARGE_QUOTA)).ucx(is_first))
}

/// The dispatchers that this process shares for such messages. `None` if the default ones have room.
pub(crate) fn shared_for(max_message: usize, role: Role) -> PyResult<Option<Dispatchers>> {
    let Some(mut config) = config_for(max_message) else { return Ok(None) };
    let shared = &mut lock(LARGE.get())[role as usize];
    if shared.is_none() {
        // A forked child's default dispatchers avoid UCX only if its parent has started some.
        Place::process().map_err(setup_failed)?;

        config.lends = role == Role::Channel;
        let config = config.name("ucrpc-large").wait(wait_policy()?);
        *shared = Some(Dispatchers::spawn(0, &config, Placement::RoundRobin).map_err(setup_failed)?);
    }
    Ok(shared.clone())
}
