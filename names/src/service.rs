//! Where a name service is, and requests to it.

use std::io::Read;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ucrpc_rpc::cluster::{MAX_LIST, ResolveError};
use ureq::http::{Response, Uri};
use ureq::typestate::{WithBody, WithoutBody};
use ureq::{Agent, Body, RequestBuilder};

pub(crate) type Result<T, E = ResolveError> = std::result::Result<T, E>;

pub(crate) type Answer = Result<Response<Body>, ureq::Error>;

/// How long a request may take. The next host is then still asked within the default timeout of a call.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);

/// How long a request waits for changes. After that, a host that has vanished is noticed, and so is a channel that is gone.
pub(crate) const WATCH: Duration = Duration::from_secs(30);

pub(crate) struct Service {
    kind: &'static str,
    /// Requests go to the first.
    hosts: Vec<String>,
    /// As the user wrote it, without the first slash.
    pub(crate) path: String,
    query: String,
    /// A user and a password. No error and no log line has them.
    pub(crate) login: Option<(String, String)>,
    /// What the service gave for the login.
    pub(crate) token: Option<String>,
    agent: Agent,
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

impl Service {
    /// Parses `[user[:password]@]host[:port],../path[?query]`.
    pub(crate) fn parse(kind: &'static str, text: &str, usual_port: u16) -> Result<Self> {
        let bad = |what| ResolveError::new(format!("the name has {what}: write {kind}://host:{usual_port}/name"));
        let (text, query) = text.split_once('?').unwrap_or((text, ""));
        let (hosts, path) = text.split_once('/').filter(|(_, path)| !path.is_empty()).ok_or_else(|| bad("no path"))?;
        let (login, hosts) = hosts.rsplit_once('@').map_or((None, hosts), |(login, hosts)| (Some(login), hosts));
        let login = login.map(|login| login.split_once(':').unwrap_or((login, "")));
        let with_port = |host: &str| {
            let has_port = host.contains(':') && !host.ends_with(']');
            let host = if has_port { host.to_owned() } else { format!("{host}:{usual_port}") };
            let uri = format!("http://{host}/{path}?{query}");
            match uri.parse::<Uri>().ok().filter(|_| !uri.contains('#')) {
                Some(uri) if uri.port().is_some() && uri.host() != Some("") => Ok(host),
                Some(_) => Err(bad("a bad host or port")),
                None => Err(bad("a character that a URL cannot have")),
            }
        };
        // Neither a proxy nor a redirect may lead the login elsewhere.
        let config = Agent::config_builder().proxy(None).max_redirects(0).http_status_as_error(false);
        Ok(Self {
            kind,
            hosts: hosts.split(',').map(with_port).collect::<Result<_>>()?,
            path: path.to_owned(),
            query: if query.is_empty() { String::new() } else { format!("?{query}") },
            login: login.map(|(user, password)| (decode(user), decode(password))),
            token: None,
            agent: config.timeout_global(Some(PATIENCE)).timeout_connect(Some(PATIENCE)).build().into(),
        })
    }

    /// The name that the path stands for.
    pub(crate) fn name(&self) -> String {
        decode(&self.path)
    }

    /// The name as one segment of a path.
    pub(crate) fn segment(&self) -> String {
        utf8_percent_encode(&self.name(), NON_ALPHANUMERIC).to_string()
    }

    pub(crate) fn hosts(&self) -> usize {
        self.hosts.len()
    }

    /// A request with the user's query.
    pub(crate) fn get(&self, path: &str) -> RequestBuilder<WithoutBody> {
        self.agent.get(format!("http://{}{path}{}", self.hosts[0], self.query))
    }

    pub(crate) fn post(&self, path: &str) -> RequestBuilder<WithBody> {
        self.agent.post(format!("http://{}{path}", self.hosts[0]))
    }

    /// Turns to the next host. Returns the error with the name of the one that failed.
    pub(crate) fn give_up_host(&mut self, error: &ResolveError) -> ResolveError {
        let error = ResolveError::new(format!("{} at {}: {error}", self.kind, self.hosts[0]));
        self.hosts.rotate_left(1);
        self.token = None;
        error
    }
}

/// The body of a successful answer, as it arrives.
pub(crate) fn reader(answer: Answer) -> Result<impl Read> {
    let response = answer.map_err(ResolveError::new)?;
    let (status, reader) = (response.status(), response.into_body().into_reader());
    if status.is_success() {
        return Ok(reader);
    }
    let mut text = Vec::new();
    let _ = reader.take(200).read_to_end(&mut text);
    Err(ResolveError::new(format!("{status} {}", String::from_utf8_lossy(&text).trim())))
}

/// The whole body of a successful answer.
pub(crate) fn body(answer: Answer) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader(answer)?.take(MAX_LIST as u64 + 1).read_to_end(&mut bytes).map_err(ResolveError::new)?;
    if bytes.len() > MAX_LIST {
        return Err(ResolveError::new(format!("the answer has more than {MAX_LIST} bytes")));
    }
    Ok(bytes)
}
