//! Passes UCX's events, edges of descriptors and timers to the connections that they belong to.

use std::time::Duration;

use crate::{
    Error, ErrorKind, RecvBuf, Result,
    driver::{
        conn::{Conn, State},
        core::Core,
    },
    event::poller::Key,
    link::{
        Link,
        io::{Source, Timer, WorkerSlot},
        receive,
        ucx::workers::UcxOp,
    },
    open::NO_TOKEN,
    proto::header::{self, Kind},
    shared::{panics::guard, sent::Completion},
    ucx::{Event, WorkerId},
};

/// How often to call UCX's progress in one turn before looking at sockets and queues.
const PROGRESS_PER_TURN: usize = 64;

/// How many UCX events to handle in one turn.
const EVENTS_PER_TURN: usize = 1024;

impl Core {
    /// Calls UCX until it produces an event, has no work left, or has used its share of the turn. Events are handled at
    /// once, without another call that would probably find nothing: the next turn comes soon.
    pub(crate) fn progress(&mut self) -> bool {
        let mut worked = false;
        for slot in &mut self.io.workers {
            if let WorkerSlot::Ready(engine) = slot {
                worked |= engine.progress(PROGRESS_PER_TURN);
            }
        }
        for engine in &mut self.io.retired {
            worked |= engine.progress(PROGRESS_PER_TURN);
        }
        worked
    }

    /// Handles the events that UCX's callbacks have queued.
    pub(crate) fn take_events(&mut self) -> bool {
        for taken in 0..EVENTS_PER_TURN {
            let Some(engine) = self.io.engine_with_events() else { return taken > 0 };
            let worker = engine.worker.id();
            let Some(event) = engine.worker.poll_event() else { return taken > 0 };
            match event {
                Event::Message { header, data, from: None } => self.on_message(worker, &header, data),
                Event::Message { header, data, from: Some(ep) } => self.on_cm_message(ep, &header, data),
                Event::Announced { header, rndv, from: None } => self.on_announced(&header, rndv),
                Event::Announced { header, rndv, from: Some(ep) } => self.on_cm_announced(ep, &header, rndv),
                Event::SendDone { token: NO_TOKEN, .. } => {}
                Event::SendDone { token, result } => self.on_sent(worker, token, result),
                Event::FetchDone { token, buf, result } => self.on_fetch_done(worker, token, buf, result),
                Event::EndpointFailed { ep, error } => self.on_endpoint_failed(ep, error),
                Event::ConnRequest { listener, request, client_addr } => {
                    self.on_cm_request(worker, listener, request, client_addr);
                }
            }
        }
        true
    }

    #[inline]
    fn on_message(&mut self, worker: WorkerId, bytes: &[u8], data: bytes::Bytes) {
        let Ok((header, inline)) = header::decode_with_head(bytes) else { return self.headless(bytes) };
        let key = Key { index: header.conn, generation: header.generation };
        self.guarded(key, |core| core.on_message_for(worker, key, header, inline, data));
    }

    #[inline]
    fn on_message_for(
        &mut self,
        worker: WorkerId,
        key: Key,
        header: header::FrameHeader,
        inline: &[u8],
        data: bytes::Bytes,
    ) {
        let Some(conn) = self.conns.get_mut(key) else { return self.stale("no such connection") };
        conn.core.heard(&mut self.io);
        let link = match conn.state.link_mut() {
            Some(Link::Ucx(link)) => {
                if self.io.in_doubt && link.over_memory {
                    self.io.heard_over_memory(link.ep);
                }
                link
            }
            None => return self.on_early_message(worker, key, header, inline, data),
            Some(_) => return self.stale("the connection does not use ucx"),
        };
        let given = match header.credit {
            Some(credit) => {
                let given = link.numbering.proto.give(credit);
                conn.core.make_ready(&mut self.io);
                given
            }
            None => Ok(()),
        };
        let (core, io) = (&mut conn.core, &mut self.io);
        let result = given.and_then(|()| match header.kind {
            Kind::Data => {
                let result = link.on_data(core, io, &header, inline, data);
                core.wake_reader();
                result
            }
            Kind::Head => link.on_head_message(core, io, header.seq, data),
            // A repeated proof is harmless. The peer opened when it received ours.
            Kind::Prove | Kind::Proved => Ok(()),
            _ => receive::control(core, io, &mut **link, (header.kind, header.seq), &data),
        });
        if result.is_err() || header.kind != Kind::Data || !core.proto.is_open() {
            self.settle(key, result);
        }
    }

