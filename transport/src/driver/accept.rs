//! Listeners: accepting connections, choosing a dispatcher for each, and pausing when there is no room.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{Ordering, fence},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;

use crate::{
    Error, ErrorKind, Result,
    driver::{conn::State, core::Core, fallback, listening::Listening},
    event::poller::Key,
    link::{
        core::ConnCore,
        io::{Io, Source, Timer},
    },
    open::{Opened, Opening, RawSocket, Role, Step},
    shared::{
        command::Command,
        connection::{self, Socket},
        info::{ConnectionInfo, Transport},
        listener::{ListenSocket, ListenerShared},
        placed::Placed,
    },
    tcp::{AcceptEnd, Sharing, Stream},
};

/// How long a listener pauses when the process has run out of descriptors.
const PAUSE: Duration = Duration::from_millis(50);

/// How often the log says that it does.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// How long a TCP socket stays open after it has begun to refuse new clients. Those whose TCP handshake is under way count as
/// connected and may be sending already, so this has to cover a round trip.
const LAST_CLIENTS: Duration = Duration::from_millis(20);

/// How many connections to accept per turn.
const ACCEPTS_PER_TURN: usize = 64;

impl Core {
    pub(crate) fn listen(&mut self, shared: Arc<ListenerShared>, socket: ListenSocket) {
        let key = self.listeners.insert(Listening::new(shared, socket));
        self.count_listeners();
        let Some(listening) = self.listeners.get_mut(key) else { return };
        if let ListenSocket::Stream(listener) | ListenSocket::Shm(listener) = &listening.socket {
            let source = self.io.sources.insert(Source::Listener(key));
            listening.source = Some(source);
            // epoll still has the entry of a dropped listener if its socket has stayed open elsewhere, and may now have come
            // back under the same number.
            self.io.poller.remove(listener);
            if let Err(error) = self.io.poller.add_readable(listener, source) {
                let error = Error::from_io("watching the listener", &error);
                return self.end_listener(key, error);
            }
            self.accept(key);
        }
    }

    fn count_listeners(&self) {
        let for_shm = self.listeners.values().filter(|l| matches!(l.socket, ListenSocket::Shm(_))).count();
        self.io.shared.counters.listeners.set((self.listeners.len() - for_shm) as u64);
    }

    /// The keys of a listener's sockets.
    fn listener_keys(&self, shared: &Arc<ListenerShared>) -> impl Iterator<Item = Key> + use<> {
        let mut keys = self.listeners.keys();
        keys.retain(|key| self.listeners.get(*key).is_some_and(|l| Arc::ptr_eq(&l.shared, shared)));
        keys.into_iter()
    }

    pub(crate) fn unlisten(&mut self, shared: &Arc<ListenerShared>) {
        for key in self.listener_keys(shared) {
            self.end_listener(key, Error::new(ErrorKind::Closed, "the listener was dropped"));
        }
    }

    /// Begins to close the sockets and openings that this dispatcher has of a listener that drains.
    pub(crate) fn drain(&mut self, shared: &Arc<ListenerShared>) {
        for key in self.listener_keys(shared) {
            let Some(listening) = self.listeners.get_mut(key) else { continue };
            if matches!(listening.socket, ListenSocket::Adopted) {
                listening.closes_at = Some(self.io.now);
                self.accept(key);
                continue;
            }
            let (ListenSocket::Stream(listener) | ListenSocket::Shm(listener)) = &listening.socket else {
                self.close_drained(key, shared);
                continue;
            };

            match listener.sharing {
                Sharing::Socket => self.close_drained(key, shared),
                Sharing::Port => {
                    // The kernel gives this socket its share of the new clients for as long as it is open.
                    listening.closes_at = Some(self.io.now);
                    self.accept(key);
                }
                Sharing::Nothing => {
                    listener.refuse_new();
                    let pause = listener.local_addr().map_or(Duration::ZERO, |_| LAST_CLIENTS);
                    listening.closes_at = Some(if pause.is_zero() { self.io.now } else { Instant::now() + pause });
                    self.accept(key);
                }
            }
        }
        self.hurry_openings(shared);
    }

