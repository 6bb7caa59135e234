//! Reads certificates and keys, and notices when their files change.
//!
//! There is no timer: whoever needs the configuration looks at the files first. It compares their contents, because
//! Kubernetes replaces links, and other tools keep the time of a file.

use std::{
    any::Any,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    sync::{Arc, MutexGuard},
    time::{Duration, Instant, SystemTime},
};

use super::{
    configs::{Authorities, Configs, provider},
    own::{Own, Roles},
    pem::{Pem, invalid},
};
use crate::{
    Error, ErrorKind, Result,
    error::ErrorExt,
    lock::Mutex,
    tls::{Keys, Session},
};

/// How long one look at the files counts.
const FRESH: Duration = Duration::from_secs(1);

/// Longest file, bytes. All public authorities together have 220 kB.
const MAX_FILE: u64 = 4 << 20;

#[derive(Clone)]
pub(super) enum Source {
    File(PathBuf),
    Text(Arc<[u8]>),
}

impl Source {
    pub(super) fn file(path: &Path) -> Self {
        // The program may change its working directory later.
        Self::File(std::path::absolute(path).unwrap_or_else(|_| path.to_owned()))
    }

    fn read(&self) -> Result<Pem> {
        let path = match self {
            Self::Text(text) => return Ok(Pem { name: "the PEM text".to_owned(), bytes: text.to_vec() }),
            Self::File(path) => path,
        };
        let (name, mut text) = (path.display().to_string(), Vec::new());
        let failed = |why: String| Error::new(ErrorKind::Invalid, format!("cannot read {name}: {why}"));
        match File::open(path).and_then(|file| file.take(MAX_FILE + 1).read_to_end(&mut text)) {
            Ok(len) if len as u64 > MAX_FILE => Err(failed(format!("it has more than {MAX_FILE} bytes"))),
            Ok(_) => Ok(Pem { name, bytes: text }),
            Err(error) => Err(failed(error.to_string()).with_os(&error)),
        }
    }

    /// Reads a pipe now, as in `--tls-key <(command)`. A second look would find it empty, or wait for ever.
    fn keep_if_pipe(&mut self) -> Result<()> {
        if matches!(self, Self::File(path) if !path.is_file()) {
            *self = Self::Text(self.read()?.bytes.into());
        }
        Ok(())
    }
}

#[derive(Clone, Default)]
pub(super) struct Sources {
    /// The certificate and its key.
    pub(super) own: Option<(Source, Source)>,
    pub(super) trusted: Vec<Source>,
}

/// What was made from files, and their contents at that time.
type Loaded<Files, T> = Option<(Files, T)>;

pub(super) struct Renewing {
    /// `None` if the application has made the configurations.
    sources: Option<Sources>,
    state: Mutex<State>,
}

struct State {
    configs: Arc<Configs>,
    own: Loaded<[Pem; 2], Own>,
    trusted: Vec<Loaded<Pem, Authorities>>,
    /// What the certificate has been used for so far.
    roles: Roles,
    looked: Instant,
    /// The error of the last look.
    error: Option<Error>,
}

/// Replaces `loaded` if its files have changed and `make` accepts them. Returns true if it did.
fn renew<Files: PartialEq, T>(
    loaded: &mut Loaded<Files, T>,
    files: Files,
    make: impl FnOnce(&Files, Option<&T>) -> Result<T>,
) -> Result<bool> {
    if loaded.as_ref().is_some_and(|(before, _)| *before == files) {
        return Ok(false);
    }
    let new = make(&files, loaded.as_ref().map(|(_, old)| old))?;
    *loaded = Some((files, new));
    Ok(true)
}

