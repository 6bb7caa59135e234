//! Keeps a server in etcd, under a lease.

use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::json;
use ucrpc_rpc::cluster::{Endpoint, ResolveError};

use crate::addresses::Addresses;
use crate::etcd;
use crate::lease::{Lease, MAX_PERIOD, whole_seconds};
use crate::retry::{MAX_PAUSE, Trouble};
use crate::service::{PATIENCE, Result, Service};

/// A server's entry in etcd. Drop it before the server stops: that removes the entry, and blocks until etcd has answered, or
/// for a few seconds.
#[derive(Debug)]
#[must_use = "dropping it removes the server from etcd"]
pub struct Registration(Option<Keeper>);

/// The thread that renews the lease.
#[derive(Debug)]
struct Keeper {
    thread: JoinHandle<()>,
    /// Dropping it tells the thread to remove the entry.
    alive: Sender<()>,
    /// It disconnects when the thread ends. The lock only makes it `Sync`.
    ended: Mutex<Receiver<()>>,
    /// How long to wait for that. It allows for a renewal and a removal at silent hosts, but not for a login that takes 30 s.
    timeout: Duration,
}

/// Enters a server under an `etcd://` name, and blocks until etcd has it. `entry` is the address at which clients reach the
/// server, and perhaps a tag: see [`Endpoint`].
///
/// A thread renews the entry's lease. If the process dies, etcd removes the entry after `ttl`, counted in whole seconds. If
/// the lease runs out or the entry is deleted while the process lives, the thread enters the server again within 5 s, and logs
/// that. So deleting the key does not take a running server out of service. For that, drop the registration, or put `w=0`
/// into the value, which the server leaves alone.
///
/// # Errors
///
/// If the name or the entry has a mistake, or no host of etcd takes the entry.
pub fn register(name: &str, entry: &str, ttl: Duration) -> Result<Registration, ResolveError> {
    let mut service = Service::of_etcd(name, Addresses::default())?;
    let tag = reachable(entry)?.tag;
    // Clients of gRPC know no `auto://`.
    let address = entry.split_whitespace().next().unwrap_or_default().trim_start_matches("auto://");
    let mut entry = Entry {
        key: etcd::key(&service, format!("/{address} {tag}").trim_end()),
        value: json!({ "Addr": address, "Metadata": &*tag }).to_string(),
        ttl: whole_seconds(ttl),
        lease: None,
        may_read: true,
    };
    service.at_any_host(|service| entry.renew(service)).map_err(|(error, _)| error)?;

    let timeout = PATIENCE * 2 * (service.name.hosts.len() as u32 + 1);
    let ((alive, dropped), (running, ended)) = (mpsc::channel(), mpsc::channel());
    let thread = std::thread::Builder::new().name("ucrpc-lease".to_owned()).spawn(move || {
        entry.keep(service, &dropped);
        drop(running);
    });
    Ok(Registration(Some(Keeper { thread: thread.map_err(ResolveError::new)?, alive, ended: ended.into(), timeout })))
}

/// Parses the entry of a server, which must have an address that clients can connect to.
pub(crate) fn reachable(entry: &str) -> Result<Endpoint> {
    let endpoint: Endpoint = entry.parse()?;
    let address = &endpoint.address;
    if address.host_port().and_then(|at| at.literal()).is_some_and(|at| at.ip().is_unspecified()) {
        return Err(ResolveError::new(format!(
            "clients cannot connect to {address}: register an address of this host"
        )));
    }
    Ok(endpoint)
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Some(Keeper { thread, alive, ended, timeout }) = self.0.take() else { return };
        drop(alive);
        if ended.into_inner().is_ok_and(|ended| ended.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected)) {
            let _ = thread.join();
        }
    }
}

struct Entry {
    key: String,
    value: String,
    ttl: Duration,
    lease: Option<Lease>,
    /// etcd has refused no check of the key. A user may be allowed only to write.
    may_read: bool,
}

impl Entry {
    fn renew(&mut self, service: &mut Service) -> Result<()> {
        let lease = match self.lease {
            Some(lease) if lease.renew(service)?.is_some() => {
                if !self.is_deleted(service)? {
                    return Ok(());
                }
                log!(warn, "the server's key was deleted from etcd, so it is entered again");
                lease
            }
            lost => {
                let granted = Lease::grant(service, self.ttl)?;
                if lost.is_some() {
                    log!(warn, "the server's lease in etcd has run out, so it is entered again");
                }
                granted
            }
        };
        lease.put(service, &self.key, &self.value)?;
        self.lease = Some(lease);
        Ok(())
    }

    /// The key may have another lease or value. It is left alone then, so that two processes do not keep overwriting each other.
    fn is_deleted(&mut self, service: &mut Service) -> Result<bool> {
        match etcd::exists(service, json!({ "key": self.key })) {
            Err(error) if service.trouble.get() == Trouble::Refused => {
                if std::mem::take(&mut self.may_read) {
                    log!(warn, %error, "cannot read the server's key in etcd, so it would stay deleted");
                }
                Ok(false)
            }
            exists => Ok(!exists?),
        }
    }

    fn keep(mut self, mut service: Service, dropped: &Receiver<()>) {
        let period = (self.ttl / 3).min(MAX_PERIOD);
        service.max_pause = period.min(MAX_PAUSE);
        let mut again = None;
        while dropped.recv_timeout(again.unwrap_or(period)) == Err(RecvTimeoutError::Timeout) {
            let failure = service.at_any_host(|service| self.renew(service)).err();
            if let (None, Some((error, _))) = (again, &failure) {
                log!(warn, %error, "cannot renew the server's lease");
            }
            again = failure.map(|(_, pause)| pause);
        }
        let Some(lease) = self.lease else { return };
        if let Err((error, _)) = service.at_any_host(|service| lease.revoke(service)) {
            log!(warn, %error, "the server stays in etcd until its lease runs out");
        }
    }
}
