//! Keeps a server in etcd, under a lease.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use ucrpc_rpc::cluster::{Endpoint, ResolveError};

use crate::service::{Result, Service};
use crate::{etcd, json};

/// The longest pause after etcd could not be reached.
const AGAIN: Duration = Duration::from_millis(500);

/// A server's entry in etcd. Drop it before the server stops: that removes the entry, and blocks until etcd has answered, or
/// for a few seconds.
#[derive(Debug)]
#[must_use = "dropping it removes the server from etcd"]
pub struct Registration(Option<(Sender<()>, JoinHandle<()>)>);

/// Enters a server under an `etcd://` name, and blocks until etcd has it. `entry` is the address at which clients reach the
/// server, and perhaps a tag: see [`Endpoint`].
///
/// A thread renews the entry's lease. If the process dies, etcd removes the entry after `ttl`, counted in whole seconds. If
/// the lease runs out while the process lives, the thread enters the server again.
///
/// # Errors
///
/// If the name or the entry has a mistake, or no host of etcd takes the entry.
pub fn register(name: &str, entry: &str, ttl: Duration) -> Result<Registration, ResolveError> {
    let rest = name.trim().strip_prefix("etcd://");
    let service = etcd::service(rest.ok_or_else(|| ResolveError::new("servers register only under etcd:// names"))?)?;
    let Endpoint { address, tag, .. } = entry.parse()?;
    if address.host_port().and_then(|at| at.literal()).is_some_and(|at| at.ip().is_unspecified()) {
        return Err(ResolveError::new(format!(
            "clients cannot connect to {address}: register an address of this host"
        )));
    }
    // Clients of gRPC know no `auto://`.
    let address = entry.split_whitespace().next().unwrap_or_default().trim_start_matches("auto://");
    let mut lease = Lease {
        key: etcd::key(&service, format!("/{address} {tag}").trim_end()),
        value: BASE64_STANDARD.encode(json!({ "Addr": address, "Metadata": &*tag }).to_string()),
        seconds: ttl.as_secs().max(1),
        id: None,
        service,
    };
    lease.at_any_host(Lease::renew)?;
    let (alive, dropped) = mpsc::channel();
    let thread = std::thread::Builder::new().name("ucrpc-lease".to_owned()).spawn(move || lease.keep(&dropped));
    Ok(Registration(Some((alive, thread.map_err(ResolveError::new)?))))
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Some((alive, thread)) = self.0.take() {
            drop(alive);
            let _ = thread.join();
        }
    }
}

struct Lease {
    service: Service,
    key: String,
    value: String,
    seconds: u64,
    id: Option<Value>,
}

impl Lease {
    fn ask(&mut self, path: &str, message: &Value) -> Result<Value> {
        json::parse(&etcd::ask(&mut self.service, path, message)?)
    }

    fn at_any_host(&mut self, act: impl Fn(&mut Self) -> Result<()>) -> Result<()> {
        let hosts = self.service.hosts();
        let mut attempt = || act(self).map_err(|error| self.service.give_up_host(&error));
        (1..hosts).fold(attempt(), |result, _| result.or_else(|_| attempt()))
    }

    fn renew(&mut self) -> Result<()> {
        // The answer has no `TTL` if the lease is gone.
        if self.id.is_some() && self.ask("/v3/lease/keepalive", &json!({ "ID": self.id }))?["result"]["TTL"].is_string()
        {
            return Ok(());
        }
        let granted = self.ask("/v3/lease/grant", &json!({ "TTL": self.seconds }))?;
        let id = granted.get("ID").ok_or_else(|| ResolveError::new("the answer has no lease"))?;
        self.ask("/v3/kv/put", &json!({ "key": self.key, "value": self.value, "lease": id }))?;
        self.id = Some(id.clone());
        Ok(())
    }

    fn keep(mut self, dropped: &Receiver<()>) {
        let (period, mut is_failing) = (Duration::from_secs(self.seconds) / 3, false);
        while dropped.recv_timeout(if is_failing { period.min(AGAIN) } else { period })
            == Err(RecvTimeoutError::Timeout)
        {
            let renewed = self.at_any_host(Self::renew);
            if let (false, Err(error)) = (std::mem::replace(&mut is_failing, renewed.is_err()), renewed) {
                log!(warn, %error, "cannot renew the server's lease");
            }
        }
        if let Err(error) = self.at_any_host(|this| this.ask("/v3/lease/revoke", &json!({ "ID": this.id })).map(drop)) {
            log!(warn, %error, "the server stays in etcd until its lease runs out");
        }
    }
}
