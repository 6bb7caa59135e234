//! Additional dispatchers: those that a Python thread runs itself, and those with room for messages above the default quota.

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

/// Returns false in a child of the process that has made the first channel or server.
fn may_use_ucx() -> bool {
    *FIRST_PROCESS.get_or_init(process::id) == process::id()
}

fn is_large(max_message: usize) -> bool {
    max_message as u64 > PoolConfig::default().receive_quota
}

/// The configuration for a dispatcher that is none of the default ones.
pub(crate) fn own_config(max_message: usize) -> PyResult<DispatcherConfig> {
    // A forked child's default dispatchers avoid UCX only if its parent has started some.
    Place::process().map_err(setup_failed)?;

    let config = DispatcherConfig::default().ucx(may_use_ucx());
    Ok(if is_large(max_message) { config.pool(PoolConfig::default().receive_quota(LARGE_QUOTA)) } else { config })
}

/// The dispatchers that this process shares for such messages. `None` if the default ones have room.
pub(crate) fn shared_for(max_message: usize, role: Role) -> PyResult<Option<Dispatchers>> {
    if !is_large(max_message) {
        // The default dispatchers are about to start, so this process counts as the first.
        may_use_ucx();
        return Ok(None);
    }
    let shared = &mut lock(LARGE.get())[role as usize];
    if shared.is_none() {
        let mut config = own_config(max_message)?;
        config.lends = role == Role::Channel;
        let config = config.name("ucrpc-large").wait(wait_policy()?);
        *shared = Some(Dispatchers::spawn(0, &config, Placement::RoundRobin).map_err(setup_failed)?);
    }
    Ok(shared.clone())
}
