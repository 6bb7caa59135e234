//! Gives the memory that calls receive into one owner at a time, among all servers and channels of the process.
//!
//! A claim covers all targets of a call, so no call holds some while it waits for others. Claims that overlap are granted in the
//! order in which they were made. The exception is the claim of a call that an owner has caused: it shares that owner's memory, and
//! passes the claims that wait, because those may be waiting for that owner.
//!
//! A handler that makes calls has a *marker*, which is a claim without memory. The ancestors of a claim thus name all handlers that have
//! caused its call.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::pin,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Poll, Waker},
};

use pyo3::prelude::*;
use ucrpc::transport::__private::PerProcess;

use crate::{
    cancel_scope::CancelScope,
    lock::lock,
    memory::{footprint::Footprint, spans::Spans},
    op::Op,
};

static CLAIMS: PerProcess<Mutex<Claims>> = PerProcess::new(Mutex::default);

/// A forked child goes on counting, so the claims that it has inherited name none of its own.
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

enum State {
    Waiting(Option<Waker>),
    Held,
}

struct Entry {
    footprint: Footprint,
    /// The claims of the calls that wait for this one, directly or through each other.
    ancestors: Vec<u64>,
    /// One of the ancestors is more than a marker.
    has_owner: bool,
    is_marker: bool,
    state: State,
    /// The claims to look at again when this one ends. Each that waits is in such a list.
    followers: Vec<u64>,
}

#[derive(Default)]
struct Claims(BTreeMap<u64, Entry>);

impl Claims {
    /// Prefers the latest earlier claim, so that calls for the same memory form a chain, and each end wakes one of them.
    fn obstacle(&self, id: u64) -> Option<u64> {
        let entry = self.0.get(&id)?;
        let is_held = |other: &Entry| matches!(other.state, State::Held);
        let goes_first = |other: &Entry| is_held(other) || !entry.has_owner || entry.ancestors == other.ancestors;

        let earlier = self.0.range(..id).rev().filter(|(_, other)| goes_first(other));
        let later = self.0.range(id + 1..).filter(|(_, other)| is_held(other));
        let mut rivals = earlier.chain(later).filter(|(other, _)| !entry.ancestors.contains(other));
        rivals.find(|(_, other)| other.footprint.overlaps(&entry.footprint)).map(|(other, _)| *other)
    }

    /// Grants a claim or queues it. Returns whom to wake.
    fn consider(&mut self, id: u64) -> Option<Waker> {
        if let Some(obstacle) = self.obstacle(id) {
            self.0.get_mut(&obstacle)?.followers.push(id);
            return None;
        }
        match std::mem::replace(&mut self.0.get_mut(&id)?.state, State::Held) {
            State::Waiting(waker) => waker,
            State::Held => None,
        }
    }

    /// A claim and its ancestors, unless it has ended.
    fn lineage(&self, id: u64) -> Vec<u64> {
        self.0.get(&id).map_or(Vec::new(), |entry| [&entry.ancestors[..], &[id]].concat())
    }

    /// Adds a claim, or a marker if there is no `footprint`, and returns its id.
    fn add(&mut self, footprint: Option<Footprint>, parent: Option<u64>) -> u64 {
        let id = NEXT_ID.fetch_add(1, Relaxed);
        let is_marker = footprint.is_none();
        let entry = Entry {
            footprint: footprint.unwrap_or_else(|| Footprint::new(Vec::new())),
            ancestors: parent.map_or(Vec::new(), |parent| self.lineage(parent)),
            has_owner: parent.and_then(|parent| self.0.get(&parent)).is_some_and(|it| it.has_owner || !it.is_marker),
            is_marker,
            state: if is_marker { State::Held } else { State::Waiting(None) },
            followers: Vec::new(),
        };
        self.0.insert(id, entry);
        if !is_marker {
            self.consider(id);
        }
        id
    }

    /// Adds ancestors to a claim that waits. Returns whom to wake.
    fn share(&mut self, id: u64, parent: u64) -> Option<Waker> {
        self.waker_of(id)?;
        let lineage = self.lineage(parent);
        let entry = self.0.get_mut(&id)?;
        entry.has_owner |= !lineage.is_empty();
        entry.ancestors.extend(lineage);
        self.consider(id)
    }

    fn remove(&mut self, id: u64) -> Vec<Waker> {
        let followers = self.0.remove(&id).map(|entry| entry.followers).unwrap_or_default();
        followers.into_iter().filter_map(|follower| self.consider(follower)).collect()
    }

    fn waker_of(&mut self, id: u64) -> Option<&mut Option<Waker>> {
        match &mut self.0.get_mut(&id)?.state {
            State::Waiting(waker) => Some(waker),
            State::Held => None,
        }
    }
}

/// A place in the queue for the memory of some arrays, and then its ownership. It does not keep the arrays alive.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Claim {
    #[pyo3(get)]
    pub(crate) id: u64,
}

impl Claim {
    /// The marker of a handler whose request names the claim `parent`.
    pub(crate) fn marker(parent: Option<u64>) -> Self {
        Self { id: lock(CLAIMS.get()).add(None, parent) }
    }

    /// Returns true if this is the claim `id`, or one of its ancestors.
    pub(crate) fn leads_to(&self, id: u64) -> bool {
        id == self.id || lock(CLAIMS.get()).0.get(&id).is_some_and(|entry| entry.ancestors.contains(&self.id))
    }
}

#[pymethods]
impl Claim {
    #[new]
    fn new(arrays: &Bound<'_, PyAny>, parent: Option<u64>) -> PyResult<Self> {
        let footprint = Footprint::new(Spans::of(arrays)?.get().blocks().map(|(_, block)| block.clone()).collect());
        Ok(Self { id: lock(CLAIMS.get()).add(Some(footprint), parent) })
    }

    #[getter]
    fn is_waiting(&self) -> bool {
        lock(CLAIMS.get()).waker_of(self.id).is_some()
    }

    /// Returns false if either has ended.
    fn overlaps(&self, other: &Self) -> bool {
        let claims = lock(CLAIMS.get());
        let both = claims.0.get(&self.id).zip(claims.0.get(&other.id));
        both.is_some_and(|(ours, theirs)| ours.footprint.overlaps(&theirs.footprint))
    }

    /// Stops waiting for `parent`, as if the claim had been made with it.
    fn share(&self, parent: &Self) {
        let granted = lock(CLAIMS.get()).share(self.id, parent.id);
        granted.into_iter().for_each(Waker::wake);
    }

    /// Ends when the claim no longer waits. Cancelling the operation or its `scope` keeps the place in the queue.
    #[pyo3(signature = (scope = None))]
    fn granted(&self, scope: Option<&CancelScope>) -> Op {
        let id = self.id;
        let granted = poll_fn(move |cx| {
            let mut claims = lock(CLAIMS.get());
            let Some(waker) = claims.waker_of(id) else { return Poll::Ready(Ok(None::<bool>)) };
            *waker = Some(cx.waker().clone());
            Poll::Pending
        });
        match scope.map(CancelScope::watch) {
            Some(watch) => Op::new(async { watch.guard(pin!(granted)).await }),
            None => Op::new(granted),
        }
    }

    /// Gives up the memory, or the place in the queue.
    fn release(&self) {
        let granted = lock(CLAIMS.get()).remove(self.id);
        granted.into_iter().for_each(Waker::wake);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.release();
    }
}