    fn close_drained(&mut self, key: Key, shared: &Arc<ListenerShared>) {
        self.close_socket(key);
        if self.listener_keys(shared).next().is_none() {
            shared.one_less_pending();
        }
    }

    pub(crate) fn end_listener(&mut self, key: Key, error: Error) {
        let Some(listening) = self.listeners.get(key) else { return };
        // Without its Unix socket, a listener goes on over TCP.
        let ended = (!matches!(listening.socket, ListenSocket::Shm(_))).then(|| listening.shared.clone());
        self.close_socket(key);
        ended.into_iter().for_each(|shared| shared.close(error.clone()));
    }

    fn close_socket(&mut self, key: Key) {
        let Some(listening) = self.listeners.remove(key) else { return };
        if let Some(source) = listening.source {
            self.io.sources.remove(source);
        }
        if let Some(timer) = listening.timer {
            self.io.timers.cancel(timer);
        }
        match listening.socket {
            ListenSocket::Stream(listener) | ListenSocket::Shm(listener) => self.io.poller.remove(&listener),
            ListenSocket::Cm(listener) => {
                if let Some(engine) = self.io.engine(listener.worker()) {
                    engine.worker.close_listener(listener);
                }
            }
            ListenSocket::Adopted | ListenSocket::Mem => {}
        }
        self.count_listeners();
    }

    pub(crate) fn resume_accept(&mut self, shared: &Arc<ListenerShared>) {
        for key in self.listener_keys(shared) {
            self.accept(key);
        }
    }

    /// Accepts connections until none is waiting or there is no more room.
    pub(crate) fn accept(&mut self, key: Key) {
        let mut streams = Vec::new();
        let Some(listening) = self.listeners.get_mut(key) else { return };
        let listener = match &listening.socket {
            ListenSocket::Stream(listener) | ListenSocket::Shm(listener) => Some(listener),
            ListenSocket::Adopted => None,
            ListenSocket::Cm(_) | ListenSocket::Mem => return,
        };
        let shared = listening.shared.clone();
        let (mut budget, mut crowded) = (ACCEPTS_PER_TURN, false);
        let end = loop {
            // The command to drain is on its way, and clients that were sent away may be back before it.
            if listener.is_some_and(|listener| listener.sharing == Sharing::Socket) && shared.drains_since().is_some() {
                break Ok(AcceptEnd::Drained);
            }
            if shared.is_full() {
                shared.paused.store(true, Ordering::Release);
                self.io.shared.counters.accept_pauses.add(1);
                // Check again: room that appeared between the first check and setting the flag would go unnoticed. This
                // fence pairs with the one in `made_room`: either this thread sees the room, or the thread that made it
                // sees the flag.
                fence(Ordering::SeqCst);
                if shared.is_full() {
                    crowded = shared.is_full_of_handshakes();
                    break Ok(AcceptEnd::Drained);
                }
                shared.paused.store(false, Ordering::Release);
            }
            let mut on_accept = |stream| {
                shared.handshake_begins();
                streams.push(stream);
            };
            let end = match listener {
                Some(listener) => listener.accept(&mut 1, &mut on_accept),
                None => Ok(shared.accept_adopted(on_accept)),
            };
            budget -= 1;
            match end {
                Ok(AcceptEnd::Budget) if budget > 0 => {}
                other => break other,
            }
        };
        let since = listening.exhausted.unwrap_or(self.io.now);
        listening.exhausted = matches!(end, Ok(AcceptEnd::Exhausted(_))).then_some(since);
        let left = listening.closes_at.map(|at| at.saturating_duration_since(self.io.now));
        match end {
            Ok(AcceptEnd::Budget) => self.accept_later(key, Duration::ZERO),
            Ok(_) if left == Some(Duration::ZERO) => self.close_drained(key, &shared),
            Ok(AcceptEnd::Drained) => left.into_iter().for_each(|left| self.accept_later(key, left)),
            Ok(AcceptEnd::Exhausted(error)) => {
                if listening.warned.is_none_or(|at| self.io.now >= at + WARN_EVERY) {
                    listening.warned = Some(self.io.now);
                    log!(warn, address = %shared.address, %error, "the listener stops accepting for a moment");
                }
                self.io.shared.counters.accept_pauses.add(1);
                self.out_of_descriptors(&shared, since, streams.is_empty());
                self.accept_later(key, PAUSE);
            }
            Err(error) => self.end_listener(key, error),
        }
        if crowded {
            self.make_way(key, &shared);
        }
        self.distribute(&shared, streams);
    }

