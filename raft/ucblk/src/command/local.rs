//! `cluster`: three nodes on this host, each in a process of its own.

use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::FutureExt;
use futures_util::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use super::text::say;
use crate::access::AccessOptions;
use crate::cluster::Cluster;
use crate::node::Settings;
use crate::types::unique;

/// How long a node that was killed stays down, so that its absence can be watched.
const RESTART: Duration = Duration::from_secs(5);

/// The options of `ucblk cluster`.
#[derive(Debug, clap::Args)]
pub struct ClusterOptions {
    /// The directory for the three nodes.
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    settings: Settings,
}

impl ClusterOptions {
    fn node_token(&self) -> PathBuf {
        self.dir.join("node.token")
    }

    /// Makes the directory and the tokens that are missing. Without a token file or TLS in `access`, the clients' token is in the directory.
    pub fn prepare(&self, access: &mut AccessOptions) -> Result<()> {
        let cannot = |path: &Path| format!("cannot write to {}", path.display());
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir).with_context(|| cannot(&self.dir))?;
        if access.tls_ca.is_none() {
            access.token_file.get_or_insert_with(|| self.dir.join("client.token"));
        }
        [&self.node_token()]
            .into_iter()
            .chain(&access.token_file)
            .try_for_each(|path| make_token(path).with_context(|| cannot(path)))
    }
}

/// Writes a random token, unless the file has one. A token is stored nowhere else, so an empty file after a crash is simply filled.
fn make_token(path: &Path) -> std::io::Result<()> {
    if path.metadata().is_ok_and(|about| about.len() > 0) {
        return Ok(());
    }
    let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
    writeln!(file, "{:016x}{:016x}", unique(), unique())
}

/// Runs a node at each of the cluster's addresses until `stop` is ready, or until one fails. Call [`ClusterOptions::prepare`] first.
pub async fn run(
    cluster: &Cluster,
    options: ClusterOptions,
    access: &AccessOptions,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    ensure!(cluster.addresses.len() == 3, "give exactly three addresses with --nodes");
    let token = options.node_token();
    let (program, stopping) = (std::env::current_exe()?, watch::Sender::new(false));
    let nodes = cluster.addresses.iter().zip(1..).map(|(address, number)| {
        let mut command = Command::new(&program);
        command.args(["serve", "--listen", address, "--with-parent"]).args(options.settings.arguments());
        command.arg("--dir").arg(options.dir.join(format!("node{number}"))).arg("--node-token-file").arg(&token);
        let files = [&access.token_file, &access.tls_ca, &access.tls_cert, &access.tls_key];
        for (option, file) in ["--token-file", "--tls-ca", "--tls-cert", "--tls-key"].into_iter().zip(files) {
            file.iter().for_each(|file| _ = command.arg(option).arg(file));
        }
        supervise(command, address, stopping.subscribe()).inspect(|_| _ = stopping.send_replace(true))
    });
    let announce = async {
        while !cluster.survey().await.0[..3].iter().all(|(_, info)| info.is_ok()) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        if let Some(file) = &access.token_file {
            say(format!("clients need --token-file {}, or that path in UCBLK_TOKEN_FILE", file.display()));
        }
        say("the cluster is ready; Ctrl-C stops it");
    };
    let stop = stop.map(|()| _ = stopping.send_replace(true));
    tokio::select! {
        ended = join_all(nodes) => ended.into_iter().collect(),
        _ = async { tokio::join!(announce, stop, std::future::pending::<()>()) } => Ok(()),
    }
}

async fn supervise(mut command: Command, address: &str, mut stopping: watch::Receiver<bool>) -> Result<()> {
    // In a group of their own, the nodes get Ctrl-C only through this process.
    command.process_group(0);
    loop {
        let mut child = command.spawn().context("cannot start a node")?;
        say(format!("{address} is the process {}", child.id().unwrap_or_default()));
        let status = tokio::select! {
            status = child.wait() => status?,
            () = stopping.wait_for(|is_stopping| *is_stopping).map(drop) => return terminate(child).await,
        };
        if status.code().is_some_and(|code| code != 0) {
            bail!("the node {address} has failed");
        }
        say(format!("{address} has ended with {status}, and starts again in {RESTART:?}"));
        if tokio::time::timeout(RESTART, stopping.wait_for(|is_stopping| *is_stopping)).await.is_ok() {
            return Ok(());
        }
    }
}

async fn terminate(mut child: Child) -> Result<()> {
    if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid as i32)) {
        // A node that was stopped with SIGSTOP must run to end.
        [Signal::TERM, Signal::CONT].into_iter().try_for_each(|signal| kill_process(pid, signal))?;
    }
    Ok(child.wait().await.map(drop)?)
}
