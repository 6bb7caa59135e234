//! The latencies of all methods of a server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Calls, Errors, MethodLatency};
use crate::Code;
use crate::server::method_id::{MethodRef, MethodTable};
use crate::server::metrics::histogram::Recorder;
use crate::tunnel::latency::Tunnelled;

pub(crate) struct Latencies {
    /// By [`MethodRef::index`].
    methods: Vec<Arc<Calls>>,
    /// Methods that no service declares, such as those of a gateway. Callers choose their names.
    other: Arc<Calls>,
    pub(crate) tunnelled: Arc<Tunnelled>,
    pub(in crate::server) waits: Recorder,
    pub(in crate::server) refused: Errors,
}

impl Latencies {
    pub(in crate::server) fn new(table: &MethodTable) -> Self {
        let new = |service, method| Arc::new(Calls { service, method, ..Calls::default() });
        let declared = table.all.iter().filter_map(|called| Some(new(called.service.name, called.declared()?.name)));
        let methods: Vec<_> = declared.collect();
        let other = new("_OTHER", "_OTHER");
        Self {
            tunnelled: Tunnelled::new(&methods, other.clone()),
            methods,
            other,
            waits: Recorder::default(),
            refused: Errors::default(),
        }
    }

    /// Records how long a call has waited for its dispatcher, and returns the time. It may have been `read` many turns ago.
    pub(in crate::server) fn begin(&self, read: Instant) -> Instant {
        let now = Instant::now();
        if let Some(arrived) = ucrpc_transport::__private::arrived_after() {
            self.waits.record(now.saturating_duration_since(read.min(arrived)));
        }
        now
    }

    pub(in crate::server) fn record(&self, called: MethodRef, took: Duration, error: Option<Code>) {
        self.methods.get(called.index as usize).unwrap_or(&self.other).record(took, error);
    }

    pub(in crate::server) fn record_first_message(&self, called: MethodRef, took: Duration) {
        self.methods.get(called.index as usize).unwrap_or(&self.other).first_messages.record(took);
    }

    /// The declared methods without those of a tunnel, and the `tunnelled` ones.
    fn named<'a>(&'a self, tunnelled: &'a [Arc<Calls>]) -> impl Iterator<Item = &'a Calls> {
        let declared = self.methods.iter().filter(|calls| !self.tunnelled.is_tunnel(calls.service));
        declared.chain(tunnelled).map(Arc::as_ref)
    }

    /// All methods that the services declare or tunnel, by name.
    pub(in crate::server) fn snapshot(&self) -> Vec<MethodLatency> {
        by_name(self.named(&self.tunnelled.methods()))
    }

    /// The methods that had calls, by name.
    pub(in crate::server) fn used(&self) -> Vec<MethodLatency> {
        let tunnelled = self.tunnelled.methods();
        let all = self.named(&tunnelled).chain([&*self.other]);
        by_name(
            all.filter(|calls| calls.succeeded.is_used() || calls.failed.is_used() || calls.first_messages.is_used()),
        )
    }
}

fn by_name<'a>(methods: impl Iterator<Item = &'a Calls>) -> Vec<MethodLatency> {
    let mut all: Vec<_> = methods.collect();
    all.sort_unstable_by_key(|calls| (calls.service, calls.method));
    all.into_iter().map(Calls::snapshot).collect()
}