impl State {
    /// Renews the certificate and each file of authorities separately, so that a fault in one does not keep a removed authority
    /// trusted. Returns true if anything has changed, and the first error.
    fn look(&mut self, sources: &Sources) -> (bool, Option<Error>) {
        let (roles, provider) = (self.roles, provider(&[]));
        let own = sources.own.as_ref().map(|(certificate, key)| {
            renew(&mut self.own, [certificate.read()?, key.read()?], |[certificate, key], old| {
                let new = Own::new(certificate, key, &provider)?;
                let fault = old.and_then(|old| new.is_worse_than(old, roles, &provider));
                fault.map_or(Ok(new), |fault| Err(invalid(format!("the certificate in {} {fault}", certificate.name))))
            })
        });
        self.trusted.resize_with(sources.trusted.len(), || None);
        let trusted = self.trusted.iter_mut().zip(&sources.trusted);
        let trusted = trusted.map(|(loaded, source)| renew(loaded, source.read()?, |pem, _| Authorities::new(pem)));
        let results: Vec<_> = own.into_iter().chain(trusted).collect();
        let has_changed = results.contains(&Ok(true));
        if has_changed {
            let trusted: Vec<_> = self.trusted.iter().flatten().map(|(_, authorities)| authorities).collect();
            self.configs = Arc::new(Configs::new(self.own.as_ref().map(|(_, own)| own), &trusted));
        }
        (has_changed, results.into_iter().find_map(Result::err))
    }

    /// The configurations for a server, or else for a client. The first use in each role logs what is wrong with them.
    fn for_role(&mut self, is_server: bool) -> Arc<Configs> {
        if !std::mem::replace(if is_server { &mut self.roles.server } else { &mut self.roles.client }, true) {
            self.warn();
        }
        self.configs.clone()
    }

    /// Logs what is wrong with the files in use. They are not refused for that, because some peers may accept them.
    fn warn(&self) {
        if let Some((_, own)) = &self.own {
            for fault in own.faults(self.roles, &provider(&[])) {
                log!(warn, "peers may refuse this side: the certificate in {} {fault}", own.name);
            }
        }
    }
}

impl Renewing {
    pub(super) fn new(sources: Option<Sources>, configs: Configs) -> Self {
        let (configs, roles, looked) = (Arc::new(configs), Roles::default(), Instant::now());
        Self {
            sources,
            state: Mutex::new(State { configs, own: None, trusted: Vec::new(), roles, looked, error: None }),
        }
    }

    pub(super) fn load(mut sources: Sources) -> Result<Self> {
        let own = sources.own.iter_mut().flat_map(|(certificate, key)| [certificate, key]);
        own.chain(&mut sources.trusted).try_for_each(Source::keep_if_pipe)?;
        let keys = Self::new(None, Configs::of(None, None));
        let (_, error) = keys.state.lock().look(&sources);
        error.map_or(Ok(Self { sources: Some(sources), ..keys }), Err)
    }

    pub(super) fn sources(&self) -> Option<&Sources> {
        self.sources.as_ref()
    }

    /// The state after a look at the files, unless the last one is less than `fresh` ago.
    fn state(&self, fresh: Duration) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let Some(sources) = self.sources.as_ref().filter(|_| state.looked.elapsed() >= fresh) else { return state };
        let (has_changed, error) = state.look(sources);
        if has_changed {
            log!(info, "files for TLS have changed, and new connections use them");
            state.warn();
        }
        if let Some(error) = error.as_ref().filter(|_| error != state.error) {
            log!(warn, %error, "a new file for TLS cannot be used, so the old one stays in use");
        }
        (state.looked, state.error) = (Instant::now(), error);
        state
    }
}

impl Keys for Renewing {
    fn can_serve(&self) -> Result<()> {
        self.state.lock().for_role(true).server.as_ref().map(drop).map_err(Error::clone)
    }

    fn reload(&self) -> Result<()> {
        self.state(Duration::ZERO).error.clone().map_or(Ok(()), Err)
    }

    fn condition(&self) -> (Option<(SystemTime, Duration)>, Option<Error>) {
        let state = self.state(FRESH);
        (state.configs.validity, state.error.clone())
    }

    fn verify_client(&self, chain: &[Vec<u8>]) -> Result<()> {
        let configs = self.state(FRESH).configs.clone();
        configs.verify_client(chain)
    }

    fn accept(&self, alpn: Vec<Vec<u8>>, ahead: Vec<u8>) -> Result<Box<dyn Session>> {
        let configs = self.state(FRESH).for_role(true);
        Ok(super::session::begin(configs.accept(alpn, &ahead)?, ahead))
    }

    fn connect(&self, alpn: Vec<Vec<u8>>, host: &str, expected: &str) -> Result<Box<dyn Session>> {
        let configs = self.state(FRESH).for_role(false);
        Ok(super::session::begin(configs.connect(alpn, host, expected)?, Vec::new()))
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}
