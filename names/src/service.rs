//! Requests to the hosts of a name service, and what happens when they fail.

use std::cell::Cell;
use std::io::Read;
use std::time::Duration;

use tracing::level_filters::LevelFilter;
use ucrpc_rpc::client::Backoff;
use ucrpc_rpc::cluster::{Endpoint, MAX_LIST, ResolveError};
use ureq::http::Response;
use ureq::typestate::{WithBody, WithoutBody};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{Connector, TcpConnector};
use ureq::{Agent, Body, RequestBuilder};

use crate::name::{Kind, Name, encode};
use crate::tls::{self, Secure};

pub(crate) type Result<T, E = ResolveError> = std::result::Result<T, E>;

pub(crate) type Answer = Result<Response<Body>, ureq::Error>;

/// How long a host may be silent. The next host is then still asked within the default timeout of a call.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);

/// How long an answer that keeps arriving may take, and how long a request waits for changes.
pub(crate) const WATCH: Duration = Duration::from_secs(30);

/// The longest answer that is read as a whole. It has room for 1.6 kB about each server of the longest list.
pub(crate) const MAX_ANSWER: usize = 4 * MAX_LIST;

/// Why a request has failed, as far as that decides how soon to try again.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Trouble {
    #[default]
    Down,
    /// The host answers, but has lost its leader.
    Stale,
    /// The host does not accept the login. Checking a password takes it a tenth of a second.
    Refused,
}

pub(crate) struct Service {
    pub(crate) name: Name,
    /// What the service gave for the login.
    pub(crate) token: Option<String>,
    /// Why the latest request has failed.
    pub(crate) trouble: Cell<Trouble>,
    /// A list from a host that may be out of date. It is used if no host has a better one.
    pub(crate) stale: Option<Vec<Endpoint>>,
    pub(crate) agent: Agent,
    /// How long a host may be silent, until all have failed.
    pub(crate) base_patience: Duration,
    /// A host has answered a request, so the scheme of the name is right.
    has_answered: Cell<bool>,
    /// The host that gets the requests.
    current: usize,
    /// The latest error of each host since the last success.
    errors: Vec<Option<ResolveError>>,
    /// Failures in a row, and those among them in which a host has answered.
    failures: u32,
    refusals: u32,
}

/// Runs code that sends or receives passwords and tokens. At the level `trace`, ureq logs all bytes that pass through it, and a
/// subscriber of `tracing` usually takes those lines, too.
pub(crate) fn quietly<T>(run: impl FnOnce() -> T) -> T {
    if LevelFilter::current() == LevelFilter::TRACE {
        return tracing::dispatcher::with_default(&tracing::Dispatch::none(), run);
    }
    run()
}

/// Reads the body of an answer to its end.
pub(crate) fn read_whole(body: impl Read) -> Result<Vec<u8>> {
    let (mut reader, mut bytes) = (body.take(MAX_ANSWER as u64 + 1), Vec::new());
    quietly(|| reader.read_to_end(&mut bytes)).map_err(ResolveError::new)?;
    if bytes.len() > MAX_ANSWER {
        return Err(ResolveError::new(format!("the answer has more than {MAX_ANSWER} bytes")));
    }
    Ok(bytes)
}

impl Service {
    pub(crate) fn new(mut name: Name) -> Result<Self> {
        let connector = ().chain(TcpConnector::default()).chain(Secure(tls::settings(&mut name)?));
        // Neither a proxy nor a redirect may lead the login elsewhere.
        let config = Agent::config_builder().proxy(None).max_redirects(0).http_status_as_error(false);
        Ok(Self {
            agent: Agent::with_parts(config.build(), connector, DefaultResolver::default()),
            errors: vec![None; name.hosts.len()],
            name,
            token: None,
            trouble: Cell::default(),
            stale: None,
            base_patience: PATIENCE,
            has_answered: Cell::new(false),
            current: 0,
            failures: 0,
            refusals: 0,
        })
    }

    pub(crate) fn of_etcd(name: &str) -> Result<Self> {
        match Name::parse(name)? {
            Some(name) if name.kind == Kind::Etcd => Self::new(name),
            _ => Err(ResolveError::new("servers register only under etcd:// names, and elections need those too")),
        }
    }

    pub(crate) fn has_other_hosts(&self) -> bool {
        self.name.hosts.len() > 1
    }

    /// How long a host may be silent. It grows while all hosts fail, because they may only be slow.
    pub(crate) fn patience(&self) -> Duration {
        self.base_patience * (1 + self.failures / self.name.hosts.len() as u32).min(4)
    }

    fn url(&self, path: &str) -> String {
        format!("{}://{}{path}", if self.name.has_tls { "https" } else { "http" }, self.name.hosts[self.current])
    }

    fn limited<B>(&self, request: RequestBuilder<B>, silence: Duration, total: Duration) -> RequestBuilder<B> {
        let patience = Some(self.patience());
        let config = request.config().timeout_resolve(patience).timeout_connect(patience).timeout_per_write(patience);
        config.timeout_per_read(Some(silence)).timeout_global(Some(total)).build()
    }

    /// A request with the user's query, whose answer the host may hold back for the time `wait`.
    pub(crate) fn get(&self, path: &str, wait: Duration) -> RequestBuilder<WithoutBody> {
        let query = if self.name.query.is_empty() { String::new() } else { format!("?{}", self.name.query.join("&")) };
        self.limited(self.agent.get(self.url(path) + &query), wait + self.patience(), wait + WATCH)
    }

