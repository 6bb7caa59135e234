//! Keeps a server in etcd, under a lease.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use ucrpc_rpc::cluster::{Endpoint, ResolveError};

use crate::name::{Kind, Name};
use crate::service::{Result, Service, Trouble};
use crate::{etcd, json};

/// The least pause after etcd could not be reached, unless the lease is very short.
const AGAIN: Duration = Duration::from_millis(500);

/// The longest time between two checks of the entry, however long its lease is.
const MAX_PERIOD: Duration = Duration::from_secs(5);

/// A server's entry in etcd. Drop it before the server stops: that removes the entry, and blocks until etcd has answered, or
/// for a few seconds.
#[derive(Debug)]
#[must_use = "dropping it removes the server from etcd"]
pub struct Registration(Option<(Sender<()>, JoinHandle<()>)>);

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
    let name = Name::parse(name)?.filter(|name| name.kind == Kind::Etcd);
    let mut service =
        Service::new(name.ok_or_else(|| ResolveError::new("servers register only under etcd:// names"))?)?;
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
        may_read: true,
    };
    service.at_any_host(|service| lease.renew(service)).map_err(|(error, _)| error)?;
    let (alive, dropped) = mpsc::channel();
    let thread =
        std::thread::Builder::new().name("ucrpc-lease".to_owned()).spawn(move || lease.keep(service, &dropped));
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
    key: String,
    value: String,
    seconds: u64,
    id: Option<Value>,
    /// etcd has refused no check of the key. A user may be allowed only to write.
    may_read: bool,
}

fn ask(service: &mut Service, path: &str, message: &Value) -> Result<Value> {
    json::parse(&etcd::ask(service, path, message)?)
}

impl Lease {
    fn renew(&mut self, service: &mut Service) -> Result<()> {
        let id = match self.id.clone() {
            // The answer has no `TTL` if the lease is gone.
            Some(id) if ask(service, "/v3/lease/keepalive", &json!({ "ID": id }))?["result"]["TTL"].is_string() => {
                if !self.is_deleted(service)? {
                    return Ok(());
                }
                log!(warn, "the server's key was deleted from etcd, so it is entered again");
                id
            }
            lost => {
                let granted = ask(service, "/v3/lease/grant", &json!({ "TTL": self.seconds }))?;
                if lost.is_some() {
                    log!(warn, "the server's lease in etcd has run out, so it is entered again");
                }
                granted.get("ID").cloned().ok_or_else(|| ResolveError::new("the answer has no lease"))?
            }
        };
        ask(service, "/v3/kv/put", &json!({ "key": self.key, "value": self.value, "lease": id }))?;
        self.id = Some(id);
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
        let period = (Duration::from_secs(self.seconds) / 3).min(MAX_PERIOD);
        let mut again = None;
        while dropped.recv_timeout(again.unwrap_or(period)) == Err(RecvTimeoutError::Timeout) {
            let failure = service.at_any_host(|service| self.renew(service)).err();
            if let (None, Some((error, _))) = (again, &failure) {
                log!(warn, %error, "cannot renew the server's lease");
            }
            again = failure.map(|(_, pause)| pause.max(period.min(AGAIN)));
        }
        if let Err((error, _)) =
            service.at_any_host(|service| ask(service, "/v3/lease/revoke", &json!({ "ID": self.id })))
        {
            log!(warn, %error, "the server stays in etcd until its lease runs out");
        }
    }
}
