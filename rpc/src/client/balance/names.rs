//! The names of clusters: each scheme has its resolver.

use super::dns::{self, Names};
use super::endpoint::{Endpoint, ResolveError, usable};
use super::file;
use super::resolver::{Resolver, watch};

/// Where a channel's servers come from.
pub(crate) enum Source {
    Fixed(Vec<Endpoint>),
    Changing(Box<dyn Resolver>),
}

fn entries(text: &str) -> Result<Vec<Endpoint>, ResolveError> {
    let list = usable(text.split(',').filter(|entry| !entry.trim().is_empty()).map(str::parse))?;
    if list.is_empty() { Err(ResolveError::new("the list has no server")) } else { Ok(list) }
}

/// What a name says, before anything is looked up.
#[derive(Debug, PartialEq)]
pub(super) enum Name {
    List(Vec<Endpoint>),
    Hosts(Vec<Endpoint>),
    File(std::path::PathBuf),
}

pub(super) fn parse(name: &str) -> Result<Name, ResolveError> {
    let (scheme, rest) = name.trim().split_once("://").unwrap_or_default();
    match scheme.to_ascii_lowercase().as_str() {
        "list" => entries(rest).map(Name::List),
        // gRPC writes `dns:///host:port`.
        "dns" | "dlist" => entries(rest.trim_start_matches('/')).map(Name::Hosts),
        "http" => {
            let host = rest.split('/').next().unwrap_or_default();
            let has_port = host.contains(':') && !host.ends_with(']');
            entries(&format!("{host}{}", if has_port { "" } else { ":80" })).map(Name::Hosts)
        }
        "file" => std::path::absolute(rest).map(Name::File).map_err(|_| ResolveError::new("file:// needs a path")),
        "etcd" | "consul" | "nacos" | "remotefile" => {
            Err(ResolveError::new(format!("{scheme}:// needs the crate ucrpc-names: use `ucrpc_names::cluster`")))
        }
        _ => name.parse().map(|only| Name::List(vec![only])).map_err(|error| {
            ResolveError::new(format!("a cluster is list://, dlist://, dns://, file:// or one address: {error}"))
        }),
    }
}

/// Starts to look for the servers of a name.
pub(crate) fn source(name: &str) -> Result<Source, ResolveError> {
    Ok(match parse(name)? {
        Name::List(list) => Source::Fixed(list),
        Name::Hosts(list) => Source::Changing(Box::new(watch(|feed| Names::new(list).follow(feed, dns::system)))),
        Name::File(path) => Source::Changing(Box::new(watch(move |feed| file::follow(&path, feed)))),
    })
}
