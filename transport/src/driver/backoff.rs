//! Decides how often a spinning loop polls its sockets. It asks the poller rarely, and reads some busy sockets without
//! asking.

use crate::{
    driver::{conn::State, core::Core},
    event::poller::{Edge, Key},
    link::{
        Link,
        io::{Hot, Io, WorkerSlot},
    },
};

/// Turns between two looks at the clock and the sockets while a spinning loop uses UCX. One epoll call takes as long as
/// ten idle turns of UCX over shared memory. The distance doubles from the first value to the second (about 5 us) while
/// the sockets are silent, and drops back when one of them has data.
const TURNS_PER_POLL: [u32; 2] = [1, 256];

/// The highest distance while the loop reads busy stream connections in every turn. Such a turn already costs a system
/// call.
const TURNS_PER_POLL_HOT: u32 = 64;

/// The highest distance for a loop that sleeps as soon as it has nothing to do. Sleeping polls the sockets anyway, so
/// this only matters for a loop that always has work. It equals eight turns that found work.
const TURNS_PER_POLL_EVENT: u32 = 8 * WORKING_TURN;

/// A turn that found work counts as this many idle turns, because it may have taken long.
const WORKING_TURN: u32 = 8;

/// How many stream connections a spinning loop reads in every turn without waiting for an edge. A read that finds
/// nothing costs less than an epoll call that finds nothing, and a read that finds data saves the epoll call.
const HOT_STREAMS: usize = 4;

/// After this many turns without data, a stream connection is no longer read in every turn.
const COOLS_AFTER: u32 = 256;

/// A connection with large messages is read at least once in this many turns, however much the others send.
const LONGEST_WAIT: usize = 16;

impl Core {
    /// Notes that a socket had an edge, since more data may follow soon.
    pub(crate) fn heat(&mut self, key: Key, edge: &Edge) {
        if self.io.hot.iter().any(|hot| hot.key == key) || self.io.sleeps_at_once {
            return;
        }
        (self.io.poll_distance, self.io.turns_to_poll) = (TURNS_PER_POLL[0], TURNS_PER_POLL[0]);
        if edge.readable
            && self.io.hot.len() < HOT_STREAMS
            && self.conns.get(key).is_some_and(|conn| matches!(conn.state, State::Open(Link::Tcp(_))))
        {
            self.io.hot.push(Hot { key, idle: 0 });
        }
    }

    /// Prepares turns that look for input on one connection, or on all of them. Returns true if that one uses a network transport
    /// of UCX.
    #[inline]
    pub(super) fn expect_input(&mut self, on: Option<Key>) -> bool {
        let Self { io, conns, .. } = self;
        io.sleeps_at_once = false;
        io.hot.clear();
        match on.and_then(|key| Some((key, conns.get_mut(key)?.state.link_mut()?))) {
            Some((key, Link::Tcp(_))) => io.hot.push(Hot { key, idle: 1 }),
            Some((key, Link::Shm(link))) => link.watch(key, io),
            Some((_, Link::Ucx(link))) => return !link.over_memory,
            Some(_) => {}
            None => (io.poll_distance, io.turns_to_poll) = (TURNS_PER_POLL[0], TURNS_PER_POLL[0]),
        }
        false
    }

    /// Reads the connections that had data recently. Their edges still arrive, and may then find nothing left to read.
    #[inline]
    pub(crate) fn read_hot(&mut self) -> bool {
        if self.io.hot.is_empty() {
            return false;
        }
        let mut worked = false;
        let mut index = 0;
        while let Some(hot) = self.io.hot.get_mut(index) {
            hot.idle += 1;
            let (key, idle) = (hot.key, hot.idle);
            if idle == 1 {
                // It was emptied in the last turn, and the peer cannot have answered yet.
                index += 1;
                continue;
            }
            let read = self.guarded(key, |core| core.read_ahead_of_edge(key)).flatten();
            worked |= read == Some(true);
            match read {
                Some(true) => self.io.hot[index].idle = 0,
                Some(false) if idle < COOLS_AFTER => {}
                _ => {
                    self.io.hot.swap_remove(index);
                    continue;
                }
            }
            index += 1;
        }
        worked
    }

