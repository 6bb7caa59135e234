//! The dispatchers that serve side connections. All servers of a process share one set, and all channels another.
//!
//! They start on demand, and use the buffer pools of the default dispatchers, so the process's quotas stay what they are. They never
//! spin, because a core is better used for the copies themselves.

use std::sync::Arc;

use ucrpc_transport::__private::{connections, max_ucx_dispatchers, spawn_with_pool};
use ucrpc_transport::{Dispatcher, DispatcherConfig, Result, Transport, WaitPolicy, lock::Mutex};

use crate::place::{self, Place, Shared, of_this_process};

/// The most side connections of one main connection, and the most dispatchers of a set. Four threads fill 100 Gb/s over TCP.
pub(super) const MAX_SIDES: usize = 4;

pub(crate) struct SideDispatchers {
    name: &'static str,
    /// Lends its pools.
    main: Place,
    pub(super) cores: usize,
    /// Half of the cores are left to the handlers and to small calls.
    pub(super) max: usize,
    /// The limit of locked memory allows workers here even if every core gets a dispatcher for main connections.
    has_ucx: bool,
    started: Mutex<Vec<Dispatcher>>,
}

impl SideDispatchers {
    pub(crate) fn of_servers() -> Result<Arc<Self>> {
        static SHARED: Shared<Arc<SideDispatchers>> = Shared::new(None);
        of_this_process(&SHARED, || Ok(Self::new("ucrpc-side", Place::process()?, place::cores())))
    }

    pub(crate) fn of_channels() -> Result<Arc<Self>> {
        static SHARED: Shared<Arc<SideDispatchers>> = Shared::new(None);
        of_this_process(&SHARED, || Ok(Self::new("ucrpc-cl-side", Place::channels()?, place::cores())))
    }

    fn new(name: &'static str, main: Place, cores: usize) -> Arc<Self> {
        let max = (cores / 2).clamp(1, MAX_SIDES);
        let has_ucx = place::may_use_ucx() && max_ucx_dispatchers().is_none_or(|workers| workers >= cores + max);
        Arc::new(Self { name, main, cores, max, has_ucx, started: Mutex::default() })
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
