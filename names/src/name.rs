//! What the name of a cluster says about its name service.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ucrpc_rpc::cluster::ResolveError;
use ucrpc_transport::__private::Locator;
use ureq::http::Uri;

/// It has what brpc's flags `-nacos_address`, `-nacos_username` and `-nacos_password` have.
const NACOS_ADDRESS: &str = "UCRPC_NACOS_ADDRESS";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Etcd,
    Consul,
    Nacos,
    RemoteFile,
}

impl Kind {
    pub(crate) fn scheme(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Consul => "consul",
            Self::Nacos => "nacos",
            Self::RemoteFile => "remotefile",
        }
    }

    fn usual_port(self, has_tls: bool) -> u16 {
        match (self, has_tls) {
            (Self::Etcd, _) => 2379,
            (Self::Consul, false) => 8500,
            (Self::Consul, true) => 8501,
            (Self::Nacos, _) => 8848,
            (Self::RemoteFile, false) => 80,
            (Self::RemoteFile, true) => 443,
        }
    }
}

/// It has no `Debug`, because it holds passwords.
pub(crate) struct Name {
    pub(crate) kind: Kind,
    pub(crate) has_tls: bool,
    /// Each has a port.
    pub(crate) hosts: Vec<String>,
    /// As the user wrote it, without the first slash.
    pub(crate) path: String,
    /// The parts of the query, as the user wrote them.
    pub(crate) query: Vec<String>,
    /// A user and a password, or a token and nothing.
    pub(crate) login: Option<(String, String)>,
    /// The hosts may really be the start of a login that has a `/` without an escape, so no error may show them.
    pub(crate) is_ambiguous: bool,
}

/// The token for Consul in the environment.
pub(crate) fn inherited_token() -> Option<String> {
    std::env::var("CONSUL_HTTP_TOKEN").ok().map(|token| token.trim().to_owned())
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Text as one segment of a path, or as a value in a query.
pub(crate) fn encode(text: &str) -> String {
    const SPECIAL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(text, SPECIAL).to_string()
}

fn value_of<'a>(pair: &'a str, key: &str) -> Option<&'a str> {
    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
    (name == key).then_some(value)
}

/// Turns brpc's `serviceName=a&groupName=b` into a name with hosts. Returns also whether they have TLS.
fn nacos_of_brpc(query: &str) -> Result<Option<(String, bool)>, ResolveError> {
    let service = query.split('&').find_map(|pair| pair.strip_prefix("serviceName="));
    let Some(service) = service.filter(|_| !query.contains('/')) else { return Ok(None) };
    let text = format!("the name has no host: set {NACOS_ADDRESS}=host:8848, or write nacos://host:8848/name");
    let address = std::env::var(NACOS_ADDRESS).map_err(|_| ResolveError::new(text))?;
    let (scheme, hosts) =
        Locator::split(address.trim()).map_or(("", address.trim()), |it| (it.written_scheme, it.rest));
    let rest: Vec<_> = query.split('&').filter(|pair| !pair.starts_with("serviceName=")).collect();
    Ok(Some((format!("{}/{service}?{}", hosts.trim_end_matches('/'), rest.join("&")), scheme == "https")))
}

impl Name {
    /// Returns `None` if the scheme is not one of this crate's.
    pub(crate) fn parse(name: &str) -> Result<Option<Self>, ResolveError> {
        let (scheme, rest) = Locator::split(name.trim()).map_or_default(|it| (it.scheme(), it.rest));
        let (kind, has_tls) = match scheme.strip_suffix("+https").map_or((&*scheme, false), |plain| (plain, true)) {
            ("etcd", has_tls) => (Kind::Etcd, has_tls),
            ("consul", has_tls) => (Kind::Consul, has_tls),
            ("nacos", has_tls) => (Kind::Nacos, has_tls),
            ("remotefile", has_tls) => (Kind::RemoteFile, has_tls),
            _ => return Ok(None),
        };
        let has_host = rest.split('?').next().is_some_and(|name| name.contains(['/', ':', '@']));
        let (rest, asks_for_tls) = match kind {
            Kind::Consul if !has_host => (format!("127.0.0.1/{rest}"), false),
            Kind::Nacos => nacos_of_brpc(rest)?.unwrap_or_else(|| (rest.to_owned(), false)),
            Kind::RemoteFile => match rest.strip_prefix("https://") {
                Some(rest) => (rest.to_owned(), true),
                None => (rest.trim_start_matches("http://").to_owned(), false),
            },
            _ => (rest.to_owned(), false),
        };
        Self::of_parts(kind, has_tls || asks_for_tls, &rest).map(Some)
    }

