//! The dispatchers of a concurrent server: those of [`Place::process`], more as clients connect, and those for side connections.
//!
//! All concurrent servers of a process share the additional ones. Each of them uses the buffer pool of one of the first, so the
//! process's quotas stay what they are. If the process cannot afford a UCX worker for each, the handshake moves clients to those that have one.

use std::sync::Arc;

use ucrpc_transport::__private::{Growing, grow_with, max_ucx_dispatchers, take_sides};
use ucrpc_transport::{__private::Mutex, Address, Dispatcher, Listener};

use crate::place::{self, Place};
use crate::side::SideDispatchers;

pub(in crate::server) struct Spread {
    dispatchers: Growing<Dispatcher>,
    /// Lets one thread at a time add to them.
    adding: Mutex<()>,
    sides: Arc<SideDispatchers>,
    measures_load: bool,
}

impl Spread {
    pub(in crate::server) fn new(first: &Place, sides: Arc<SideDispatchers>, measures_load: bool) -> Arc<Self> {
        Arc::new(Self { dispatchers: Growing::new(first.all()), adding: Mutex::default(), sides, measures_load })
    }

    pub(in crate::server) fn all(&self) -> &[Dispatcher] {
        self.dispatchers.all()
    }

    /// Lets a listener add dispatchers.
    pub(in crate::server) fn include(self: &Arc<Self>, listener: &Listener) {
        // Nearly all clients of these need a worker, so further dispatchers would stay idle.
        let workers = match listener.local_address() {
            Address::Ucx(_) | Address::UcxCm(_) => max_ucx_dispatchers(),
            _ => None,
        };
        let max = workers.unwrap_or(usize::MAX).min(place::cores());

        let this = self.clone();
        grow_with(listener, move |index| if index < max { this.get(index) } else { None });
        let this = self.clone();
        take_sides(listener, move || this.sides.choose().inspect(|dispatcher| this.add(dispatcher)));
    }

    fn add(&self, dispatcher: &Dispatcher) {
        let _adding = self.adding.lock();
        if self.all().iter().all(|known| known.id() != dispatcher.id()) {
            self.dispatchers.add(self.all().len(), dispatcher.clone());
        }
    }

    /// The dispatcher with this index, which starts if it is the next one.
    fn get(&self, index: usize) -> Option<Dispatcher> {
        let start = Place::additional(index).inspect_err(|error| log!(debug, %error, "no further dispatcher starts"));
        let dispatcher = start.ok()?;
        if self.measures_load {
            dispatcher.measure_load();
        }
        self.add(&dispatcher);
        Some(dispatcher)
    }
}