    /// Gives each accepted socket to a dispatcher.
    fn distribute(&mut self, shared: &Arc<ListenerShared>, streams: Vec<Stream>) {
        if shared.invite.is_some() && !streams.is_empty() {
            self.show_user(shared);
        }
        for stream in streams {
            let (place, placed) = shared.place();
            if place.id == self.io.shared.id {
                self.adopt_stream(shared, stream, &[], placed);
            } else {
                place.command(Command::Adopt { listener: shared.clone(), stream, ahead: Bytes::new(), placed });
            }
        }
    }

    /// New clients will check which user owns the Unix socket.
    fn show_user(&self, shared: &Arc<ListenerShared>) {
        for listening in self.listeners.values().filter(|listening| Arc::ptr_eq(&listening.shared, shared)) {
            if let ListenSocket::Shm(listener) = &listening.socket {
                listener.show_user();
            }
        }
    }

    pub(crate) fn accept_later(&mut self, key: Key, pause: Duration) {
        let at = self.io.after(pause);
        if let Some(listening) = self.listeners.get_mut(key) {
            self.io.sooner(&mut listening.timer, at, Timer::Listener(key));
        }
    }

    pub(crate) fn on_listener_timer(&mut self, key: Key) {
        if let Some(listening) = self.listeners.get_mut(key) {
            listening.timer = None;
            self.accept(key);
        }
    }

    /// Starts the handshake on an accepted socket. `ahead` has arrived already.
    pub(crate) fn adopt_stream(
        &mut self,
        listener: &Arc<ListenerShared>,
        stream: Stream,
        ahead: &[u8],
        placed: Placed,
    ) {
        if self.is_full() && !self.end_idlest(1, |conn| conn.state.is_opening()) {
            let peer = stream.addresses().0.map(tracing::field::display);
            log!(
                warn,
                peer,
                limit = self.conns.len(),
                "connection refused: the dispatcher is at its limit: raise `max_connections`"
            );
            self.io.shared.counters.handshakes_failed.add(1);
            return listener.handshake_over();
        }
        let key = self.new_accepted(listener);
        let Some(conn) = self.conns.get_mut(key) else { return };
        conn.core.placed = placed;
        let State::Opening(opening) = &mut conn.state else { return };
        if let Err(error) = opening.accept(&conn.core, &mut self.io, stream, ahead) {
            return self.end(key, error);
        }
        self.guarded(key, |core| core.on_opening_edge(key, None));
    }

    pub(crate) fn new_accepted(&mut self, listener: &Arc<ListenerShared>) -> Key {
        let config = listener.config.connection.clone();
        let deadline = self.io.after(config.connect_timeout);
        let opening =
            Opening::new(Role::Accept, listener.address.clone(), listener.policy(), deadline, VecDeque::new());
        let (handle, half) = connection::pair(self.io.shared.clone(), config);
        let key = self.adopt(half, opening);
        if let Some(conn) = self.conns.get_mut(key) {
            conn.core.is_accepted = true;
            conn.core.accepted = Some((handle, listener.clone()));
        }
        self.note_accepted(key);
        key
    }