    /// Parses `[user[:password]@]host[:port],../path[?query]`.
    fn of_parts(kind: Kind, has_tls: bool, text: &str) -> Result<Self, ResolveError> {
        let (scheme, usual_port) = (kind.scheme(), kind.usual_port(has_tls));
        let escapes = if text.contains('@') { ", and in a login %2F for / and %3F for ?" } else { "" };
        let bad =
            |what| ResolveError::new(format!("the name has {what}: write {scheme}://host:{usual_port}/name{escapes}"));
        let (front, query) = text.split_once('?').unwrap_or((text, ""));
        let (hosts, path) = front.split_once('/').filter(|(_, path)| !path.is_empty()).ok_or_else(|| bad("no path"))?;
        let is_ambiguous = text[hosts.len()..]
            .split_once('@')
            .is_some_and(|(_, after)| after.contains('/') && !after.starts_with('@'));
        let (login, hosts) = hosts.rsplit_once('@').map_or((None, hosts), |(login, hosts)| (Some(login), hosts));
        let login = login.map(|login| login.split_once(':').unwrap_or((login, "")));
        // The options for TLS are not sent, and their paths may have any characters.
        let sent: Vec<_> = query.split('&').filter(|pair| !pair.starts_with("tls_")).collect();
        let with_port = |host: &str| {
            let has_port = host.contains(':') && !host.ends_with(']');
            let host = if has_port { host.to_owned() } else { format!("{host}:{usual_port}") };
            let uri = format!("http://{host}/{path}?{}", sent.join("&"));
            match uri.parse::<Uri>().ok().filter(|_| !uri.contains('#')) {
                Some(uri) if uri.port().is_some() && uri.host() != Some("") => Ok(host),
                Some(_) => Err(bad("a bad host or port")),
                None => Err(bad("a character that a URL cannot have")),
            }
        };
        Ok(Self {
            kind,
            has_tls,
            hosts: hosts.split(',').map(with_port).collect::<Result<_, _>>()?,
            path: path.to_owned(),
            query: query.split('&').filter(|pair| !pair.is_empty()).map(str::to_owned).collect(),
            login: login.map(|(user, password)| (decode(user), decode(password))),
            is_ambiguous,
        })
    }

    /// The name of the service, which the path stands for.
    pub(crate) fn service(&self) -> String {
        decode(&self.path)
    }

    /// The value of an option in the query.
    pub(crate) fn option(&self, key: &str) -> Option<String> {
        self.query.iter().find_map(|pair| value_of(pair, key)).map(decode)
    }

    /// As [`Self::option`], and the name service does not get it.
    pub(crate) fn take(&mut self, key: &str) -> Option<String> {
        let value = self.option(key);
        self.query.retain(|pair| value_of(pair, key).is_none());
        value
    }

    /// The passwords and tokens in the name.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = String> {
        let login = self.login.clone().map(|(user, password)| if self.kind == Kind::Consul { user } else { password });
        let options = ["token", "accessToken", "password"].map(|key| self.option(key));
        login.into_iter().chain(options.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::Name;

    #[test]
    fn hosts_and_ports_have_defaults() {
        for (name, host, has_tls, service) in [
            ("consul://store?dc=a/b", "127.0.0.1:8500", false, "store"),
            ("consul+https://store?tls_ca=/a b", "127.0.0.1:8501", true, "store"),
            ("ETCD+HTTPS://[::1]//a%20b", "[::1]:2379", true, "/a b"),
            ("nacos://a/g@@b?contextPath=/", "a:8848", false, "g@@b"),
            ("remotefile://https://a/b", "a:443", true, "b"),
        ] {
            let name = Name::parse(name).unwrap().unwrap();
            assert_eq!((&*name.hosts[0], name.has_tls, &*name.service()), (host, has_tls, service));
            assert!(!name.is_ambiguous);
        }
    }
}
