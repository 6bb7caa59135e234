//! Finds the servers of an ucrpc channel in etcd, Consul or Nacos.
//!
//! ```no_run
//! # use std::time::Duration;
//! const NAME: &str = "etcd://etcd1:2379,etcd2:2379/services/store";
//!
//! // A server is in the list until it drops this, or for 10 s after it dies.
//! let registration = ucrpc_names::register(NAME, "10.0.0.7:8000 zone=b", Duration::from_secs(10))?;
//!
//! // A client.
//! let channel = ucrpc_names::cluster(NAME)?.connect_lazy()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | name | servers |
//! |---|---|
//! | `etcd://[USER:PASSWORD@]HOSTS/PREFIX` | the values of the keys below `PREFIX/` |
//! | `consul://[TOKEN@]HOSTS/SERVICE[?dc=..&tag=..]` | the instances whose checks pass |
//! | `consul://SERVICE` | the same from the agent at `127.0.0.1:8500`, as in brpc |
//! | `nacos://[USER:PASSWORD@]HOSTS/SERVICE[?groupName=..&namespaceId=..]` | the instances that are enabled and healthy |
//! | `remotefile://HOSTS/PATH` | the lines of a page, fetched every 5 s |
//!
//! `HOSTS` is `host:port`, or several with commas, which are tried in turn. Special characters are written as in a URL:
//! `%40` for `@`. Each name has a thread. It speaks plain HTTP without a proxy, so use passwords only on a network that you
//! trust. While the name service is down, the channel keeps its servers.

#![forbid(unsafe_code)]

#[macro_use(log)]
extern crate ucrpc_transport;

mod consul;
mod etcd;
mod json;
mod nacos;
mod registration;
mod service;

use std::time::Duration;

use ucrpc_rpc::Channel;
use ucrpc_rpc::client::{Backoff, ChannelBuilder};
use ucrpc_rpc::cluster::{Feed, ResolveError, parse_list, watch};

pub use self::registration::{Registration, register};
use self::service::{Result, Service};

/// The pauses after failures. They stay short, so that a change is seen within a second after a restart.
const AGAIN: Backoff = Backoff { first: Duration::from_millis(50), max: Duration::from_millis(500), jitter: 0.5 };

/// As [`Channel::cluster`], and also for the names of this crate.
///
/// # Errors
///
/// If one of this crate's names has a mistake.
pub fn cluster(name: impl AsRef<str>) -> Result<ChannelBuilder, ResolveError> {
    let name = name.as_ref().trim();
    let (scheme, rest) = name.split_once("://").unwrap_or_default();
    Ok(match scheme.to_ascii_lowercase().as_str() {
        "etcd" => follow(etcd::service(rest)?, etcd::look),
        "consul" => follow(consul::service(rest)?, consul::looker()),
        "nacos" => follow(Service::parse("nacos", rest, 8848)?, nacos::looker()),
        "remotefile" => follow(Service::parse("remotefile", rest.trim_start_matches("http://"), 80)?, fetch_file),
        _ => Channel::cluster(name),
    })
}

/// Calls `look` until the channel is gone. It sends the lists, and returns the time until the next look.
fn follow(
    mut service: Service,
    mut look: impl FnMut(&mut Service, &Feed) -> Result<Duration> + Send + 'static,
) -> ChannelBuilder {
    Channel::with_resolver(watch(move |feed| {
        let (mut pause, mut failures) = (Duration::ZERO, 0_u32);
        while feed.wait(pause) {
            match look(&mut service, feed) {
                Ok(next) => (pause, failures) = (next, 0),
                Err(error) => {
                    let error = service.give_up_host(&error);
                    failures = failures.saturating_add(1);
                    pause = AGAIN.delay(failures);
                    // Calls that wait for the first list fail with this, so the other hosts get their turn first.
                    if failures as usize >= service.hosts() {
                        feed.send(Err(error));
                    }
                }
            }
        }
    }))
}

fn fetch_file(service: &mut Service, feed: &Feed) -> Result<Duration> {
    feed.send(parse_list(&service::body(service.get(&format!("/{}", service.path)).call())?));
    Ok(Duration::from_secs(5))
}

/// Gives bytes to each parser of this crate, for the fuzz target. Returns how many servers they found.
#[doc(hidden)]
pub fn parse_with_all(bytes: &[u8]) -> usize {
    drop(consul::service(&String::from_utf8_lossy(bytes)));
    let mut keys = etcd::Keys::default();
    let lists = [
        consul::parse(bytes),
        nacos::parse(bytes).map(|(list, _)| list),
        etcd::Keys::of_range(bytes).and_then(|(keys, _)| keys.list()),
        keys.apply(bytes).and_then(|_| keys.list()),
        etcd::entry(bytes).map(|only| vec![only]),
    ];
    lists.iter().flatten().map(Vec::len).sum()
}
