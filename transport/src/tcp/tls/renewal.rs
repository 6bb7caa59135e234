//! Reads certificates and keys, and notices when their files change.
//!
//! There is no timer: whoever needs the configuration looks at the files first. It compares their contents, because
//! Kubernetes replaces links, and other tools keep the time of a file.

use std::{
    any::Any,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use super::configs::{Configs, Pem, Pems};
use crate::{
    Error, ErrorKind, Result,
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
            Self::Text(text) => return Ok(Pem::new("the PEM text".to_owned(), text)),
            Self::File(path) => path,
        };
        let (name, mut text) = (path.display().to_string(), Vec::new());
        let failed = |why: String| Error::new(ErrorKind::Invalid, format!("cannot read {name}: {why}"));
        match File::open(path).and_then(|file| file.take(MAX_FILE + 1).read_to_end(&mut text)) {
            Ok(len) if len as u64 > MAX_FILE => Err(failed(format!("it has more than {MAX_FILE} bytes"))),
            Ok(_) => Ok(Pem::new(name, &text)),
            Err(error) => Err(failed(error.to_string()).with_os(&error)),
        }
    }

    /// Reads a pipe now, as in `--tls-key <(command)`. A second look would find it empty, or wait for ever.
    fn keep_if_pipe(&mut self) -> Result<()> {
        if matches!(self, Self::File(path) if !path.is_file()) {
            *self = Self::Text(self.read()?.text.into());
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

impl Sources {
    fn read(&self) -> Result<Pems> {
        let own = match &self.own {
            Some((certificate, key)) => Some((certificate.read()?, key.read()?)),
            None => None,
        };
        Ok(Pems { own, trusted: self.trusted.iter().map(Source::read).collect::<Result<_>>()? })
    }
}

pub(super) struct Renewing {
    /// `None` if the application has made the configurations.
    sources: Option<Sources>,
    state: Mutex<State>,
}

struct State {
    configs: Arc<Configs>,
    /// What `configs` was made from.
    pems: Pems,
    looked: Instant,
    /// The error of the last look, so that it is logged once.
    error: Option<Error>,
}

impl Renewing {
    pub(super) fn new(sources: Option<Sources>, configs: Configs) -> Self {
        let state = State { configs: Arc::new(configs), pems: Pems::default(), looked: Instant::now(), error: None };
        Self { sources, state: Mutex::new(state) }
    }

    pub(super) fn load(mut sources: Sources) -> Result<Self> {
        let own = sources.own.iter_mut().flat_map(|(certificate, key)| [certificate, key]);
        own.chain(&mut sources.trusted).try_for_each(Source::keep_if_pipe)?;
        let keys = Self::new(Some(sources), Configs::default());
        keys.reload()?;
        Ok(keys)
    }

    pub(super) fn sources(&self) -> Option<&Sources> {
        self.sources.as_ref()
    }

    /// Returns whether the files have changed.
    fn look(&self, state: &mut State) -> Result<bool> {
        state.looked = Instant::now();
        let pems = self.sources.as_ref().map(Sources::read).transpose()?;
        let Some(pems) = pems.filter(|pems| *pems != state.pems) else { return Ok(false) };
        (state.configs, state.pems) = (Arc::new(Configs::new(&pems)?), pems);
        Ok(true)
    }

    fn current(&self) -> Arc<Configs> {
        let mut state = self.state.lock();
        if state.looked.elapsed() >= FRESH {
            let changed = self.look(&mut state);
            match &changed {
                Ok(true) => log!(info, "the files for TLS have changed, and new connections use them"),
                Err(error) if state.error.as_ref() != Some(error) => {
                    log!(warn, %error, "the new files for TLS cannot be used, so the old ones stay in use");
                }
                Ok(false) | Err(_) => {}
            }
            state.error = changed.err();
        }
        state.configs.clone()
    }
}

impl Keys for Renewing {
    fn can_serve(&self) -> bool {
        self.state.lock().configs.server.is_some()
    }

    fn reload(&self) -> Result<()> {
        self.look(&mut self.state.lock()).map(drop)
    }

    fn expires(&self) -> Option<SystemTime> {
        self.current().expires
    }

    fn accept(&self, alpn: Vec<Vec<u8>>, ahead: Vec<u8>) -> Result<Box<dyn Session>> {
        Ok(super::session::begin(self.current().accept(alpn)?, ahead))
    }

    fn connect(&self, alpn: Vec<Vec<u8>>, host: &str, expected: &str) -> Result<Box<dyn Session>> {
        Ok(super::session::begin(self.current().connect(alpn, host, expected)?, Vec::new()))
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}