    /// Reads connections that had to wait, in their order.
    #[inline]
    pub(crate) fn read_rest(&mut self) -> bool {
        let waiting = self.io.unread.len();
        for done in 0..waiting {
            if done >= waiting.div_ceil(LONGEST_WAIT) && self.io.is_read_enough() {
                break;
            }
            let Some(key) = self.io.unread.pop_front() else { break };
            // Such a turn is long, and all other connections wait for their edges.
            self.io.turns_to_poll = 0;
            self.guarded(key, |core| {
                let Some(conn) = core.conns.get_mut(key) else { return };
                let Some(Link::Tcp(link)) = conn.state.link_mut() else { return };
                let result = link.read_in_turn(&mut conn.core, &mut core.io);
                core.after_socket(key, result.map(drop));
            });
        }
        waiting > 0
    }

    /// Reads a connection without waiting for its edge. Returns whether it had data, or `None` if it should not be
    /// read.
    fn read_ahead_of_edge(&mut self, key: Key) -> Option<bool> {
        let conn = self.conns.get_mut(key)?;
        let State::Open(Link::Tcp(link)) = &mut conn.state else { return None };
        match link.read(&mut conn.core, &mut self.io) {
            Ok(has_data) if !(has_data && conn.core.is_unsettled) => Some(has_data),
            result => {
                self.after_socket(key, result.map(drop));
                Some(true)
            }
        }
    }
}

impl Io {
    /// Whether this turn has read enough. The application then handles what has come before more large messages are read.
    /// Otherwise they would push each other out of the processor's caches.
    #[inline]
    pub(crate) fn is_read_enough(&self) -> bool {
        self.read >= self.shared.config.turn_bytes
    }

    /// Whether to look at the clock and the sockets in this turn.
    #[inline]
    pub(crate) fn due_for_poll(&mut self, worked: bool) -> bool {
        let longest = if self.sleeps_at_once {
            TURNS_PER_POLL_EVENT
        } else if !self.hot.is_empty() {
            TURNS_PER_POLL_HOT
        } else if !self.rings.is_empty() || self.workers.iter().any(|slot| matches!(slot, WorkerSlot::Ready(_))) {
            TURNS_PER_POLL[1]
        } else {
            return true;
        };
        self.turns_to_poll = self.turns_to_poll.saturating_sub(if worked { WORKING_TURN } else { 1 });
        if self.turns_to_poll == 0 {
            let shortest = if self.sleeps_at_once { longest } else { TURNS_PER_POLL[0] };
            self.poll_distance = (self.poll_distance * 2).clamp(shortest, longest);
            self.turns_to_poll = self.poll_distance;
            return true;
        }
        false
    }

    /// Notes that sleeping has polled the sockets.
    pub(crate) fn polled(&mut self) {
        if self.sleeps_at_once {
            self.turns_to_poll = TURNS_PER_POLL_EVENT;
        }
    }

    /// Notes whether the loop sleeps as soon as it has nothing to do. It then reads nothing without an edge.
    pub(crate) fn set_sleeps_at_once(&mut self, sleeps: bool) {
        if sleeps && !self.sleeps_at_once {
            self.hot.clear();
        }
        self.sleeps_at_once = sleeps;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DispatcherConfig, LocalDispatcher};

    #[test]
    fn the_poller_is_asked_after_each_turn_with_large_messages() {
        let local = LocalDispatcher::new(DispatcherConfig::default()).expect("a dispatcher");
        let mut core = local.runner().parts().1.borrow_mut();
        core.io.set_sleeps_at_once(true);
        core.io.polled();
        assert!(!core.read_rest() && !core.io.due_for_poll(false));
        core.io.unread.push_back(Key { index: 7, generation: 7 });
        assert!(core.read_rest() && core.io.due_for_poll(false));
    }
}