    /// Continues a handshake. `closed` names the source of an edge that reported that the peer has closed.
    pub(crate) fn on_opening_edge(&mut self, key: Key, closed: Option<Key>) {
        self.opening_step(key, |opening, core, io| {
            closed.into_iter().for_each(|source| opening.note_closed(source));
            opening.on_edge(core, io)
        });
    }

    /// Takes one step of a handshake, and acts on the result.
    pub(crate) fn opening_step(
        &mut self,
        key: Key,
        step: impl FnOnce(&mut Opening, &mut ConnCore, &mut Io) -> Result<Step>,
    ) {
        let Some(conn) = self.conns.get_mut(key) else { return };
        let State::Opening(opening) = &mut conn.state else { return };
        let (core, io) = (&mut conn.core, &mut self.io);
        let result = step(opening, core, io).or_else(|error| opening.recover(core, io, error));
        if matches!(result, Ok(Step::Wait)) {
            *core.shared.step.lock() = opening.step();
        } else {
            opening.close_slow(io);
        }
        match result {
            Ok(Step::Wait) => self.settle(key, Ok(())),
            Ok(Step::Open(opened)) => self.opened(key, *opened),
            Ok(Step::Raw(socket)) => self.hand_over(key, *socket),
            Err(error) => self.end(key, error),
        }
    }

    /// Handles a connection that has just opened: installs its link and informs everyone who waits for it.
    pub(crate) fn opened(&mut self, key: Key, opened: Opened) {
        self.count_opened(&opened.info);
        let Some(conn) = self.conns.get_mut(key) else { return };
        conn.open(&mut self.io, opened);
        if let Some((handle, listener)) = conn.core.accepted.take() {
            listener.hand_out(handle);
            listener.handshake_over();
        }
        self.io.handshakes -= 1;
        self.io.end_validation(key);
        self.settle(key, Ok(()));
    }

    fn count_opened(&self, info: &ConnectionInfo) {
        let counters = &self.io.shared.counters;
        match &info.transport {
            Transport::Ucx(_) => counters.opened_ucx.add(1),
            Transport::Tcp => counters.opened_tcp.add(1),
            Transport::Unix => counters.opened_unix.add(1),
            Transport::SharedMemory => counters.opened_shm.add(1),
            Transport::Mem => counters.opened_mem.add(1),
        }
        counters.fallbacks.add((info.fallback_reason.is_some() && !info.route.is_rdma_required).into());
        fallback::note(info);
    }

    /// Gives the socket of a byte stream to the application, or that of a client that can wait to its dispatcher, which
    /// begins again. For this dispatcher, the connection ends here.
    fn hand_over(&mut self, key: Key, socket: RawSocket) {
        let RawSocket { stream, source, ahead, info, elsewhere } = socket;
        if elsewhere.is_none() {
            self.count_opened(&info);
        }
        self.io.poller.remove(&*stream);
        self.io.sources.remove(source);
        let Some(conn) = self.conns.get_mut(key) else { return };
        let Some(stream) = Arc::into_inner(stream) else {
            return self.end(key, Error::new(ErrorKind::System, "the socket is still in use"));
        };
        let accepted = conn.core.accepted.take();
        let (why, moved) = match elsewhere {
            Some(to) => ("another dispatcher serves the connection", Some((to, stream))),
            None => {
                // A client counts as connected once it sees the info, and then takes the socket.
                conn.core.shared.give_socket(Socket { fd: stream.into(), ahead: ahead.clone() });
                let _ = conn.core.shared.info.set(info);
                ("the application has taken the socket", None)
            }
        };
        conn.core.finish(Error::new(ErrorKind::Closed, why));
        self.close_link(key);
        match (accepted, moved) {
            (Some((_, listener)), Some((to, stream))) => {
                let placed = Placed::new(&to.staying, None);
                to.command(Command::Adopt { listener, stream, ahead, placed });
            }
            (Some((handle, listener)), None) => {
                listener.hand_out(handle);
                listener.handshake_over();
            }
            (None, _) => {}
        }
    }
}
