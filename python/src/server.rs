//! Starting and stopping a server.

use std::{
    net::TcpListener,
    os::fd::RawFd,
    sync::{Arc, Mutex},
};

use pyo3::prelude::*;
use ucrpc::{Relay, ServeError, transport::ListenConfig};
use ucrpc_http::Http;

use crate::{
    batches,
    channel::Channel,
    dispatchers::{self, Role},
    errors::{invalid, setup_failed, to_duration},
    host::Host,
    inbox::Inbox,
    limits,
    lock::lock,
    memory::descriptor::duplicate,
    op::Op,
    own_calls::Places,
    service::{Declaration, PythonService, identify},
    tls::Tls,
};

/// The default of `max_running_bytes` in Rust. It grows with `max_message`, so that the largest call always fits.
const RUNNING_BYTES: u64 = 1 << 30;

/// Where a server listens.
#[derive(FromPyObject)]
enum Endpoint {
    Address(String),
    Socket(RawFd),
}

/// The attributes of `ServerSettings` in `_server/_base_server.py`.
#[derive(FromPyObject)]
pub(crate) struct Settings {
    endpoints: Vec<Endpoint>,
    reuse_port: bool,
    tls: Option<Py<Tls>>,
    max_message: usize,
    max_concurrency: Option<usize>,
    max_streams: Option<usize>,
    reauthenticate: Option<f64>,
    http: bool,
    pages: bool,
    grpc: bool,
    route_by: Option<String>,
}

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Server {
    /// `None` after `release`.
    running: Mutex<Option<Arc<ucrpc::Server>>>,
    #[pyo3(get)]
    addresses: Vec<String>,
    readiness: Mutex<Readiness>,
    _places: Arc<Places>,
}

/// Health checks pass only while neither the program nor a broken load objects.
#[derive(Default)]
struct Readiness {
    is_withdrawn: bool,
    is_poisoned: bool,
}

impl Server {
    fn change_readiness(&self, change: impl FnOnce(&mut Readiness)) {
        let mut readiness = lock(&self.readiness);
        change(&mut readiness);
        let is_ready = !(readiness.is_withdrawn || readiness.is_poisoned);
        lock(&self.running).iter().for_each(|server| server.set_ready(is_ready));
    }
}

#[pymethods]
impl Server {
    /// Without a host, the server runs on ucrpc's threads.
    #[new]
    fn new(
        py: Python<'_>,
        settings: Settings,
        services: Vec<(String, Vec<Declaration>)>,
        authenticator: Option<(usize, Py<Inbox>)>,
        fallback: Option<&Channel>,
        host: Option<PyRef<'_, Host>>,
    ) -> PyResult<Self> {
        let max_frame = settings.max_message.min(limits::MAX_FRAME);
        // A client's unread responses may take half of this.
        let running_bytes = RUNNING_BYTES.max(2 * max_frame as u64);
        let mut builder = ucrpc::Server::builder()
            .transport(ListenConfig::default().connection(batches::connection_config()))
            .limits(limits::for_messages(max_frame))
            .max_message(max_frame)
            .max_running_bytes(running_bytes)
            .reauthenticate(settings.reauthenticate.map(to_duration).transpose()?)
            .reuse_port(settings.reuse_port);
        for endpoint in settings.endpoints {
            builder = match endpoint {
                Endpoint::Address(address) => builder.listen(address),
                Endpoint::Socket(socket) => builder.listen_on(TcpListener::from(duplicate(socket)?)),
            };
        }
        for (name, methods) in services {
            builder = builder.service(PythonService::new(name, methods));
        }
        if let Some(channel) = fallback {
            let relay = Relay::new(channel.inner.clone());
            builder = builder.fallback(settings.route_by.into_iter().fold(relay, Relay::route_by));
        }
        if let Some((method, inbox)) = authenticator {
            let queue = inbox.get().0.clone();
            builder = builder.identify(move |credentials, peer| identify(queue.clone(), method, credentials, peer));
        }
        if settings.http || settings.pages || settings.grpc {
            let protocol = Http::new().pages(settings.pages).grpc(settings.grpc);
            let protocol = fallback.iter().fold(protocol, |http, channel| http.channel("fallback", &channel.inner));
            builder = builder.protocol(protocol).measure_latency(true);
        }
        if let Some(tls) = settings.tls {
            builder = builder.tls(tls.get().inner.clone());
        }
        if let Some(max) = settings.max_concurrency {
            builder = builder.max_concurrency(max);
        }
        if let Some(max) = settings.max_streams {
            builder = builder.max_streams(max);
        }
        if let Some(host) = host {
            builder = builder.on(host.dispatcher()?);
        } else if let Some(large) = dispatchers::shared_for(settings.max_message, Role::Server)? {
            builder = builder.on(large);
        }
        let server = py.detach(|| builder.start()).map_err(|error| match error {
            ServeError::Transport(error) => setup_failed(error),
            other => invalid(other),
        })?;
        let addresses: Vec<_> = server.addresses().iter().map(ToString::to_string).collect();
        let _places = Places::of(&addresses).serve();
        Ok(Self { running: Mutex::new(Some(Arc::new(server))), addresses, readiness: Mutex::default(), _places })
    }

    fn set_ready(&self, ready: bool) {
        self.change_readiness(|readiness| readiness.is_withdrawn = !ready);
    }

    fn set_poisoned(&self, is_poisoned: bool) {
        self.change_readiness(|readiness| readiness.is_poisoned = is_poisoned);
    }

    fn shutdown(&self, grace: f64) -> PyResult<Op> {
        let grace = to_duration(grace)?;
        let server = lock(&self.running).clone();
        Ok(Op::new(async move {
            if let Some(server) = server {
                server.shutdown(grace).await;
            }
            Ok(None::<bool>)
        }))
    }

    /// Stops the server at once, and frees its addresses.
    fn release(&self, py: Python<'_>) {
        let server = lock(&self.running).take();
        py.detach(|| drop(server));
    }
}
