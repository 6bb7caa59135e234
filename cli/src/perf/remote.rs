//! What `perf server --allow-compare` does for `perf compare` on another host.
//!
//! A client's requests are empty, so it chooses no argument, variable or size. The server describes its host, listens on two more
//! ports with fixed rendezvous thresholds, and runs one `ucx_perftest` at a time.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::process::CommandExt,
    sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    time::Duration,
};

use measure::{Cpus, Machine, Perftest, Worker, this_program};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::oneshot;
use ucrpc::transport::__private::os;
use ucrpc::{
    Address, CallContext, Code, Dispatcher, Status,
    transport::{Error, ListenConfig},
};

use super::wire;
use crate::measurement::{
    Protocol, Wait,
    host::{self, Facts},
};

/// How long a `ucx_perftest` may live. A measurement takes at most 5 s and its warm-up.
const PERFTEST_LIFETIME: Duration = Duration::from_secs(60);
/// The address space of a `ucx_perftest`, bytes. It takes its message size from whoever connects to it first. An honest run needs
/// two messages of at most 64 MiB, and 74 MiB for each port.
const PERFTEST_MEMORY: u64 = 4 << 30;

/// Starts a process, and returns it with its port.
type Start = Box<dyn FnOnce() -> Result<(u16, Worker), String> + Send>;
type Request = (Start, oneshot::Sender<Result<u16, String>>);

/// The server's part of a comparison.
pub(crate) struct Remote {
    facts: Facts,
    /// The ports of [`Protocol::ALL`].
    pub(super) ports: [u16; 2],
    /// Leads to the thread that owns `ucx_perftest`, if that is installed.
    pub(super) perftest: Option<SyncSender<Request>>,
}

impl Remote {
    /// Call this before the thread is pinned, so that `ucx_perftest` does not have to share the CPU of a server that spins.
    pub(super) fn new(wait: Wait, pin: Option<usize>) -> Self {
        let perftest = Perftest::find().map(|_| {
            let (sender, requests) = sync_channel(1);
            std::thread::spawn(move || supervise(&requests, PERFTEST_LIFETIME));
            sender
        });
        Self { facts: host::fixed_facts(&Machine::look(Cpus::choose(), false), wait, pin), ports: [0; 2], perftest }
    }

    /// Serves frames with each protocol, on ports that the system chooses. `address` must have the port 0.
    pub(super) fn listen(mut self, on: &Dispatcher, address: &Address, config: &ListenConfig) -> Result<Self, Error> {
        for (port, protocol) in self.ports.iter_mut().zip(Protocol::ALL) {
            let connection = config.connection.clone().rendezvous_from(protocol.threshold());
            let listener = on.listen(address, config.clone().connection(connection))?;
            *port = listener.local_address().host_port().map_or(0, |host_port| host_port.port);
            on.spawn_task(move || wire::serve(listener));
        }
        Ok(self)
    }

    pub(super) fn facts(&self, context: &CallContext) -> Facts {
        [self.facts.clone(), host::current_facts(&transport(context))].concat()
    }

    /// Starts the server of `ucx_perftest` on the lanes of the caller's connection, and returns its port.
    pub(super) async fn start_perftest(&self, context: &CallContext) -> Result<u16, Status> {
        // With `auto://`, only a client that has proved the cluster key has such a connection.
        let env = host::perftest_env(&transport(context));
        let env = env.ok_or_else(|| {
            Status::permission_denied("only a client that is connected over UCX may start ucx_perftest")
        })?;
        let requests =
            self.perftest.as_ref().ok_or_else(|| Status::new(Code::ENOENT, "ucx_perftest is not installed"))?;
        let is_ipv6 = context.peer().address().is_some_and(|peer| peer.ip().to_canonical().is_ipv6());
        let any: IpAddr = if is_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        let start = move || {
            Perftest::serve(any, |address| {
                let mut command = this_program(&["perf", "baseline", "perftest", &address.to_string()]);
                command.envs(env);
                command
            })
        };
        let (reply, started) = oneshot::channel();
        let busy = |_| Status::new(Code::ELIMIT, "other clients are starting ucx_perftest");
        requests.try_send((Box::new(start), reply)).map_err(busy)?;
        let started = started.await.map_err(|error| error.to_string()).and_then(|started| started);
        started.map_err(|error| Status::new(Code::EINTERNAL, error))
    }
}

fn transport(context: &CallContext) -> String {
    context.peer().transport().map(ToString::to_string).unwrap_or_default()
}

/// Starts a process for each request. It ends before the next one starts, and at the latest after `lifetime`.
fn supervise(requests: &Receiver<Request>, lifetime: Duration) {
    let mut running: Option<Worker> = None;
    loop {
        let request = requests.recv_timeout(lifetime);
        drop(running.take());
        match request {
            Ok((start, reply)) => {
                let started = start().map(|(port, worker)| {
                    running = Some(worker);
                    port
                });
                let _ = reply.send(started);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Turns this process into a server of `ucx_perftest` that has limited memory, and ends with its parent. Returns only if that fails.
pub(super) fn exec_perftest(address: &str) -> io::Result<()> {
    let address: SocketAddr = address.parse().map_err(io::Error::other)?;
    let limit = Some(getrlimit(Resource::As).current.unwrap_or(u64::MAX).min(PERFTEST_MEMORY));
    setrlimit(Resource::As, Rlimit { current: limit, maximum: limit })?;
    os::end_with_parent()?;
    Err(Perftest::command(&[], address).exec())
}

#[cfg(test)]
mod tests {
    use std::{path::Path, process::Command, time::Instant};

    use super::*;

    #[test]
    fn a_process_that_nobody_uses_ends_after_its_lifetime() {
        let (sender, requests) = sync_channel::<Request>(1);
        let thread = std::thread::spawn(move || supervise(&requests, Duration::from_millis(20)));
        let ((reply, started), (tell, pid)) = (oneshot::channel(), sync_channel(1));
        let start = move || {
            let worker = Worker::start(Command::new("sleep").arg("600"))?;
            tell.send(worker.id()).expect("the test waits");
            Ok((7, worker))
        };
        assert!(sender.send((Box::new(start), reply)).is_ok());
        assert_eq!(started.blocking_recv(), Ok(Ok(7)));
        let (folder, begun) = (format!("/proc/{}", pid.recv().expect("it has started")), Instant::now());
        while Path::new(&folder).exists() {
            assert!(begun.elapsed() < Duration::from_secs(60), "it still runs");
            std::thread::sleep(Duration::from_millis(10));
        }
        drop(sender);
        thread.join().expect("it ends");
    }
}
