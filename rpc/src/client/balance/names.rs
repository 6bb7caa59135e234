//! The names of clusters: each scheme has its resolver.

use ucrpc_transport::__private::Locator;

use super::dns::{Names, System};
use super::endpoint::{Endpoint, ResolveError, written};
use super::file;
use super::resolver::{Resolver, shared_watch};

/// Where a channel's servers come from.
pub(crate) enum Source {
    Fixed(Vec<Endpoint>),
    Changing(Box<dyn Resolver>),
    /// Its lists may come from a stale cache.
    Dns(Box<dyn Resolver>),
}

fn entries(text: &str) -> Result<Vec<Endpoint>, ResolveError> {
    let entries = (1..).zip(text.split(',')).filter(|(_, entry)| !entry.trim().is_empty());
    let list = written("entry", entries.map(|(number, entry)| (number, entry.parse())))?;
    if list.is_empty() { Err(ResolveError::new("the list has no server")) } else { Ok(list) }
}

/// What a name says, before anything is looked up.
#[derive(Debug, PartialEq)]
pub(super) enum Name {
    List(Vec<Endpoint>),
    Hosts(Vec<Endpoint>),
    File(std::path::PathBuf),
}

/// The scheme in lower case, and the rest. gRPC also writes names without slashes, but `dns:8000` is a host and its port.
fn split(name: &str) -> (String, &str) {
    let is_grpcs = |(scheme, rest): &(&str, &str)| ["dns", "ipv4", "ipv6"].contains(scheme) && rest.contains(':');
    let short = name.trim().split_once(':').filter(|parts| is_grpcs(parts) && !parts.1.starts_with("//"));
    let short = short.filter(|_| name.parse::<Endpoint>().is_err());
    let (scheme, rest) =
        short.or(Locator::split(name.trim()).map(|it| (it.written_scheme, it.rest))).unwrap_or_default();
    (scheme.to_ascii_lowercase(), rest)
}

/// Returns true if the name promises that the servers are reached with TLS.
pub(crate) fn needs_tls(name: &str) -> bool {
    split(name).0 == "https"
}

pub(super) fn parse(name: &str) -> Result<Name, ResolveError> {
    let (scheme, rest) = split(name);
    let has_login = rest.split([' ', '/']).next().is_some_and(|host| host.contains('@'));
    let no_login =
        || ResolveError::new("a cluster is list://, dlist://, dns://, file:// or one address, without a login");
    match scheme.as_str() {
        // An error would quote a part of the name, which may be a part of a password.
        "http" | "https" | "redis" | "dns" if has_login => Err(no_login()),
        "list" => entries(rest).map(Name::List),
        "ipv4" | "ipv6" => entries(rest.trim_start_matches('/')).map(Name::List),
        // gRPC writes `dns:///host:port`, and may name a server between the slashes.
        "dns" | "dlist" => entries(rest.trim_start_matches('/')).map(Name::Hosts).map_err(|error| {
            let has_server =
                rest.split_once('/').is_some_and(|(server, host)| !server.is_empty() && !host.starts_with('/'));
            let text = "only the system's name servers can be asked: write dns://host:port";
            if has_server { ResolveError::new(text) } else { error }
        }),
        // In brpc, these three only look up the host.
        "http" | "https" | "redis" => {
            let host = rest.split('/').next().unwrap_or_default();
            let has_port = host.contains(':') && !host.ends_with(']');
            let usual_port = if scheme == "https" { ":443" } else { ":80" };
            entries(&format!("{host}{}", if has_port { "" } else { usual_port })).map(Name::Hosts)
        }
        "file" => std::path::absolute(rest).map(Name::File).map_err(|_| ResolveError::new("file:// needs a path")),
        _ if ["etcd", "consul", "nacos", "remotefile"].contains(&scheme.trim_end_matches("+https")) => {
            Err(ResolveError::new(format!("{scheme}:// needs the crate ucrpc-names: use `ucrpc_names::cluster`")))
        }
        _ => match name.parse() {
            Ok(only) => written("entry", [(1, Ok(only))].into_iter()).map(Name::List),
            Err(_) if name.contains('@') => Err(no_login()),
            Err(error) => Err(ResolveError::new(format!(
                "a cluster is list://, dlist://, dns://, file:// or one address: {error}"
            ))),
        },
    }
}

/// Starts to look for the servers of a name, unless another channel does so already.
pub(crate) fn source(name: &str) -> Result<Source, ResolveError> {
    Ok(match parse(name)? {
        Name::List(list) => Source::Fixed(list),
        Name::Hosts(list) => {
            let key = format!("dns {list:?}");
            Source::Dns(Box::new(shared_watch(key, false, |feed| Names::new(list).follow(feed, &mut System), || {})))
        }
        Name::File(path) => {
            let key = format!("file {path:?}");
            Source::Changing(Box::new(shared_watch(key, false, move |feed| file::follow(&path, feed), || {})))
        }
    })
}
