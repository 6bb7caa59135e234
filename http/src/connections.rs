//! Limits the number of HTTP connections.

use std::{
    collections::VecDeque,
    sync::{Arc, MutexGuard},
};

use ucrpc_transport::Sender;
use ucrpc_transport::lock::Mutex;

/// The HTTP connections of a server, the oldest first.
#[derive(Default)]
pub(crate) struct Connections(Mutex<Members>);

#[derive(Default)]
struct Members {
    all: VecDeque<(u64, Sender)>,
    next: u64,
}

impl Connections {
    fn lock(&self) -> MutexGuard<'_, Members> {
        self.0.lock()
    }

    /// Adds a connection until the place is dropped. If there are more than `most` then, the oldest one ends: an honest
    /// client has its answer long before its turn comes.
    pub(crate) fn enter(self: &Arc<Self>, connection: Sender, most: usize) -> Place {
        let mut members = self.lock();
        let number = members.next;
        members.next += 1;
        members.all.push_back((number, connection));
        let oldest = if members.all.len() > most { members.all.pop_front() } else { None };
        drop(members);
        if let Some((_, oldest)) = oldest {
            oldest.abort();
        }
        Place { connections: self.clone(), number }
    }
}

/// The place of a connection among the others.
pub(crate) struct Place {
    connections: Arc<Connections>,
    number: u64,
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut members = self.connections.lock();
        let at = members.all.binary_search_by_key(&self.number, |(number, _)| *number);
        let own = at.ok().and_then(|at| members.all.remove(at));
        drop(members);
        drop(own);
    }
}