    /// A request whose answer takes at most [`WATCH`]. A read of it fails after `silence`, and may then be repeated.
    pub(crate) fn post(&self, path: &str, silence: Duration) -> RequestBuilder<WithBody> {
        self.limited(self.agent.post(self.url(path)), silence, WATCH)
    }

    /// Text from outside without passwords and tokens. An error page may quote the request.
    fn censor(&self, text: &str) -> String {
        let secrets = self.name.secrets().chain(self.token.clone()).filter(|secret| secret.len() > 2);
        secrets.fold(text.to_owned(), |text, secret| text.replace(&secret, "***").replace(&encode(&secret), "***"))
    }

    /// The body of a successful answer, as it arrives.
    pub(crate) fn reader(&self, answer: Answer) -> Result<impl Read + use<>> {
        let with_tls = || format!("; if it expects TLS, write {}+https://", self.name.kind.scheme());
        let response = answer.map_err(|error| {
            let text = self.censor(&error.to_string());
            let is_cut =
                matches!(error, ureq::Error::Protocol(_)) || text.contains("disconnected") || text.contains("reset");
            let hint =
                if is_cut && !self.name.has_tls && !self.has_answered.get() { with_tls() } else { String::new() };
            ResolveError::new(text.trim_start_matches("io: ").to_owned() + &hint)
        })?;
        let (status, reader) = (response.status(), response.into_body().into_reader());
        if status.is_success() {
            self.has_answered.set(true);
            return Ok(reader);
        }
        let mut text = Vec::new();
        let _ = quietly(|| reader.take(16 << 10).read_to_end(&mut text));
        let text: String = self.censor(String::from_utf8_lossy(&text).trim()).chars().take(200).collect();
        if [401, 403].contains(&status.as_u16()) || text.contains("authentication failed") {
            self.trouble.set(Trouble::Refused);
        }
        let hint = match status.as_u16() {
            404 if self.name.kind == Kind::Etcd => {
                "; etcd needs version 3.4 or later, and `enable-grpc-gateway: true` in its configuration file"
                    .to_owned()
            }
            400 if !self.name.has_tls && text.contains("HTTPS") => with_tls(),
            400 if self.name.login.is_none() && text.contains("user name is empty") => {
                "; write etcd://USER:PASSWORD@HOSTS/PREFIX".to_owned()
            }
            403 if self.name.kind == Kind::Etcd => {
                "; the user must be allowed to read the keys below the prefix, and a server's also to write them"
                    .to_owned()
            }
            _ => String::new(),
        };
        Err(ResolveError::new(format!("{status} {text}{hint}")))
    }

    /// The whole body of a successful answer.
    pub(crate) fn body(&self, answer: Answer) -> Result<Vec<u8>> {
        read_whole(self.reader(answer)?)
    }

    pub(crate) fn succeed(&mut self) {
        (self.failures, self.refusals, self.stale) = (0, 0, None);
        self.errors.fill(None);
        self.trouble.take();
    }

    /// Turns to the next host. Returns how long to pause before it is asked.
    pub(crate) fn give_up_host(&mut self, error: &ResolveError) -> Duration {
        let host = match self.name.is_ambiguous {
            true => format!("host {} (in a login, write %2F for /)", self.current + 1),
            false => self.name.hosts[self.current].clone(),
        };
        let error =
            ResolveError::new(format!("{} at {host}: {}", self.name.kind.scheme(), self.censor(&error.to_string())));
        if self.failures == 0 && self.has_other_hosts() {
            log!(info, %error, "the next host of the name service is asked");
        }
        self.errors[self.current] = Some(error);
        self.current = (self.current + 1) % self.errors.len();
        self.token = None;
        let trouble = self.trouble.take();
        self.failures = self.failures.saturating_add(1);
        self.refusals = self.refusals.saturating_add((trouble != Trouble::Down).into());
        let (longest, failures) = match trouble {
            _ if self.failure().is_none() => return Duration::ZERO,
            // A change is then seen within a second after a restart.
            Trouble::Down => (Duration::from_millis(500), self.failures),
            Trouble::Stale => (Duration::from_secs(3), self.refusals),
            Trouble::Refused => (Duration::from_secs(30), self.refusals),
        };
        Backoff { first: Duration::from_millis(50), max: longest, jitter: 0.5 }.delay(failures)
    }

    /// The errors of all hosts, if all have failed. Their order is fixed, so that a channel logs a lasting failure only once.
    pub(crate) fn failure(&self) -> Option<ResolveError> {
        let all: Option<Vec<_>> = self.errors.iter().map(|error| Some(error.as_ref()?.to_string())).collect();
        Some(ResolveError::new(all?.join("; ")))
    }

    /// Tries each host once, until one succeeds. Otherwise returns their errors, and how long to pause.
    pub(crate) fn at_any_host<T>(
        &mut self,
        mut act: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<T, (ResolveError, Duration)> {
        self.errors.fill(None);
        self.failures = 0;
        loop {
            let pause = match act(self) {
                Ok(done) => {
                    self.succeed();
                    return Ok(done);
                }
                Err(error) => self.give_up_host(&error),
            };
            if let Some(error) = self.failure() {
                return Err((error, pause));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_suggests_tls_only_until_a_host_has_answered() {
        let service = Service::of_etcd("etcd://127.0.0.1:2379/echo").unwrap();
        let reset = || service.body(Err(ureq::Error::Io(std::io::ErrorKind::ConnectionReset.into()))).unwrap_err();
        assert!(reset().to_string().contains("write etcd+https://"));

        service.body(Ok(Response::new(Body::builder().data("{}")))).unwrap();
        assert_eq!(reset().to_string(), "connection reset");
    }
}
