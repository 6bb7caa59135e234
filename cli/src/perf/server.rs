//! `ucrpc perf server`.

use ucrpc::{
    Address, Dispatcher, DispatcherConfig, Dispatchers,
    raw::Place,
    transport::{ConnectionConfig, Error, ListenConfig, Listener, Placement},
};

use super::{
    remote::Remote,
    service::{PerfServer, Service},
    session::raw_address,
    wire,
};
use crate::{
    Done,
    exit::{Exit, Failure},
    measurement::{Wait, address, dispatcher},
    out, process,
    tls::TlsArgs,
};

pub(crate) const HELP: &str = "\
Examples:
  ucrpc perf server                               # for clients on this machine
  ucrpc perf server --listen auto://0.0.0.0:7471  # for clients on any machine
  ucrpc perf server --listen auto://0.0.0.0:7471 --allow-compare --wait busy  # for perf compare --addr
  ucrpc perf server --listen unix:///tmp/perf.sock --wait busy --pin 2
  UCX_TLS=rc,ud UCX_NET_DEVICES=mlx5_0:1 ucrpc perf server --listen ucx://0.0.0.0:7471

The first line on stdout is `listening ADDRESS`. An auto:// address serves clients over UCX and over TCP on one port. \
`perf client --mode pingpong` and `send` use a second port, which they ask the server for.";

/// Arguments of `perf server`.
#[derive(clap::Args)]
pub(crate) struct Server {
    /// Where to listen. Port 0 lets the system choose a port
    #[arg(long, value_name = "ADDR", default_value = "auto://127.0.0.1:7471", value_parser = address)]
    listen: Address,
    /// Where to listen for measurements without RPC [default: a port that the system chooses, or the path plus .raw]
    #[arg(long, value_name = "ADDR", value_parser = address)]
    raw_listen: Option<Address>,
    /// What the server does when it has no work
    #[arg(long, value_enum, default_value_t)]
    wait: Wait,
    /// The CPU that the server runs on. Several threads use this one and those after it
    #[arg(long, value_name = "CPU")]
    pin: Option<usize>,
    /// Number of threads. Each connection belongs to one of them
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: u16,
    /// Serves all of `perf compare --addr`: tells any client this host's cards, versions and settings, listens on two more
    /// ports, and starts ucx_perftest for clients that are connected over UCX. ucx_perftest trusts whoever reaches its port
    /// on any interface, so use this only on a network that you trust
    #[arg(long)]
    allow_compare: bool,
    #[command(flatten)]
    tls: TlsArgs,
    /// Ends with its standard input, and lets clients choose how it waits
    #[arg(long, hide = true)]
    child: bool,
}

/// Serves until the process is killed.
pub(crate) fn run(args: &Server) -> Done {
    process::raise_files();
    if args.child {
        measure::end_with_stdin();
    }
    let connection = ConnectionConfig::default().tls(args.tls.server()?).pause_timeout(wire::PAUSE_TIMEOUT);
    let listen = ListenConfig::default().connection(connection);
    let any_port = raw_address(&args.listen, 0);
    let remote = args.allow_compare.then(|| Remote::new(args.wait, args.pin));
    if remote.is_some() && args.listen.host_port().is_none() {
        return Err(Failure::usage("--allow-compare needs an address with a host and a port"));
    }
    let raw_address = args.raw_listen.clone().map_or_else(|| raw_address(&args.listen, 0), Ok)?;
    let start = |on: Place, dispatchers: Vec<Dispatcher>, raw: Result<Listener, Error>| -> Result<_, Failure> {
        let raw = raw.map_err(|error| cannot_listen(&raw_address, &error))?;
        let raw_port = raw.local_address().host_port().map_or(0, |host_port| host_port.port);
        dispatchers[0].spawn_task(move || wire::serve(raw));
        let remote = match remote {
            Some(remote) => Some(remote.listen(&dispatchers[0], &any_port?, &listen)?),
            None => None,
        };
        let service = PerfServer::new(Service { dispatchers, raw_port, obeys: args.child, remote });
        let server = ucrpc::Server::builder().transport(listen.clone()).service(service).on(on);
        let server = server.listen(args.listen.clone()).start().map_err(|error| cannot_listen(&args.listen, &error))?;
        out::line(&format!("listening {}", server.address()))?;
        Ok(server)
    };
    if args.threads > 1 {
        let config = DispatcherConfig::default().wait(args.wait.policy()).pin(args.pin);
        let set = Dispatchers::spawn(args.threads.into(), &config, Placement::RoundRobin)?;
        let _server = start(set.clone().into(), set.all().to_vec(), set.listen(&raw_address, listen.clone()))?;
        loop {
            std::thread::park();
        }
    }
    let local = dispatcher(args.wait, args.pin)?;
    local.block_on(async {
        let on = local.handle();
        start((&on).into(), vec![on.clone()], on.listen(&raw_address, listen.clone()))?.stopped().await;
        Ok(())
    })
}

fn cannot_listen(address: &Address, error: &dyn std::error::Error) -> Failure {
    Failure::new(Exit::Unreachable, format!("cannot listen on {address}: {error}"))
        .hint("ss -ltnp shows which process uses a port; port 0 lets the system choose a free one")
}
