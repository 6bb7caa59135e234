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
        core::ConnCore,
        io::{Io, Source, Timer, WorkerSlot},
        ucx::{UcxLink, incoming::Held, workers::UcxOp},
    },
    open::{Arrival, on_notice},
    outcome::Completion,
    proto::{
        batch,
        header::{self, FrameHeader, Kind},
        padding,
        part::Announcement,
        rails::probe::Probe,
    },
    shared::panics::guard,
    ucx::{EndpointId, Event, NO_TOKEN, WorkerId},
};

/// How often to call UCX's progress in one turn before looking at sockets and queues.
const PROGRESS_PER_TURN: usize = 64;

/// How many UCX events to handle in one turn.
const EVENTS_PER_TURN: usize = 1024;

#[inline]
fn is_arrival(event: &Event) -> bool {
    match event {
        Event::FetchDone { result, .. } | Event::WindowDone { result, .. } => result.is_ok(),
        _ => matches!(event, Event::Message { .. } | Event::Announced { .. }),
    }
}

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
    #[inline]
    pub(crate) fn take_events(&mut self) -> bool {
        self.io.engine_with_events().is_some() && self.handle_events()
    }

    #[inline(never)]
    fn handle_events(&mut self) -> bool {
        for taken in 0..EVENTS_PER_TURN {
            let Some(engine) = self.io.engine_with_events() else { return taken > 0 };
            let worker = engine.worker.id();
            let Some(event) = engine.worker.poll_event() else { return taken > 0 };
            engine.arrivals += u64::from(is_arrival(&event));
            match event {
                Event::Message { header, data, from } => match header::plain(&header).filter(|_| from.is_none()) {
                    Some(header) => self.on_ucx_message(worker, &header, true, |link, core, io| {
                        let head = data.len();
                        link.on_whole(core, io, header.seq, data, head)
                    }),
                    None => self.on_message(worker, from, &header, Held::Here(data)),
                },
                Event::Announced { header, rndv, from } => match Probe::decode(&header).filter(|_| from.is_none()) {
                    Some(probe) => self.on_probe(worker, probe, Arrival::Announced(rndv)),
                    None => self.on_message(worker, from, &header, Held::Remote(rndv.into())),
                },
                Event::SendDone { token: NO_TOKEN, .. } => {}
                Event::SendDone { token, result } | Event::WindowDone { token, result } => {
                    let Some(op) = self.io.take_op(worker, token) else { continue };
                    self.guarded(op.connection(), |core| match op {
                        UcxOp::Send { connection, done } => core.on_sent(connection, Some(token), done, result),
                        UcxOp::SendPart { connection, seq } => core.on_part_sent(connection, seq, result),
                        op => core.on_fetched(&op, None, result),
                    });
                }
                Event::FetchDone { token, buf, result } => {
                    let Some(op) = self.io.take_op(worker, token) else {
                        self.on_probe_fetched(worker, token, buf, result);
                        continue;
                    };
                    self.guarded(op.connection(), |core| core.on_fetched(&op, Some(buf), result));
                }
                Event::EndpointFailed { ep, error } => self.on_endpoint_failed(ep, error),
                Event::ConnRequest { listener, request, client_addr } => {
                    self.on_cm_request(worker, listener, request, client_addr);
                }
            }
        }
        true
    }

    /// Finds the connection of a message. UCX says where it comes `from` if its connection manager made the endpoint.
    #[inline(never)]
    fn on_message(&mut self, worker: WorkerId, from: Option<EndpointId>, bytes: &[u8], data: Held) {
        if let Some(from) = from {
            let Some(key) = self.io.owner_of(from) else { return self.stale("no such connection") };
            self.guarded(key, |core| core.on_cm_message(key, bytes, data));
            return;
        }

        let bytes = padding::skip(bytes);
        if let Ok((header, inline)) = header::decode_with_head(bytes) {
            let is_whole = header.kind == Kind::Data && matches!(data, Held::Here(_));
            self.on_ucx_message(worker, &header, is_whole, |link, core, io| {
                link.on_message(core, io, (&header, inline), data)
            });
        } else if let Some(first) = batch::decode_header(bytes) {
            self.on_ucx_message(worker, &first, true, |link, core, io| link.on_batch(core, io, &first, data));
        } else if let Some(part) = Announcement::decode(bytes) {
            self.on_ucx_message(worker, &part.frame, false, |link, core, io| link.on_part(core, io, &part, data));
        } else {
            match (Probe::decode(bytes), data) {
                (Some(probe), Held::Here(data)) => self.on_probe(worker, probe, Arrival::Eager(data)),
                _ if !bytes.is_empty() => self.stale("an undecodable header"),
                // A message without a header comes from an endpoint that the peer has given up.
                (_, Held::Here(data)) => on_notice(&mut self.io, worker, &data),
                _ => {}
            }
        }
    }

    /// Passes a probe to its opening, unless that has gone on to another worker or has ended.
    #[cold]
    #[inline(never)]
    fn on_probe(&mut self, worker: WorkerId, probe: Probe, arrival: Arrival) {
        let key = Key { index: probe.conn, generation: probe.generation };
        if self.conns.get(key).is_some_and(|conn| conn.worker() == Some(worker)) {
            self.guarded(key, |core| {
                core.opening_step(key, |opening, core, io| opening.on_probe(core, io, probe, arrival))
            });
        }
    }

    #[cold]
    #[inline(never)]
    fn on_probe_fetched(&mut self, worker: WorkerId, token: u64, buf: RecvBuf, result: Result<()>) {
        if let Some(probe) = self.io.engine(worker).and_then(|engine| engine.take_probe(token)) {
            self.on_probe(worker, probe, Arrival::Fetched(result.map(|()| buf.freeze())));
        }
    }

    /// Lets the link of a message `take` it. `is_whole` says that it has nothing but whole data frames.
    #[inline]
    fn on_ucx_message(
        &mut self,
        worker: WorkerId,
        header: &FrameHeader,
        is_whole: bool,
        take: impl FnOnce(&mut UcxLink, &mut ConnCore, &mut Io) -> Result<()>,
    ) {
        let key = Key { index: header.conn, generation: header.generation };
        self.guarded(key, |core| core.pass_to_link(worker, key, header, is_whole, take));
    }

    #[inline]
    fn pass_to_link(
        &mut self,
        worker: WorkerId,
        key: Key,
        header: &FrameHeader,
        is_whole: bool,
        take: impl FnOnce(&mut UcxLink, &mut ConnCore, &mut Io) -> Result<()>,
    ) {
        // A connection that is not open yet gets a PROVE or PROVED, or data that overtook the peer's READY.
        if let Some(conn) = self.conns.get(key).filter(|conn| conn.state.is_opening()) {
            if conn.worker().is_some_and(|of| of != worker) {
                return self.stale("it belongs to an earlier attempt to connect");
            }
            self.opening_step(key, |opening, core, io| opening.on_proof(core, io, header.kind));
            if matches!(header.kind, Kind::Prove | Kind::Proved) {
                return;
            }
        }
        let Some(Conn { core, state: State::Open(Link::Ucx(link)) }) = self.conns.get_mut(key) else {
            return self.stale("no such connection over ucx");
        };
        core.heard(&mut self.io);
        link.on_heard(core);
        if self.io.in_doubt && link.over_memory {
            self.io.heard_over_memory(link.ep);
        }
        let result = take(link, core, &mut self.io);
        if matches!(header.kind, Kind::Data | Kind::Head) {
            core.wake_reader();
        }
        if result.is_err() || !is_whole || !core.proto.is_open() {
            self.settle(key, result);
        }
    }

    fn on_cm_message(&mut self, key: Key, header: &[u8], data: Held) {
        let Some(Conn { core, state }) = self.conns.get_mut(key) else { return self.stale("no such connection") };
        core.heard(&mut self.io);
        let result = match (state.link_mut(), data) {
            (Some(Link::Cm(link)), data) => link.on_message(core, &mut self.io, header, data),
            (Some(_), _) => return self.stale("the connection does not use ucx's connection manager"),
            (None, Held::Here(data)) => {
                return self.opening_step(key, |opening, core, io| opening.on_cm_message(core, io, header, &data));
            }
            (None, Held::Remote(_)) => Err(Error::new(ErrorKind::Protocol, "a rendezvous in the handshake")),
        };
        core.wake_reader();
        self.settle(key, result);
    }

    #[cold]
    pub(crate) fn stale(&mut self, why: &str) {
        self.io.shared.counters.stale_messages.add(1);
        log!(debug, why, "ucx message dropped");
    }

    fn on_endpoint_failed(&mut self, ep: EndpointId, error: Error) {
        // The endpoint may have been closed after the event was queued.
        let Some(key) = self.io.owner_of(ep) else { return };
        let Some(conn) = self.conns.get(key) else { return };
        if conn.state.is_opening() {
            self.opening_step(key, |opening, core, io| opening.on_ucx_failed(core, io, &error));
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
    #[inline]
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
                Timer::ValidationSlots => self.io.admit_next_validation(),
                Timer::Sleep(state) => drop(guard(&self.io.shared.counters, "a waker", || state.fire())),
            }
        }
        worked
    }

    /// A list of parts has no `token` of its own.
    fn on_sent(&mut self, connection: Key, token: Option<u64>, done: Option<Completion>, result: Result<()>) {
        if let Some(done) = done {
            done.complete(result.clone());
        }
        let Some(conn) = self.conns.get_mut(connection) else { return };
        let Some(link) = conn.state.link_mut() else { return };
        match (&mut *link, token) {
            (Link::Ucx(link), Some(token)) => link.on_sent(&mut conn.core, token),
            (Link::Cm(link), Some(token)) => link.on_sent(token),
            _ => {}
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

    fn on_part_sent(&mut self, key: Key, seq: u32, result: Result<()>) {
        let Some(conn) = self.conns.get_mut(key) else { return };
        let Some(Link::Ucx(link)) = conn.state.link_mut() else { return };
        if let Some((done, result)) = link.on_part_sent(&mut conn.core, &mut self.io, seq, result) {
            self.on_sent(key, None, done, result);
        }
    }

    /// The read of a part has no `buf`.
    fn on_fetched(&mut self, op: &UcxOp, buf: Option<RecvBuf>, result: Result<()>) {
        let key = op.connection();
        let Some(conn) = self.conns.get_mut(key) else { return };
        let (core, io, failed) = (&mut conn.core, &mut self.io, result.is_err());
        let mut is_plain = false;
        let result = match (conn.state.link_mut(), op, buf) {
            (Some(Link::Ucx(link)), &UcxOp::Read { id, .. }, buf) => {
                link.on_read(core, io, id, result.map(|()| buf)).map(|only_delivered| is_plain = only_delivered)
            }
            (Some(Link::Cm(link)), _, Some(buf)) => link.on_fetched(core, io, op, buf, result),
            _ => return,
        };
        core.wake_reader();
        let result = result.map_err(|error| if failed { conn.end_by_ucx(error) } else { error });
        if result.is_err() || !is_plain || !conn.core.proto.is_settled() {
            self.settle(key, result);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write, os::unix::net::UnixStream};

    use super::*;
    use crate::{DispatcherConfig, LocalDispatcher};

    /// Otherwise a loop that sends large frames would go on spinning on the core that its peer needs.
    #[test]
    fn an_edge_that_only_offers_room_is_no_work() {
        let local = LocalDispatcher::new(DispatcherConfig::default()).expect("a dispatcher");
        let mut core = local.runner().parts().1.borrow_mut();
        let (ours, mut theirs) = UnixStream::pair().expect("sockets");
        core.io.poller.add(&ours, Key { index: 7, generation: 7 }).expect("added");
        core.io.poller.poll(Duration::ZERO);
        assert!(!core.io.poller.is_silent() && !core.poll(Duration::ZERO));
        theirs.write_all(b"input").expect("written");
        assert!(core.poll(Duration::ZERO));
    }
}
