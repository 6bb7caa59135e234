//! The latencies of calls that travel inside those of a tunnel. No service declares their names, so callers can make up any number.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::{Mutex, PerProcess};

use crate::server::metrics::latency::{Calls, counted_code, grpc_key, timeout_slack};
use crate::{Code, Status};

/// The most paths that a process tells apart. Large systems have about 400 methods.
const MAX_PATHS: usize = 1024;

/// A call that fails adds its path only up to this number. A layer may have refused it before anything has checked the path, and such
/// paths must leave room for the real ones.
const MAX_PATHS_AFTER_FAILURE: usize = MAX_PATHS / 4;

/// The longest path that is kept, bytes.
const MAX_PATH_LEN: usize = 256;

/// The code that tonic also gives a call whose timeout has expired.
const GRPC_CANCELLED: i32 = 1;

pub(crate) struct Tunnelled {
    /// The name of the service that carries the calls.
    tunnel: OnceLock<String>,
    methods: RwLock<Methods>,
    other: Arc<Calls>,
}

struct Methods {
    /// It has the declared methods too, so that no name is reported twice.
    by_path: HashMap<String, Arc<Calls>>,
    added: Vec<Arc<Calls>>,
}

impl Tunnelled {
    pub(crate) fn new(declared: &[Arc<Calls>], other: Arc<Calls>) -> Arc<Self> {
        let entry = |calls: &Arc<Calls>| (format!("/{}/{}", calls.service, calls.method), calls.clone());
        let methods = Methods { by_path: declared.iter().chain([&other]).map(entry).collect(), added: Vec::new() };
        Arc::new(Self { tunnel: OnceLock::new(), methods: RwLock::new(methods), other })
    }

    pub(crate) fn is_tunnel(&self, service: &str) -> bool {
        self.tunnel.get().is_some_and(|tunnel| tunnel == service)
    }

    /// The methods that no service declares.
    pub(crate) fn methods(&self) -> Vec<Arc<Calls>> {
        self.methods.read().unwrap_or_else(PoisonError::into_inner).added.clone()
    }

    pub(crate) fn begin(self: &Arc<Self>, tunnel: &str, path: &str) -> CallTimer {
        self.tunnel.get_or_init(|| tunnel.to_owned());

        let method = match self.methods.read().unwrap_or_else(PoisonError::into_inner).by_path.get(path) {
            Some(calls) => Method::Known(calls.clone()),
            None if path.len() > MAX_PATH_LEN || split(path).is_none() => Method::Known(self.other.clone()),
            None => Method::New(self.clone(), path.to_owned()),
        };
        CallTimer { method, began: Instant::now(), timeout: None, error: Some(Code::ECANCELED) }
    }

    /// Adds the path of a call that has ended with `error`, if it may.
    fn add(&self, path: &str, error: Option<Code>) -> Option<Arc<Calls>> {
        let limit = match error {
            None => MAX_PATHS,
            Some(Code::ENOSERVICE | Code::ENOMETHOD) => return None,
            Some(_) => MAX_PATHS_AFTER_FAILURE,
        };
        let (service, method) = split(intern(path, limit)?)?;

        let Methods { by_path, added } = &mut *self.methods.write().unwrap_or_else(PoisonError::into_inner);
        let calls = by_path.entry(path.to_owned()).or_insert_with(|| {
            let calls = Arc::new(Calls::named(service, method));
            added.push(calls.clone());
            calls
        });
        Some(calls.clone())
    }
}

/// The service and the method, if both are names that protobuf allows. Pages and metrics expect no others.
fn split(path: &str) -> Option<(&str, &str)> {
    let is_name =
        |name: &str| !name.is_empty() && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"._".contains(&c));
    path.strip_prefix('/')?.split_once('/').filter(|(service, method)| is_name(service) && is_name(method))
}

/// Statistics have static names, so the process keeps each path for ever. `None` for a new one if it has `limit` already.
fn intern(path: &str, limit: usize) -> Option<&'static str> {
    static PATHS: PerProcess<Mutex<HashSet<&'static str>>> = PerProcess::new(Mutex::default);

    let mut paths = PATHS.get().lock();
    if !paths.contains(path) && paths.len() < limit {
        paths.insert(path.to_owned().leak());
    }
    paths.get(path).copied()
}

enum Method {
    Known(Arc<Calls>),
    /// The call's result decides whether its path is added.
    New(Arc<Tunnelled>, String),
}

/// Times a tunnelled call. Dropping it counts the call as cancelled.
pub struct CallTimer {
    method: Method,
    began: Instant,
    timeout: Option<Duration>,
    error: Option<Code>,
}

impl CallTimer {
    /// Makes a cancellation count as `ERPCTIMEDOUT` if this time is almost over.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Option<Duration>) -> Self {
        self.timeout = timeout;
        self
    }

    /// Counts the call. The path of one that fails with `ENOSERVICE` or `ENOMETHOD` is not kept.
    pub fn end(mut self, result: Result<(), &Status>) {
        self.error = result.err().map(counted_code);
    }
}

impl Drop for CallTimer {
    fn drop(&mut self) {
        let took = self.began.elapsed();
        let is_cancelled = self.error.is_some_and(|code| code == Code::ECANCELED || code == grpc_key(GRPC_CANCELLED));
        if is_cancelled && self.timeout.is_some_and(|timeout| took + timeout_slack(took) >= timeout) {
            self.error = Some(Code::ERPCTIMEDOUT);
        }

        match &self.method {
            Method::Known(calls) => calls.record(took, self.error),
            Method::New(all, path) => all.add(path, self.error).as_ref().unwrap_or(&all.other).record(took, self.error),
        }
    }
}

debug!(CallTimer, |this| began: this.began);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cancellation_near_the_timeout_counts_as_one() {
        let expired = Status::internal("").with_metadata("grpc-status", GRPC_CANCELLED.to_string());
        for (timeout, status, expected) in [
            (Duration::ZERO, Status::cancelled(""), Code::ERPCTIMEDOUT),
            (Duration::ZERO, expired, Code::ERPCTIMEDOUT),
            (Duration::ZERO, Status::internal(""), Code::EINTERNAL),
            (Duration::MAX, Status::cancelled(""), Code::ECANCELED),
        ] {
            let all = Tunnelled::new(&[], Arc::default());
            all.begin("Tunnel", "").with_timeout(Some(timeout)).end(Err(&status));
            assert_eq!(all.other.snapshot().errors, [(Some(expected), 1)].into());
        }
    }

    #[test]
    fn invented_paths_are_bounded_and_leave_room_for_real_ones() {
        let all = Tunnelled::new(&[], Arc::default());
        let call = |path: &str, result| all.begin("Tunnel", path).end(result);

        let unknown = Status::from(Code::ENOMETHOD);
        call("/a.B/Unknown", Err(&unknown));
        for path in ["", "/", "/a.B", "/a.B/", "/a.B/<b>", "/a/b/c", &format!("/a.B/{}", "c".repeat(MAX_PATH_LEN))] {
            call(path, Ok(()));
        }
        assert_eq!((all.methods().len(), all.other.snapshot().count()), (0, 8));

        let refused = Status::from(Code::ERPCAUTH);
        (0..2000).for_each(|n| call(&format!("/a.Refused/M{n}"), Err(&refused)));
        assert_eq!(all.methods().len(), MAX_PATHS_AFTER_FAILURE);

        (0..2000).for_each(|n| call(&format!("/a.Real/M{n}"), Ok(())));
        assert_eq!((all.methods().len(), all.other.snapshot().count()), (MAX_PATHS, 4008 - MAX_PATHS as u64));
    }
}
