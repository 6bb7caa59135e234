//! `nbd`: exports a volume.

use std::net::{SocketAddr, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::FutureExt;
use rustix::fs::Mode;
use tokio::net::{TcpListener, UnixListener};

use super::text::say;
use crate::cluster::{Cluster, PATIENCE};
use crate::disk::OpenVolume;
use crate::nbd::{self, Listener};

/// The options of `ucblk nbd`.
#[derive(Debug, clap::Args)]
pub struct ExportOptions {
    /// The volume's name or id.
    volume: String,
    /// The Unix socket, which by default only this user can connect to [default: VOLUME.sock].
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// The socket's permissions in octal, such as 660 for a QEMU in its group. Whoever may write to it can read and write the volume.
    /// A directory with the set-group-ID bit chooses the group.
    #[arg(long, value_name = "MODE", default_value = "600", value_parser = parse_mode, conflicts_with = "tcp")]
    socket_mode: Mode,
    /// A TCP address on loopback instead, such as localhost:10809. Every user of this host can connect to it.
    #[arg(long, value_name = "HOST:PORT", value_parser = resolve, conflicts_with = "socket")]
    tcp: Option<SocketAddr>,
    /// Opens a volume that was not closed. If its owner is still running, all its I/O fails from then on.
    #[arg(long)]
    take_over: bool,
    /// Fails a request that has no answer in this time, and after such a write all I/O [default: requests wait].
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    timeout: Option<u64>,
}

fn parse_mode(text: &str) -> Result<Mode, String> {
    let bits = u32::from_str_radix(text, 8).ok().filter(|bits| *bits <= 0o777);
    bits.map(Mode::from_raw_mode).ok_or_else(|| "write three octal digits, such as 660".to_owned())
}

/// Prefers IPv4, which every host has on loopback.
fn resolve(text: &str) -> std::io::Result<SocketAddr> {
    text.to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| std::io::Error::other("it has no address"))
}

/// Removes a socket's file when the export ends.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Replaces the socket of an export that was killed, but no other file.
fn bind(path: &Path, mode: Mode) -> std::io::Result<UnixListener> {
    let is_refused = || {
        std::os::unix::net::UnixStream::connect(path)
            .is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    };
    if path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket()) {
        if !is_refused() {
            let advice =
                "a running process listens there; stop it, or give another --socket to take the volume from it";
            return Err(std::io::Error::new(std::io::ErrorKind::AddrInUse, advice));
        }
        std::fs::remove_file(path)?;
    }
    let mask = rustix::process::umask(Mode::from_raw_mode(0o777).difference(mode));
    let listener = UnixListener::bind(path);
    rustix::process::umask(mask);
    listener
}

/// Serves the volume until `stop` is ready, and then closes it.
pub async fn export(cluster: &Cluster, options: ExportOptions, stop: impl Future<Output = ()>) -> Result<()> {
    let survey = cluster.survey().await.answered()?;
    let found = survey.find(&options.volume)?;
    let name = &found.volume.name;
    // It listens first, so that a mistake here does not take the volume from its owner.
    let (listener, uri, _file) = match options.tcp {
        Some(address) => {
            ensure!(
                address.ip().is_loopback(),
                "NBD has no authentication here, so --tcp takes only loopback; run `ucblk nbd` on the client's host"
            );
            let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
            let uri = format!("nbd://{}/{name}", listener.local_addr()?);
            (Listener::Tcp(listener), uri, None)
        }
        None => {
            let path = options.socket.unwrap_or_else(|| format!("{}.sock", options.volume).into());
            let listener =
                bind(&path, options.socket_mode).with_context(|| format!("cannot listen on {}", path.display()))?;
            let escape = |byte: &u8| match *byte {
                plain if plain.is_ascii_alphanumeric() || b"/-_.".contains(&plain) => char::from(plain).to_string(),
                other => format!("%{other:02X}"),
            };
            let socket: String = path.as_os_str().as_encoded_bytes().iter().map(escape).collect();
            (Listener::Unix(listener), format!("nbd+unix:///{name}?socket={socket}"), Some(SocketFile(path)))
        }
    };
    let stop = stop.shared();
    let time_limit = options.timeout.map(Duration::from_secs);
    let volume = tokio::select! {
        volume = OpenVolume::open(cluster, &found, options.take_over) => Arc::new(volume?.with_time_limit(time_limit)),
        () = stop.clone() => bail!("interrupted while waiting for the leader of {name}"),
    };
    say(format!("{name} is at {uri}"));
    let served = tokio::select! {
        served = nbd::serve(listener, volume.clone(), stop.clone()) => served,
        () = volume.watch(cluster) => Ok(()),
        // The connections are closed by now, so the clients get no error, and may repeat their requests at the next export.
        () = stop.then(|()| tokio::time::sleep(PATIENCE)) => Err(volume.fail("it has stopped while requests were waiting")),
    };
    let closed = volume.close().await;
    served.context("the export has failed").and(closed)
}
