//! `ucrpc servers`: shows the servers of a name as a channel on this host finds them.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tracing_subscriber::{
    EnvFilter, Layer, Registry, filter::filter_fn, layer::SubscriberExt, util::SubscriberInitExt,
};
use ucrpc::{
    Channel, Code, Deadline,
    cluster::{Part, ServerHealth},
    raw::{
        call::MethodName,
        client::{Call, RawCaller},
    },
    transport::ConnectionConfig,
};

use crate::{
    Done,
    exit::{Exit, Failure},
    out,
    peer::Caller,
    tls::TlsArgs,
    units,
};

pub(crate) const HELP: &str = "\
Examples:
  ucrpc servers dns://store.prod.svc.cluster.local:8000
  ucrpc servers list://node1:8000,node2:8000
  ucrpc servers file:///etc/store/servers --json
  ucrpc servers etcd://etcd1:2379/services/store

Each server gets a few calls of a method that nobody has, so no handler runs. The latency is that of its refusals. The page \
/servers of a running program shows the same for its real calls.

Exit codes:
  0  all servers answer
  1  some servers do not answer, or the list has a typo
  2  wrong arguments
  3  no server is known, or none answers";

/// Calls to each server. The latency is an average over the last of them.
const PROBES: u32 = 32;

/// The pause between two of them.
const PAUSE: Duration = Duration::from_millis(2);

/// The entries of the list that were skipped, or probably mean something else.
static TYPOS: AtomicUsize = AtomicUsize::new(0);

pub(crate) fn typos() -> usize {
    TYPOS.load(Ordering::Relaxed)
}

/// Starts the log. The library tells of typos only there, in lines with the field `typo`, which count even if they are not shown.
pub(crate) fn log_and_count_typos(log: impl Layer<Registry> + Send + Sync, filter: EnvFilter) {
    let count = tracing_subscriber::fmt::layer().with_writer(|| {
        TYPOS.fetch_add(1, Ordering::Relaxed);
        std::io::sink()
    });
    let count = count.with_filter(filter_fn(|line| line.is_event() && line.fields().field("typo").is_some()));
    tracing_subscriber::registry().with(log.with_filter(filter)).with(count).init();
}

/// Arguments of `ucrpc servers`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// list://, dns://, dlist://, file://, remotefile://, etcd://, consul://, nacos://, or one server's address
    #[arg(value_name = "ADDRESS")]
    name: String,
    /// Seconds to wait for the list, and for an answer
    #[arg(short, long, value_name = "SECONDS", default_value = "3", value_parser = units::seconds)]
    timeout: Duration,
    /// Prints one line of JSON for each server
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    caller: Caller,
    #[command(flatten)]
    tls: TlsArgs,
}

pub(crate) fn run(args: &Args) -> Done {
    let builder = ucrpc_names::cluster(&args.name).map_err(|error| Failure::usage(error.to_string()))?;
    let mut builder = builder.timeout(args.timeout).transport(ConnectionConfig::default().tls(args.tls.client()?));
    if let Some(credentials) = args.caller.credentials()? {
        builder = builder.credentials(credentials);
    }
    let channel = builder.connect_lazy().map_err(|error| Failure::usage(error.to_string()))?;
    let parts = channel.block_on(channel.all().parts()).map_err(|status| {
        // A channel to an election waits even after an answer, and its timeout then says why there is no leader.
        let stats = channel.stats();
        let is_silent = status.code() == Code::ERPCTIMEDOUT && stats.lists + stats.lists_refused == 0;
        Failure::new(
            Exit::Unreachable,
            if is_silent { "the name service did not answer in time" } else { status.message() },
        )
    })?;
    // The first connections are over TCP. Servers that fail here get their line below.
    let (until, _) = (Deadline::after(Instant::now(), args.timeout), channel.block_on(channel.connected()));
    while channel.connection_infos().iter().any(|info| info.faster_possible) && !until.is_expired(Instant::now()) {
        std::thread::sleep(PAUSE);
    }
    let (servers, bad) = probe(args, &channel, parts)?;
    print(&servers, args.json)?;
    channel.resolve_error().into_iter().for_each(out::note);
    let exit = if bad < servers.len() { Exit::Failed } else { Exit::Unreachable };
    match (bad, typos()) {
        (0, 0) => Ok(()),
        (0, 1) => Err(Failure::new(Exit::Failed, "an entry of the list has a typo")),
        (0, typos) => Err(Failure::new(Exit::Failed, format!("at least {typos} entries of the list have typos"))),
        _ => Err(Failure::new(exit, format!("{bad} of {} servers failed", servers.len()))),
    }
}

/// Calls all servers side by side. Returns their health afterwards, and how many failed.
fn probe(args: &Args, channel: &Channel, parts: Vec<Part>) -> Result<(Vec<ServerHealth>, usize), Failure> {
    let (metadata, until) = (args.caller.metadata()?, Deadline::after(Instant::now(), args.timeout));
    let probes = parts.into_iter().map(|part| {
        let metadata = metadata.clone();
        async move {
            for _ in (0..PROBES).take_while(|made| *made == 0 || !until.is_expired(Instant::now())) {
                let call = Call::<_, (), ()>::new(part.clone(), MethodName::new("ucrpc.cli.Nobody", "Nothing"), ());
                match call.all_metadata(metadata.clone()).max_attempts(1).await {
                    Err(status) if ![Code::ENOSERVICE, Code::ENOMETHOD].contains(&status.code()) => {
                        return part.server().map(|server| ((server.address.clone(), server.tag.clone()), status));
                    }
                    _ => tokio::time::sleep(PAUSE).await,
                }
            }
            None
        }
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let failures = runtime.block_on(async { tokio::task::JoinSet::from_iter(probes).join_all().await });
    let failures: std::collections::HashMap<_, _> = failures.into_iter().flatten().collect();
    let mut servers = channel.health();
    for server in &mut servers {
        if let Some(status) = failures.get(&(server.address.clone(), server.tag.clone())) {
            server.why = status.to_string();
        }
    }
    Ok((servers, failures.len()))
}

fn print(servers: &[ServerHealth], as_json: bool) -> std::io::Result<()> {
    const FIELDS: [&str; 9] = ["server", "tag", "state", "transport", "near", "weight", "latency_us", "calls", "why"];
    let mut rows = servers.iter().map(|at| {
        let (address, state, us) =
            (at.address.to_string(), at.state.to_string(), at.latency.map(|t| t.as_micros() as u64));
        let texts = [json!(address), json!(*at.tag), json!(state), json!(at.transport), json!(at.is_near)];
        texts.into_iter().chain([json!(at.weight), json!(us), json!(at.calls), json!(at.why)])
    });
    if as_json {
        return rows.try_for_each(|row| out::line(&Value::from_iter(FIELDS.into_iter().zip(row)).to_string()));
    }
    let cell = |value| match value {
        Value::Null => String::new(),
        Value::Bool(is) => if is { "yes" } else { "no" }.to_owned(),
        Value::String(text) => out::visible(&text).replace('|', "\\|"),
        number => number.to_string(),
    };
    let rows: Vec<_> = rows.map(|row| row.map(cell).collect()).collect();
    out::line(out::table(&FIELDS, &rows, FIELDS.len()).trim_end())
}
