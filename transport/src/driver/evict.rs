//! Closes idle connections and slow handshakes to make room for new clients. This happens when a listener is full of
//! handshakes, or when the process has run out of descriptors.
//!
//! Without this, clients that connect and do nothing could keep everyone else out. A client of a foreign protocol that
//! has not sent anything yet is idle, not slow. It is parked, and closed only if no other room can be found.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use crate::{
    Error, ErrorKind,
    driver::{
        conn::{Conn, State},
        core::Core,
    },
    event::poller::Key,
    link::Link,
    shared::{command::Command, listener::ListenerShared},
};

/// Only handshakes older than this may be closed. An honest one takes milliseconds, so in a burst of those, new clients
/// wait.
const PATIENCE: Duration = Duration::from_secs(1);

/// How many connections that never sent a whole frame are closed at once when descriptors run out. That many new
/// clients can connect before the listener looks again.
const STRANGERS: usize = 16;

/// When a listener looks again if no handshake was old enough to be closed.
const LOOK_AGAIN: Duration = Duration::from_millis(250);

/// How many finished handshakes the list may keep, beyond twice the number of handshakes in progress.
const SLACK: usize = 64;

impl Core {
    /// Returns true at `max_connections`. Side connections have limits of their own, and never take the place of another connection.
    pub(crate) fn is_full(&self) -> bool {
        let max = self.io.shared.config.max_connections;
        let is_side = |conn: &&Conn| conn.core.config.is_side || conn.core.shared.has_joined.load(Relaxed);
        self.conns.len() >= max && self.conns.len() - self.conns.values().filter(is_side).count() >= max
    }

    /// Records a handshake that has just started on the accepting side.
    pub(crate) fn note_accepted(&mut self, key: Key) {
        if self.io.accepting.len() > SLACK + 2 * self.io.handshakes as usize {
            self.forget_finished();
        }
        self.io.accepting.push_back(key);
    }

    fn forget_finished(&mut self) {
        let conns = &self.conns;
        self.io.accepting.retain(|key| conns.get(*key).is_some_and(|conn| conn.state.is_handshake()));
    }

    /// Makes room on a listener that is full of handshakes, on every dispatcher that has some of them. Then looks
    /// again.
    pub(crate) fn make_way(&mut self, listening: Key, listener: &Arc<ListenerShared>) {
        self.end_oldest(listener);
        for place in listener.places().iter().filter(|place| place.id != self.io.shared.id) {
            place.command(Command::MakeWay { listener: listener.clone() });
        }
        self.accept_later(listening, LOOK_AGAIN);
    }

    /// If the listener is still full of handshakes, parks silent clients on this dispatcher. If there are none, closes the
    /// oldest handshake.
    pub(crate) fn end_oldest(&mut self, listener: &Arc<ListenerShared>) {
        if !listener.is_full_of_handshakes() {
            return;
        }
        self.forget_finished();
        let is_of = |key: &Key| {
            let accepted = self.conns.get(*key).and_then(|conn| conn.core.accepted.as_ref());
            accepted.is_some_and(|(_, theirs)| Arc::ptr_eq(theirs, listener))
        };
        let accepting: Vec<Key> = self.io.accepting.iter().copied().filter(is_of).collect();
        // Clients that have sent nothing yet make room at once.
        if accepting.iter().filter(|key| self.park(**key)).count() > 0 {
            return;
        }
        let is_old = |key: &Key| {
            let begun = self.conns.get(*key).map(|conn| conn.core.last_frame);
            begun.is_some_and(|begun| self.io.now.saturating_duration_since(begun) >= PATIENCE)
        };
        if let Some(key) = accepting.into_iter().find(is_old) {
            let text =
                format!("a handshake that took more than {PATIENCE:?} gave way to newer ones (`max_handshakes`)");
            self.io.shared.counters.gave_way.add(1);
            self.end(key, Error::new(ErrorKind::TimedOut, text));
        }
    }

    /// Parks a silent client, so that it no longer counts as a handshake. Only for listeners that serve a foreign
    /// protocol: a ucrpc client sends its hello at once.
    pub(crate) fn park(&mut self, key: Key) -> bool {
        let Some(conn) = self.conns.get_mut(key) else { return false };
        let (State::Opening(opening), Some((_, listener))) = (&mut conn.state, &conn.core.accepted) else {
            return false;
        };
        if conn.core.config.framers.is_empty() || !opening.park(&conn.core, &self.io) {
            return false;
        }
        self.io.handshakes -= 1;
        listener.park();
        true
    }

    /// Makes room after the process has run out of descriptors, which it has been since `since`. Closes connections
    /// that never sent a whole frame. If that let nobody in, there are no such connections, and one of the others is
    /// closed.
    pub(crate) fn out_of_descriptors(&mut self, listener: &Arc<ListenerShared>, since: Instant, nobody_came: bool) {
        let anyone = nobody_came && self.io.now.saturating_duration_since(since) >= PATIENCE;
        let chosen = listener.next_in_turn().id;
        for place in listener.places() {
            let anyone = anyone && place.id == chosen;
            if place.id == self.io.shared.id {
                self.give_way(anyone);
            } else {
                place.command(Command::GiveWay { anyone });
            }
        }
    }

    /// Closes idle connections on this dispatcher to free descriptors: some that never sent a whole frame. If there are
    /// none and `anyone` is set, closes one of the others.
    pub(crate) fn give_way(&mut self, anyone: bool) {
        let is_stranger = |conn: &Conn| conn.core.shared.counters.frames_received.get() == 0;
        if !self.end_idlest(STRANGERS, is_stranger) && anyone {
            self.end_idlest(1, |_| true);
        }
    }

    /// Closes up to `most` accepted socket connections for which `such` is true, starting with the longest idle one.
    /// Returns whether it closed any.
    pub(crate) fn end_idlest(&mut self, most: usize, such: impl Fn(&Conn) -> bool) -> bool {
        let now = self.io.now;
        let idle_since = |key: Key| {
            let conn = self.conns.get(key)?;
            let core = &conn.core;
            let is_socket = matches!(conn.state, State::Opening(_) | State::Open(Link::Tcp(_) | Link::Shm(_)));
            let may_go = core.is_accepted && is_socket && now.saturating_duration_since(core.last_frame) >= PATIENCE;
            (may_go && core.proto.leaves_at().is_none() && such(conn)).then_some((core.last_frame, key))
        };
        let mut idle: Vec<_> = self.conns.keys().into_iter().filter_map(idle_since).collect();
        idle.sort_unstable_by_key(|(since, _)| *since);
        idle.truncate(most);
        for (since, key) in &idle {
            let idle = now.saturating_duration_since(*since).as_secs();
            let text = format!(
                "closed after {idle} s of silence: the process has reached its limit of connections or descriptors (`max_connections`, `ulimit -n`)"
            );
            self.io.shared.counters.gave_way.add(1);
            self.end(*key, Error::new(ErrorKind::Limit, text));
        }
        !idle.is_empty()
    }
}
