//! The dispatchers that serve side connections. All servers of a process share one set, and all channels another.
//!
//! They start on demand, and use the buffer pools of the default dispatchers, so the process's quotas stay what they are. They never
//! spin, because a core is better used for the copies themselves.
//!
//! They have the normal priority, so that a busy host does not starve transfers. A side connection has the queues and the window of any
//! other, because smaller ones gain no measurable rate and would throttle a long link.

use std::sync::Arc;

use ucrpc_transport::__private::{connections, max_ucx_dispatchers, spawn_with_pool};
use ucrpc_transport::{__private::Mutex, Dispatcher, DispatcherConfig, Result, Transport, WaitPolicy};

use crate::place::{self, Place, Shared, of_this_process};

/// The most side connections that one main connection gets for busy threads. It is also the most dispatchers that a process's channels have.
pub(super) const MAX_SIDES: usize = 4;

pub(crate) struct SideDispatchers {
    name: &'static str,
    /// Lends its pools.
    main: Place,
    pub(super) cores: usize,
    /// The most threads of this set.
    max: usize,
    /// The limit of locked memory allows their UCX workers even if every core gets a dispatcher for main connections.
    has_ucx: bool,
    started: Mutex<Vec<Dispatcher>>,
}

impl SideDispatchers {
    pub(crate) fn of_servers() -> Result<Arc<Self>> {
        static SHARED: Shared<Arc<SideDispatchers>> = Shared::new(Mutex::default);
        of_this_process(&SHARED, || Ok(Self::new("ucrpc-side", Place::process()?, usize::MAX)))
    }

    pub(crate) fn of_channels() -> Result<Arc<Self>> {
        static SHARED: Shared<Arc<SideDispatchers>> = Shared::new(Mutex::default);
        of_this_process(&SHARED, || Ok(Self::new("ucrpc-cl-side", Place::channels()?, MAX_SIDES)))
    }

    /// A set has at most as many threads as the main connections can have, which is `most` or one for each core.
    fn new(name: &'static str, main: Place, most: usize) -> Arc<Self> {
        let cores = place::cores();
        let spare_workers = max_ucx_dispatchers().map_or(usize::MAX, |workers| workers.saturating_sub(cores));
        let has_ucx = place::may_use_ucx() && spare_workers > 0;
        let max = most.min(cores).min(if has_ucx { spare_workers } else { usize::MAX });
        Arc::new(Self { name, main, cores, max, has_ucx, started: Mutex::default() })
    }

    /// How many side connections one main connection asks for at most. It leaves half of the cores to the rest of the process.
    pub(super) fn max_for_one(&self) -> usize {
        self.max.min(self.cores / 2).min(MAX_SIDES)
    }

    /// Returns true if a main connection over `transport` can have side connections here.
    pub(super) fn serve(&self, transport: &Transport) -> bool {
        match transport {
            Transport::Ucx(_) => self.has_ucx,
            Transport::Mem => false,
            _ => true,
        }
    }

    pub(crate) fn contains(&self, dispatcher: &Dispatcher) -> bool {
        self.started.lock().iter().any(|own| own.id() == dispatcher.id())
    }

    /// The dispatcher with the fewest connections. It is a new one if all others have some.
    pub(crate) fn choose(&self) -> Option<Dispatcher> {
        let mut started = self.started.lock();
        if started.len() < self.max && started.iter().all(|dispatcher| connections(dispatcher) > 0) {
            match self.start(started.len()) {
                Ok(dispatcher) => started.push(dispatcher),
                Err(error) => log!(debug, %error, "no further dispatcher for side connections starts"),
            }
        }
        started.iter().min_by_key(|dispatcher| connections(dispatcher)).cloned()
    }

    fn start(&self, index: usize) -> Result<Dispatcher> {
        let config = DispatcherConfig::default().name(format!("{}-{index}", self.name));
        let lender = &self.main.all()[index % self.main.all().len()];
        let dispatcher = spawn_with_pool(config.wait(WaitPolicy::Event).ucx(self.has_ucx), lender.pool())?;
        dispatcher.measure_load();
        Ok(dispatcher)
    }
}
