//! Consul: a blocking query for the instances of a service whose checks pass.

use std::time::Duration;

use serde::Deserialize;
use ucrpc_rpc::cluster::{Endpoint, Feed, usable};

use crate::json;
use crate::service::{PATIENCE, Result, Service, WATCH, body};

/// The least time between two queries. While a service changes all the time, none of them blocks.
const PACE: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Instance {
    node: Place,
    service: Place,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Place {
    address: String,
    port: i64,
    tags: Option<Vec<String>>,
    weights: Option<Weights>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u32,
}

pub(crate) fn service(text: &str) -> Result<Service> {
    let has_host = text.split('?').next().is_some_and(|name| name.contains(['/', ':', '@']));
    Service::parse("consul", &format!("{}{text}", if has_host { "" } else { "127.0.0.1/" }), 8500)
}

pub(crate) fn parse(bytes: &[u8]) -> Result<Vec<Endpoint>> {
    usable(json::parse::<Vec<Instance>>(bytes)?.into_iter().map(|Instance { node, service }| {
        let host = if service.address.is_empty() { node.address } else { service.address };
        let tag = service.tags.into_iter().flatten().next().unwrap_or_default();
        json::endpoint(&host, service.port, &tag, service.weights.map_or(1, |weights| weights.passing))
    }))
}

pub(crate) fn looker() -> impl FnMut(&mut Service, &Feed) -> Result<Duration> {
    let mut index = 0_u64;
    move |service, feed| {
        // After a failure, the next query does not block.
        let known = std::mem::take(&mut index);
        let path = format!("/v1/health/service/{}", service.segment());
        let mut request = service.get(&path).query("stale", "").query("passing", "true");
        if known > 0 {
            request = request.query("index", known.to_string()).query("wait", format!("{}s", WATCH.as_secs()));
            // Consul waits up to a sixteenth longer.
            request = request.config().timeout_global(Some(WATCH + WATCH / 16 + PATIENCE)).build();
        }
        if let Some((token, _)) = &service.login {
            request = request.header("X-Consul-Token", token);
        }
        let answer = request.call();
        let header = answer.as_ref().ok().and_then(|response| response.headers().get("X-Consul-Index"));
        let latest = header.and_then(|header| header.to_str().ok()?.parse::<u64>().ok());
        feed.send(Ok(parse(&body(answer)?)?));
        // An index that falls back means that Consul has lost its state.
        index = latest.map(|latest| latest.max(1)).filter(|latest| *latest >= known).unwrap_or(0);
        Ok(PACE)
    }
}

#[cfg(test)]
mod tests {
    use ucrpc_rpc::cluster::ResolveError;

    #[test]
    fn a_name_without_a_host_means_the_local_agent() {
        let mut service = super::service("store?dc=a/b").unwrap();
        assert_eq!(service.name(), "store");
        assert_eq!(service.give_up_host(&ResolveError::new("x")).to_string(), "consul at 127.0.0.1:8500: x");
    }
}
