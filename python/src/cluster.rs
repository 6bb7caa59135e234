//! Listing the servers of a cluster, and entering one in etcd.

use std::{collections::BTreeMap, mem, process, sync::Mutex};

use pyo3::{exceptions::PyOSError, prelude::*};
use ucrpc::{Channel, Status, cluster::ServerHealth};

use crate::{call::to_scheme, errors::to_duration, lock::lock};

/// The fields of `ServerInfo` in `_client/_cluster.py`.
#[derive(IntoPyObject)]
pub(crate) struct ServerInfo {
    address: String,
    tags: Vec<String>,
    state: String,
    is_ejected: bool,
    transport: Option<&'static str>,
    why: String,
}

impl ServerInfo {
    fn new(address: String) -> Self {
        Self { address, tags: Vec::new(), state: "idle".into(), is_ejected: false, transport: None, why: String::new() }
    }

    /// Describes the server by this connection, unless an earlier one is open.
    fn note(&mut self, health: ServerHealth) {
        if self.transport.is_none() {
            self.state = health.state.to_string();
            self.is_ejected = health.is_ejected;
            self.transport = health.transport.map(to_scheme);
            self.why = health.why;
        }
    }
}

/// Waits for the first list, and returns one entry for each address in it. Servers that the list has dropped are left out.
///
/// Fails while the channel keeps an old list, because a caller that goes through the result would miss a server that has joined.
pub(crate) async fn servers(channel: Channel) -> Result<Vec<ServerInfo>, Status> {
    let mut servers = BTreeMap::new();
    for entry in channel.all().parts().await?.iter().filter_map(|part| part.server()) {
        let server = servers.entry(entry.address.to_string()).or_insert_with_key(|it| ServerInfo::new(it.clone()));
        server.tags.extend((!entry.tag.is_empty()).then(|| entry.tag.to_string()));
    }
    if let Some(error) = channel.resolve_error() {
        return Err(Status::unavailable(format!("the list of servers is out of date: {error}")));
    }
    for health in channel.health() {
        if let Some(server) = servers.get_mut(&health.address.to_string()) {
            server.note(health);
        }
    }
    Ok(servers.into_values().collect())
}

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Registration {
    /// `None` after `close`.
    entry: Mutex<Option<ucrpc_names::Registration>>,
    process: u32,
}

impl Registration {
    /// A forked child gets `None`. It lacks the thread that removes the entry, and would wait for that in vain.
    fn take(&self) -> Option<ucrpc_names::Registration> {
        (self.process == process::id()).then(|| lock(&self.entry).take())?
    }
}

#[pymethods]
impl Registration {
    #[new]
    fn new(py: Python<'_>, name: &str, entry: &str, lease: f64) -> PyResult<Self> {
        let lease = to_duration(lease)?;
        let entered = py.detach(|| ucrpc_names::register(name, entry, lease));
        let entered = entered.map_err(|error| PyOSError::new_err(error.to_string()))?;
        Ok(Self { entry: Mutex::new(Some(entered)), process: process::id() })
    }

    fn close(&self, py: Python<'_>) {
        let entry = self.take();
        py.detach(|| drop(entry));
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        drop(self.take());
        // What is left belongs to the parent of this process.
        mem::forget(mem::take(&mut self.entry));
    }
}