    /// Handles a message for a connection that is not open yet: a PROVE or PROVED, or data that overtook the peer's
    /// READY.
    fn on_early_message(
        &mut self,
        worker: WorkerId,
        key: Key,
        header: header::FrameHeader,
        inline: &[u8],
        data: bytes::Bytes,
    ) {
        if self.conns.get(key).and_then(Conn::worker).is_some_and(|of| of != worker) {
            return self.stale("it belongs to an earlier attempt to connect");
        }
        let kind = header.kind;
        self.opening_step(key, |opening, core, io| opening.on_proof(core, io, kind));
        let is_open = self.conns.get(key).is_some_and(|c| matches!(c.state, State::Open(Link::Ucx(_))));
        if is_open && !matches!(kind, Kind::Prove | Kind::Proved) {
            let mut bytes = [0; header::MAX_HEADER];
            let len = header.encode(&mut bytes);
            self.on_message(worker, &[&bytes[..len], inline].concat(), data);
        }
    }

    fn on_announced(&mut self, bytes: &[u8], rndv: crate::ucx::Rendezvous) {
        let Ok((header, inline)) = header::decode_with_head(bytes) else { return self.stale("an undecodable header") };
        let key = Key { index: header.conn, generation: header.generation };
        self.guarded(key, |core| core.on_announced_for(key, &header, inline, rndv));
    }

    fn on_announced_for(
        &mut self,
        key: Key,
        header: &header::FrameHeader,
        inline: &[u8],
        rndv: crate::ucx::Rendezvous,
    ) {
        let is_data = matches!(header.kind, Kind::Data | Kind::Head);
        if is_data && self.conns.get(key).is_some_and(|conn| conn.state.is_opening()) {
            self.opening_step(key, |opening, core, io| opening.on_proof(core, io, Kind::Data));
        }
        let Some(conn) = self.conns.get_mut(key) else { return self.stale("no such connection") };
        let Some(Link::Ucx(link)) = conn.state.link_mut() else {
            return self.stale("the connection does not use ucx");
        };
        if self.io.in_doubt && link.over_memory {
            self.io.heard_over_memory(link.ep);
        }
        conn.core.heard(&mut self.io);
        let (core, io) = (&mut conn.core, &mut self.io);
        let given = header.credit.map_or(Ok(()), |credit| {
            core.make_ready(io);
            link.numbering.proto.give(credit)
        });
        let result = given.and_then(|()| {
            if is_data {
                let result = link.on_announced(core, io, header, inline, rndv);
                core.wake_reader();
                return result;
            }
            Err(Error::new(ErrorKind::Protocol, format!("a {:?} frame by rendezvous", header.kind)))
        });
        self.settle(key, result);
    }

