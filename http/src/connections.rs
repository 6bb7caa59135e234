//! Limits the number of HTTP/1 connections, without ending a call.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::oneshot;
use ucrpc_transport::{__private::Mutex, Sender};

/// How many connections without a place may wait for their last answer. Beyond that, the oldest of them is aborted.
const LEAVING: usize = 256;

/// A request whose body has made no progress for this long gives way to a newcomer.
const STALLED: Duration = Duration::from_secs(10);

/// What a connection is used for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "json"), allow(dead_code))]
pub(crate) enum Phase {
    /// It has no call. It may be getting a page.
    Idle,
    /// The request of a call is arriving, and no handler has seen it.
    Receiving,
    Running,
    /// The response of a call is being sent.
    Answering,
}

/// The HTTP/1 connections of a server.
#[derive(Default)]
pub(crate) struct Connections(Mutex<Members>);

#[derive(Default)]
struct Members {
    staying: HashMap<u64, Member>,
    /// The oldest comes first.
    leaving: VecDeque<(u64, Sender)>,
    next: u64,
}

struct Member {
    connection: Sender,
    phase: Phase,
    since: Instant,
    /// Each response that is being sent has a clone. With pipelining, the next call may have begun meanwhile.
    responses: Arc<()>,
    /// Dropping this tells the connection to leave.
    _stays: oneshot::Sender<()>,
}

impl Member {
    fn phase(&self) -> Phase {
        if Arc::strong_count(&self.responses) > 1 { Phase::Answering } else { self.phase }
    }

    fn gives_way(&self, now: Instant) -> bool {
        self.phase() == Phase::Idle || (self.phase() == Phase::Receiving && now >= self.since + STALLED)
    }
}

impl Connections {
    /// Adds a connection until its place is dropped. If there are `most` already, the one that has been idle longest must
    /// leave, or else a stalled upload, or else the new one. The receiver is ready when this connection must leave.
    pub(crate) fn enter(self: &Arc<Self>, connection: Sender, most: usize) -> (Place, oneshot::Receiver<()>) {
        let ((stays, evicted), now) = (oneshot::channel(), Instant::now());
        let mut members = self.0.lock();
        let number = members.next;
        members.next += 1;
        let leaver = (members.staying.len() >= most).then(|| {
            let candidates = members.staying.iter().filter(|(_, member)| member.gives_way(now));
            candidates.min_by_key(|(_, member)| (member.phase, member.since)).map_or(number, |(number, _)| *number)
        });
        let member = Member { connection, phase: Phase::Idle, since: now, responses: Arc::default(), _stays: stays };
        members.staying.insert(number, member);
        if let Some((number, member)) = leaver.and_then(|leaver| members.staying.remove_entry(&leaver)) {
            members.leaving.push_back((number, member.connection));
        }
        let oldest = if members.leaving.len() > LEAVING { members.leaving.pop_front() } else { None };
        drop(members);
        if let Some((_, oldest)) = oldest {
            oldest.abort();
        }
        (Place { connections: self.clone(), number }, evicted)
    }
}

/// The place of a connection among the others.
pub(crate) struct Place {
    connections: Arc<Connections>,
    number: u64,
}

impl Place {
    /// The phase, and when [`Self::begin`] was last called. Returns `None` if the connection has lost its place.
    pub(crate) fn phase(&self) -> Option<(Phase, Instant)> {
        self.connections.0.lock().staying.get(&self.number).map(|member| (member.phase(), member.since))
    }

    /// Notes that a phase begins or has made progress. Returns `None` if the connection has lost its place. Otherwise it is
    /// [`Phase::Answering`] for as long as the result lives.
    pub(crate) fn begin(&self, phase: Phase) -> Option<Arc<()>> {
        let mut members = self.connections.0.lock();
        let member = members.staying.get_mut(&self.number)?;
        (member.phase, member.since) = (phase, Instant::now());
        Some(member.responses.clone())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut members = self.connections.0.lock();
        let at = members.leaving.iter().position(|(number, _)| *number == self.number);
        let own = (members.staying.remove(&self.number), at.and_then(|at| members.leaving.remove(at)));
        drop(members);
        drop(own);
    }
}
