//! A lease in etcd, which removes its keys unless it is renewed.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::{Value, json};
use ucrpc_rpc::cluster::ResolveError;

use crate::etcd::{self, Header};
use crate::json;
use crate::service::{Result, Service, read_whole};

/// The longest time between two renewals, however long the lease is.
pub(crate) const MAX_PERIOD: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Deserialize)]
pub(crate) struct Lease {
    #[serde(rename = "ID", deserialize_with = "json::quoted")]
    pub(crate) id: i64,
}

impl Lease {
    pub(crate) fn grant(service: &mut Service, ttl: Duration) -> Result<Self> {
        json::parse(&etcd::ask(service, "/v3/lease/grant", &json!({ "TTL": ttl.as_secs() }))?)
    }

    /// Writes a key that lasts as long as the lease. `key` is in base64.
    pub(crate) fn put(self, service: &mut Service, key: &str, value: &str) -> Result<()> {
        let message = json!({ "key": key, "value": BASE64_STANDARD.encode(value), "lease": self.id.to_string() });
        etcd::ask(service, "/v3/kv/put", &message).map(drop)
    }

    /// Returns `None` if the lease is gone.
    pub(crate) fn renew(self, service: &mut Service) -> Result<Option<Renewal>> {
        // This is a stream, so an error that asks for a login may come in the body of a successful answer.
        let read = |answer| Renewal::parse(&read_whole(answer)?);
        etcd::send(service, "/v3/lease/keepalive", &json!({ "ID": self.id.to_string() }), service.patience(), read)
    }

    /// Removes the lease and its keys, unless they are gone already.
    pub(crate) fn revoke(self, service: &mut Service) -> Result<()> {
        match etcd::ask(service, "/v3/lease/revoke", &json!({ "ID": self.id.to_string() })) {
            Err(error) if !error.to_string().contains("lease not found") => Err(error),
            _ => Ok(()),
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct Renewal {
    #[serde(default)]
    pub(crate) header: Header,
    /// The lease's time to live. It is more than was asked for if that is below etcd's minimum.
    #[serde(rename = "TTL", default, deserialize_with = "json::quoted")]
    seconds: i64,
}

impl Renewal {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Option<Self>> {
        #[derive(Deserialize)]
        struct Line {
            result: Option<Renewal>,
            #[serde(default)]
            error: Value,
        }

        let Line { result, error } = json::parse(bytes)?;
        let renewal = result.ok_or_else(|| ResolveError::new(format!("the renewal has failed: {error}")))?;
        Ok((renewal.seconds > 0).then_some(renewal))
    }

    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_secs(self.seconds.unsigned_abs())
    }
}

/// etcd counts a lease in whole seconds.
pub(crate) fn whole_seconds(ttl: Duration) -> Duration {
    Duration::from_secs(ttl.as_secs().max(1))
}
