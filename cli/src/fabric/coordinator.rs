//! Leads a run: reserves the agents, has their ports examined, and collects the report.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    io::IsTerminal,
    time::{Duration, Instant},
};

use clap::builder::NonEmptyStringValueParser;
use ucrpc::transport::{__private::is_port_listed, ClusterKey};

use super::{
    cluster::Cluster,
    examination::{self, Results},
    finding::{Cause, Finding, Severity},
    inventory::Inventory,
    protocol::{Settings, Step, Ucx, random},
    rails::{self, Rail},
    report::{HostReport, Report},
    selection,
    survey::Scope,
};
use crate::{
    exit::{Exit, Failure},
    out::{self, Progress},
    process::Interrupt,
};

/// A port that runs at half its rate must stand out.
const SLOW_FACTOR: f64 = 1.5;

/// The options that say what is tested, and what counts as a fault.
#[derive(Clone, clap::Args)]
pub(super) struct Options {
    /// Tests only these ports, or with ^ all others, as in mlx5_0,mlx5_[3-6]:1 or ^mlx5_2
    #[arg(long, value_name = "LIST", value_parser = NonEmptyStringValueParser::new())]
    ports: Option<String>,
    /// Tests every pair of hosts, which takes a round for each host
    #[arg(long)]
    all_pairs: bool,
    /// Also lets all other hosts call this one at the same time
    #[arg(long, value_name = "HOST")]
    incast: Option<String>,
    /// Tests TCP too, and only warns of ports that carry no RDMA
    #[arg(long)]
    pub(super) allow_tcp: bool,
    /// A port is slow if others reach this many times its bandwidth; inf turns the check off [default: 1.5]
    #[arg(long, value_name = "F", value_parser = factor)]
    pub(super) slow_factor: Option<f64>,
    #[command(flatten)]
    pub(super) settings: Settings,
}

fn factor(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|factor| *factor > 1.0).ok_or("write a number above 1, or inf")
}

/// Tests the agents at `addresses`. `absent` has a finding for each host that is known to be missing.
pub(super) async fn run(
    addresses: Vec<String>,
    mut absent: Vec<Finding>,
    key: &ClusterKey,
    options: &Options,
) -> Result<Report, Failure> {
    let interrupt = Interrupt::catch()?.or_termination()?;
    let interrupted = async {
        while !interrupt.came() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };

    let started = Instant::now();
    let (cluster, refusals) = Cluster::begin(addresses, key, options.settings).await;
    absent.extend(refusals);
    if absent.iter().filter(|finding| finding.cause == Cause::Key).count() > cluster.hosts.len() {
        for finding in absent.iter_mut().filter(|finding| finding.cause == Cause::Key) {
            finding.fix =
                "most hosts differ, so first check ~/.config/ucrpc/key or UCRPC_KEY_FILE on the host that prints this";
        }
    }

    let report = tokio::select! {
        report = cluster.renew_during(examine(&cluster, absent, options, started)) => report,
        () = interrupted => Err(Failure::new(Exit::Failed, "interrupted")),
    };

    cluster.tell_all(Step::End).await;
    report
}