    /// Handles a message without our header. An empty one comes from the peer's UCX, which announces an endpoint that
    /// the peer has given up.
    #[cold]
    fn headless(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.stale("an undecodable header");
        }
    }

    #[cold]
    pub(crate) fn stale(&mut self, why: &str) {
        self.io.shared.counters.stale_messages.add(1);
        log!(debug, why, "ucx message dropped");
    }

    fn on_endpoint_failed(&mut self, ep: crate::ucx::EndpointId, error: Error) {
        // The endpoint may have been closed after the event was queued.
        let Some(key) = self.io.owner_of(ep) else { return };
        let Some(conn) = self.conns.get(key) else { return };
        if conn.state.is_opening() {
            self.opening_step(key, |opening, _, io| opening.on_ucx_failed(io, &error));
        } else {
            let error = conn.end_by_ucx(error);
            self.settle(key, Err(error));
        }
    }

    /// Polls for edges and handles them. Returns true if one brought something.
    pub(crate) fn poll(&mut self, timeout: Duration) -> bool {
        self.io.poller.poll(timeout);
        self.act_on_edges(|_, _| {})
    }

    /// Handles the edges of the last poll, and shows the key of each to `note`.
    #[inline(always)]
    pub(crate) fn act_on_edges(&mut self, note: impl Fn(&Self, Key)) -> bool {
        let mut worked = false;
        while let Some(edge) = &self.io.poller.next() {
            note(self, edge.key);
            // A socket that was read before its edge was taken is only writable now. That proves nothing about spinning.
            worked |= edge.readable || edge.closed;
            match self.io.sources.get(edge.key).copied() {
                Some(Source::Socket(key)) => {
                    self.heat(key, edge);
                    self.guarded(key, |core| core.on_socket(key, edge));
                }
                Some(Source::Bell(key)) => drop(self.guarded(key, |core| core.on_bell(key))),
                Some(Source::Pipe(key)) => drop(self.guarded(key, |core| core.on_pipe(key, edge.key))),
                Some(Source::Listener(key)) => self.accept(key),
                // Nothing to do here: the edge has ended the sleep, and `progress` does the work.
                Some(Source::Worker) | None => {}
            }
        }
        worked
    }

    pub(crate) fn fire_timers(&mut self) -> bool {
        let mut worked = false;
        while let Some(timer) = self.io.timers.pop(self.io.now) {
            worked = true;
            match timer {
                Timer::Connection(key) => drop(self.guarded(key, |core| core.on_connection_timer(key))),
                Timer::Listener(key) => self.on_listener_timer(key),
                Timer::Sleep(state) => drop(guard(&self.io.shared.counters, "a waker", || state.fire())),
            }
        }
        worked
    }
}

impl Core {
    /// Handles the end of a send.
    pub(crate) fn on_sent(&mut self, worker: WorkerId, token: u64, result: Result<()>) {
        let Some(UcxOp::Send { connection, done }) = self.io.take_op(worker, token) else { return };
        self.guarded(connection, |core| core.on_sent_for(connection, token, done, result));
    }

    fn on_sent_for(&mut self, connection: Key, token: u64, done: Option<Completion>, result: Result<()>) {
        if let Some(done) = done {
            done.complete(result.clone());
        }
        let Some(conn) = self.conns.get_mut(connection) else { return };
        let Some(link) = conn.state.link_mut() else { return };
        match link {
            Link::Ucx(link) => link.inflight -= 1,
            Link::Cm(link) => link.on_sent(token),
            _ => return,
        }
        // This frees a slot for another send, or it was the last send that a close was waiting for.
        let more = !conn.core.queue.is_empty() || link.waits_for_credit() || !conn.core.proto.is_open();
        if let Err(error) = result {
            let error = conn.end_by_ucx(error);
            return self.settle(connection, Err(error));
        }
        if more {
            conn.core.make_ready(&mut self.io);
        }
    }

    /// Handles the end of a fetch.
    pub(crate) fn on_fetch_done(&mut self, worker: WorkerId, token: u64, buf: RecvBuf, result: Result<()>) {
        let Some(op) = self.io.take_op(worker, token) else { return };
        let key = op.connection();
        self.guarded(key, |core| core.on_fetched_for(key, op, buf, result));
    }

    fn on_fetched_for(&mut self, key: Key, op: UcxOp, buf: RecvBuf, result: Result<()>) {
        let Some(conn) = self.conns.get_mut(key) else { return };
        let (core, io, failed) = (&mut conn.core, &mut self.io, result.is_err());
        let result = match conn.state.link_mut() {
            Some(Link::Ucx(link)) => link.on_fetched(core, io, op, buf, result),
            Some(Link::Cm(link)) => link.on_fetched(core, io, &op, buf, result),
            _ => return,
        };
        core.wake_reader();
        let result = result.map_err(|error| if failed { conn.end_by_ucx(error) } else { error });
        self.settle(key, result);
    }
}