async fn examine(
    cluster: &Cluster,
    absent: Vec<Finding>,
    options: &Options,
    started: Instant,
) -> Result<Report, Failure> {
    let absent_hosts = absent.len();
    let mut findings = absent;

    let incast = options.incast.as_ref().and_then(|name| find_host(cluster, name));
    if let (Some(name), None) = (&options.incast, incast) {
        // An absent host has not told its name, so it may be the one.
        if absent_hosts == 0 {
            return Err(Failure::usage(format!(
                "--incast {name}: name a host of this run, such as {}",
                cluster.name(0)
            )));
        }
        findings.push(Finding::error(Cause::Missing, "the server of the incast does not take part").host(name));
    }
    if let Some(address) = cluster.misleading_address() {
        let text = format!("at {address}, the other hosts would test themselves");
        return Err(Failure::usage(text).hint("list each host under an address at which the others reach it"));
    }
    if let Some(entry) =
        options.ports.as_deref().filter(|_| absent_hosts == 0).and_then(|list| unknown_port(cluster, list))
    {
        return Err(Failure::usage(format!("--ports: no host has a port {entry}"))
            .hint("ucrpc doctor --all lists a host's ports"));
    }

    let bar = Progress::forever("");
    // A launcher gives its ranks no terminal.
    let is_terminal = std::io::stderr().is_terminal();
    let scope = Scope {
        all_pairs: options.all_pairs,
        allows_tcp: options.allow_tcp,
        slow_factor: options.slow_factor.unwrap_or(SLOW_FACTOR),
        incast,
        random: RefCell::new(fastrand::Rng::with_seed(random())),
        progress: &|text| if is_terminal { bar.say(text) } else { out::note(text) },
    };
    let selected = selection::select(&cluster.hosts, options.ports.as_deref());
    let Results { findings: found, rails, mut libraries } = examination::examine(cluster, &selected, &scope).await;

    findings.extend(found);
    findings.extend(compare_ucx(&libraries).map(|(host, finding)| finding.host(cluster.name(host))));
    findings.extend(cluster.losses());

    for finding in findings.iter_mut().filter(|finding| options.allow_tcp && only_concerns_rdma(finding)) {
        finding.severity = Severity::Warning;
    }
    add_addresses(cluster, &mut findings);
    findings.sort_by_key(|finding| (finding.severity, finding.cause, finding.port.clone()));

    let hosts = cluster.hosts.iter().map(|(host, inventory)| HostReport {
        address: cluster.address(*host).to_owned(),
        inventory: Inventory { skipped: selected[host].skipped.clone(), ..inventory.clone() },
        ucx: libraries.remove(host),
    });
    Ok(Report {
        seconds: started.elapsed().as_secs_f64(),
        size: options.settings.size,
        absent_hosts,
        findings,
        hosts: hosts.collect(),
        rails,
    })
}

/// An entry of `--ports` that stands for no port of any host.
fn unknown_port<'a>(cluster: &Cluster, list: &'a str) -> Option<&'a str> {
    let has = |host: &Inventory, entry| {
        let mut names = host.ports.iter().map(|port| &port.name).chain(host.skipped.iter().map(|it| &it.port));
        names.any(|name| is_port_listed(entry, name))
    };
    list.trim_start_matches('^').split(',').find(|entry| !cluster.hosts.values().any(|host| has(host, entry)))
}

fn only_concerns_rdma(finding: &Finding) -> bool {
    finding.cause.only_prevents_rdma() || finding.cause == Cause::Untested && finding.port.as_deref() != Some(Rail::TCP)
}

/// Finds a host by its name, or by its address with or without the port.
fn find_host(cluster: &Cluster, name: &str) -> Option<usize> {
    let begins = |text: &str, separator| {
        text.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(separator))
    };
    cluster.hosts.keys().copied().find(|host| begins(cluster.name(*host), ' ') || begins(cluster.address(*host), ':'))
}

fn compare_ucx(libraries: &BTreeMap<usize, Ucx>) -> impl Iterator<Item = (usize, Finding)> {
    let values = |value: fn(&Ucx) -> &String| libraries.iter().map(|(host, ucx)| (*host, value(ucx).clone())).collect();
    let versions = rails::outliers("UCX's version", values(|ucx| &ucx.version));

    // The settings include the version.
    let mut settings = rails::outliers("UCX's configuration", values(|ucx| &ucx.settings));
    settings.retain(|(host, _)| versions.iter().all(|(other, _)| other != host));
    versions.into_iter().chain(settings)
}

fn add_addresses(cluster: &Cluster, findings: &mut [Finding]) {
    let addresses: BTreeMap<_, _> =
        cluster.hosts.keys().map(|host| (cluster.name(*host), cluster.address(*host))).collect();
    for finding in findings.iter_mut().filter(|finding| finding.address.is_none()) {
        finding.address = finding.host.as_deref().and_then(|name| Some((*addresses.get(name)?).to_owned()));
    }
}
