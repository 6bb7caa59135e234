//! The side connections of one main connection, as a state machine without I/O. Client and server run the same one.
//!
//! **The sockets share one fate.** Nothing is kept or sent twice. So either every frame is handled once, and those of a stream in their
//! order, or a method returns [`Lost`] and the caller ends the main connection. The argument has four steps:
//!
//! 1. Each socket delivers a prefix of the frames that it was given, so counting them shows whether any is missing.
//! 2. Whatever ends a side connection, each end sends [`Control::Stop`] with its count on the main one, and puts no more frames there.
//!    The peer answers [`Control::Done`] when it has handled that many. If the socket ends before they have arrived, they are lost.
//!    A proxy may tell only their sender of that end, which therefore passes it on as [`Control::Ended`].
//!    Keepalives behind the last other frame are not counted, so a socket that ends while nothing is under way fails nothing.
//! 3. A stream changes its socket only after a Done or a [fence](Control::Fence) has shown that its earlier frames were handled. Or
//!    its frames have sequence numbers, and wait for their predecessors. So no frame of a stream is handled behind a gap.
//! 4. No step waits for a time, so slowness ends nothing. A timeout only [stops](SideSet::on_timeout) side connections, and no other
//!    opens until those have delivered their frames. So a socket that stalls costs what is on it, and later frames take the main one.
//!
//! `sides/tests.rs` ends the sockets at every point of short exchanges, in every order of events.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::mem::{discriminant, replace, take};
use std::time::{Duration, Instant};

use super::{Early, Sending, SeqRange};

/// How long a client waits for its side connection to open and be accepted. UCX may have to start on both sides.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// The backoff after a failure to open doubles between these. Behind a load balancer, one of the first attempts may well succeed.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// Frames were lost or are out of order, so the main connection must end. Nobody knows which calls they belonged to.
#[derive(Debug, PartialEq, Eq)]
pub struct Lost;

/// Random bytes that let one connection join a certain main connection.
pub type Token = [u8; 16];

/// The server's invitation to open the side connection with the number `side`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Offer {
    pub side: u64,
    pub token: Token,
    /// The server does not rely on the order of calls. Otherwise, only streams may take the connection.
    pub takes_calls: bool,
    /// The client may keep the offer until it needs the connection, or gets [`Control::More`].
    pub can_wait: bool,
}

/// What the two ends tell each other. All but [`Self::Join`], keepalives and some fences travel on the main connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Control {
    Offer(Offer),
    /// The client's first frame on a side connection.
    Join(Token),
    /// The server has accepted the token of the side connection with this number.
    Joined(u64),
    /// The client asks for another offer, or the server asks it to take the open one.
    More,
    /// Asks for [`Self::Passed`] with this number, which grows.
    Fence(u64),
    /// All frames before the fence with this number, on its connection, have been handled.
    Passed(u64),
    /// The sender has put `sent` frames on a side connection, and puts no more there.
    Stop {
        side: u64,
        sent: u64,
    },
    /// All frames that the [`Self::Stop`] for the side connection with this number has counted have been handled.
    Done(u64),
    /// The side connection with this number has ended at the sender, which has sent its [`Self::Stop`] and has no [`Self::Done`].
    Ended(u64),
    /// Shows proxies that its connection is in use.
    Alive,
    /// The sender understands sequence numbers, and wants `count` flows. A server also says whether it is ordered.
    Flows {
        count: u64,
        is_ordered: bool,
    },
    /// All frames before this sequence number have been handled.
    Handled(u64),
}

/// Which connections the next frame of an outbox may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Route {
    /// Any open side connection, or else the main one.
    Unordered,
    /// A stream on the main connection, and the bytes of its large frames.
    Main { large: u64 },
    /// A stream that waits until the peer has passed a fence on the main connection. It stays there if the side connection stops meanwhile.
    Moving { side: u64, fence: u64 },
    /// A stream on a side connection. If that stops, the stream waits for the peer's confirmation, and returns.
    Side(u64),
    /// A stream whose frames have sequence numbers, and take any side connection. If all stop, it waits for the peer's confirmations, and returns.
    Spread,
    /// A stream that waits until the peer has passed a fence on its side connection.
    Returning { fence: u64 },
}

impl Route {
    pub const MAIN: Self = Self::Main { large: 0 };
}

/// Where the next frame of a [`Route`] goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    Main,
    /// The side connection at this index.
    Side(usize),
    /// The side connection at the index `at`, with the sequence number `start`.
    Numbered {
        at: usize,
        start: u64,
    },
    /// Nowhere, until one of several flows has emptied its queue.
    Full,
    /// Nowhere, until the peer has confirmed the frames before it.
    Wait,
}

/// What the reader of a side connection does next.
pub enum Read<T> {
    /// It handles this frame, whose sequence number is due.
    Handle(T),
    /// It reads the socket, and calls [`SideSet::on_frame`] or [`SideSet::on_end`].
    Socket,
    /// It takes a frame that has arrived already. Otherwise it calls [`SideSet::on_end`], because the socket has ended at the peer.
    Arrived,
    /// It takes no frames, but calls [`SideSet::on_end`] if the socket ends.
    AwaitEnd,
    /// It waits for a message, or for the frames of other side connections.
    Wait,
}

/// The result of [`SideSet::close`].
#[derive(Debug, PartialEq, Eq)]
pub enum Closing {
    /// The side connections have just been stopped, so there are messages to send.
    Begun,
    Waits,
    /// The peer has handled all frames of the side connections.
    Done,
    /// It has not done so in time.
    Expired,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    Running,
    /// The main connection closes after its side connections, or at this time.
    Closing {
        until: Instant,
    },
    /// The main connection has ended.
    Ended,
}

/// The direction from this end to the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Outbound {
    /// The client waits until then for the server to accept its token.
    Joining {
        until: Instant,
    },
    Open,
    Stopped,
    /// The peer has handled all frames.
    Done,
}

/// The direction from the peer to this end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Inbound {
    /// The client reads nothing yet, because it may have reached another server.
    Joining,
    Open,
    /// The socket has ended, and the peer has not said yet how many frames it had sent.
    Broken,
    /// The peer has stopped after `expected` frames.
    Draining {
        expected: u64,
    },
    Done,
}

/// What is known about a side connection that a timeout has stopped. A healthy one is over a round trip later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Suspicion {
    Raised,
    /// A review has found the peer's Stop, so the main connection works.
    MainAnswered,
    /// The next review has still found frames under way.
    Confirmed,
}

/// One end of a side connection.
#[cfg_attr(test, derive(Clone, Hash))]
pub struct Side<S> {
    pub socket: S,
    number: u64,
    has_joined: bool,
    /// The socket has closed or failed here.
    has_ended: bool,
    /// The peer has reported that the socket has closed or failed there.
    has_ended_at_peer: bool,
    outbound: Outbound,
    inbound: Inbound,
    sent: u64,
    /// The value of `sent` after the last frame that the peer must get. Later ones are keepalives, which may be lost.
    needed: u64,
    received: u64,
    /// The frames that have arrived, and that the application's planner has kept from the reader.
    skipped: u64,
    /// The end of the last range of sequence numbers that has arrived here.
    last_end: u64,
    suspicion: Option<Suspicion>,
}

impl<S> Side<S> {
    fn new(socket: S, number: u64, outbound: Outbound) -> Self {
        let has_joined = outbound == Outbound::Open;
        let inbound = if has_joined { Inbound::Open } else { Inbound::Joining };
        Self {
            socket,
            number,
            has_joined,
            has_ended: false,
            has_ended_at_peer: false,
            outbound,
            inbound,
            sent: 0,
            needed: 0,
            received: 0,
            skipped: 0,
            last_end: 0,
            suspicion: None,
        }
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns true if the server has accepted its token.
    pub fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// Returns true if this end may put frames here.
    pub fn is_open(&self) -> bool {
        self.outbound == Outbound::Open
    }

    /// How many frames this end has sent, including keepalives.
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// Returns true if frames of this end may be under way here.
    pub fn may_have_frames(&self) -> bool {
        self.needed > 0 && self.outbound != Outbound::Done
    }

    /// The socket has taken a keepalive. The peer counts it like any other frame, but does not miss it.
    pub fn on_keepalive_sent(&mut self) {
        self.sent += 1;
    }

    /// So far, the socket has dropped `count` frames on purpose. They are not lost, as they would not be on the main connection.
    pub fn set_skipped(&mut self, count: u64) {
        self.skipped = count;
    }

    fn has_got(&self, expected: u64) -> bool {
        self.received + self.skipped >= expected
    }

    fn is_over(&self) -> bool {
        self.outbound == Outbound::Done && self.inbound == Inbound::Done
    }

    fn stop(&mut self, unsent: &mut VecDeque<Control>) {
        if matches!(self.outbound, Outbound::Joining { .. } | Outbound::Open) {
            self.outbound = Outbound::Stopped;
            unsent.push_back(Control::Stop { side: self.number, sent: self.needed });
        }
    }

    fn confirm(&mut self, unsent: &mut VecDeque<Control>) {
        self.inbound = Inbound::Done;
        unsent.push_back(Control::Done(self.number));
    }

    fn on_joined(&mut self) {
        self.has_joined = true;
        if matches!(self.outbound, Outbound::Joining { .. }) {
            self.outbound = Outbound::Open;
        }
        if self.inbound == Inbound::Joining {
            self.inbound = Inbound::Open;
        }
    }

    fn on_stop(&mut self, expected: u64, unsent: &mut VecDeque<Control>) -> Result<(), Lost> {
        self.stop(unsent);
        match self.inbound {
            Inbound::Draining { .. } | Inbound::Done => {}
            Inbound::Joining | Inbound::Broken if !self.has_got(expected) => return Err(Lost),
            Inbound::Joining => self.confirm(unsent),
            // The reader confirms, because it may be handling the last frame just now, or that may wait for its predecessors.
            Inbound::Open | Inbound::Broken => self.inbound = Inbound::Draining { expected },
        }
        Ok(())
    }
}

/// The side connections of one main connection. `S` is a socket, and `T` a frame.
#[cfg_attr(test, derive(Clone, Hash))]
pub struct SideSet<S, T> {
    is_server: bool,
    phase: Phase,
    sides: Vec<Side<S>>,
    /// The messages that wait for the main connection.
    unsent: VecDeque<Control>,

    /// The last offer, and whether it has not been taken yet.
    offer: Option<(Offer, bool)>,
    /// The client takes each offer at once. Over RDMA, that costs both ends a UCX worker, so it is false until one of them has had a frame
    /// that does not suit the main connection.
    is_required: bool,
    /// Attempts to open one that have failed in a row, and the earliest time for the next.
    failures: u32,
    retry_at: Instant,

    /// The number of the last fence that this end has sent, its route, and the number of the last fence that the peer has passed.
    fences: u64,
    fenced: Route,
    passed: u64,
    /// The peer understands sequence numbers.
    can_spread: bool,
    /// The sequence numbers of the frames that this end spreads, and the peer's frames that wait for their predecessors.
    sequence: Sending,
    early: Early<T>,
}

/// The state, and the messages on the main connection.
impl<S, T> SideSet<S, T> {
    pub fn new(is_server: bool, now: Instant) -> Self {
        Self {
            is_server,
            phase: Phase::Running,
            sides: Vec::new(),
            unsent: VecDeque::new(),
            offer: None,
            is_required: false,
            failures: 0,
            retry_at: now,
            fences: 0,
            fenced: Route::MAIN,
            passed: 0,
            can_spread: false,
            sequence: Sending::default(),
            early: Early::default(),
        }
    }

    pub fn sides(&self) -> &[Side<S>] {
        &self.sides
    }

    pub fn sides_mut(&mut self) -> &mut [Side<S>] {
        &mut self.sides
    }

    pub fn open_count(&self) -> usize {
        self.sides.iter().filter(|side| side.is_open()).count()
    }

    /// Returns true if there are several flows to choose from.
    pub fn is_spread(&self) -> bool {
        self.can_spread && self.open_count() > 1
    }

    /// The messages that the caller sends on the main connection, in this order.
    pub fn unsent(&self) -> &VecDeque<Control> {
        &self.unsent
    }

    /// The main connection has taken the first of the [unsent](Self::unsent) messages.
    pub fn on_control_sent(&mut self) {
        self.unsent.pop_front();
    }

    /// Queues a message that makes earlier ones of its kind needless, so a peer cannot make them pile up.
    pub fn send_newest(&mut self, control: Control) {
        self.unsent.retain(|unsent| discriminant(unsent) != discriminant(&control));
        self.unsent.push_back(control);
    }

    /// Handles a message of the peer. One that makes no sense here is ignored.
    pub fn on_control(&mut self, control: Control) -> Result<(), Lost> {
        let mut all = self.sides.iter_mut();
        let mut find = |number| all.find(|side| side.number == number);
        match control {
            Control::Offer(offer) if !self.is_server && offer.side > self.offer.map_or(0, |(last, _)| last.side) => {
                self.is_required |= !offer.can_wait;
                self.offer = Some((offer, true));
            }
            Control::More if !self.is_server => self.is_required = true,
            Control::Joined(number) => {
                find(number).into_iter().for_each(Side::on_joined);
                self.failures = 0;
            }
            Control::Stop { side: number, sent } => match find(number) {
                Some(side) => side.on_stop(sent, &mut self.unsent)?,
                None => self.on_declined(number),
            },
            Control::Done(number) => {
                if let Some(side) = find(number).filter(|side| side.outbound == Outbound::Stopped) {
                    side.outbound = Outbound::Done;
                }
            }
            Control::Ended(number) => find(number).into_iter().for_each(|side| side.has_ended_at_peer = true),
            Control::Fence(number) => self.send_newest(Control::Passed(number)),
            Control::Passed(number) => self.passed = self.passed.max(number),
            Control::Flows { .. } => self.can_spread = true,
            Control::Handled(count) => self.sequence.on_report(count),
            Control::Offer(_) | Control::More | Control::Join(_) | Control::Alive => {}
        }
        Ok(())
    }
}

/// Opening. The server offers one side connection at a time, and the client dials it.
impl<S, T> SideSet<S, T> {
    /// The offer that has not been taken yet.
    pub fn open_offer(&self) -> Option<Offer> {
        self.offer.filter(|(_, is_open)| *is_open).map(|(offer, _)| offer)
    }

    /// Returns true if an offer has said that the server does not rely on the order of calls.
    pub fn takes_calls(&self) -> bool {
        self.offer.is_some_and(|(offer, _)| offer.takes_calls)
    }

    pub fn is_required(&self) -> bool {
        self.is_required
    }

    /// Has the client take the open offer, and all later ones. Returns true if there is something to do now.
    pub fn require(&mut self) -> bool {
        let is_due = !replace(&mut self.is_required, true) && self.open_offer().is_some_and(|offer| offer.can_wait);
        if is_due && self.is_server {
            self.unsent.push_back(Control::More);
        }
        is_due
    }

    /// From when a server may [offer](Self::offer) a side connection, or a client [dial](Self::on_dialled) one. `None` if that
    /// waits for an event.
    pub fn opens_at(&self) -> Option<Instant> {
        let has_offer = self.open_offer().is_some();
        let has_turn = if self.is_server { !has_offer } else { has_offer && self.is_required };
        let has_suspect = self.sides.iter().any(|side| side.suspicion.is_some());
        // A peer that reads no control messages must not cause more of them.
        (has_turn && !has_suspect && self.phase == Phase::Running && self.unsent.is_empty()).then_some(self.retry_at)
    }

    /// An attempt to open a side connection has failed. Returns the time for the next.
    pub fn back_off(&mut self, now: Instant) -> Instant {
        self.retry_at = now + FIRST_BACKOFF.saturating_mul(2_u32.saturating_pow(self.failures)).min(MAX_BACKOFF);
        self.failures = self.failures.saturating_add(1);
        self.retry_at
    }

    /// Makes the server's next offer. If a side connection `is_costly`, the client keeps the offer until one end [requires](Self::require) it.
    pub fn offer(&mut self, token: Token, takes_calls: bool, is_costly: bool) {
        let side = self.offer.map_or(0, |(last, _)| last.side) + 1;
        let offer = Offer { side, token, takes_calls, can_wait: is_costly && !self.is_required };
        self.offer = Some((offer, true));
        self.unsent.push_back(Control::Offer(offer));
    }

    /// The client has dialled `socket`, and sent the token of the open `offer` there.
    pub fn on_dialled(&mut self, offer: Offer, socket: S, now: Instant) {
        self.offer = Some((offer, false));
        self.sides.push(Side::new(socket, offer.side, Outbound::Joining { until: now + JOIN_TIMEOUT }));
    }

    /// The server takes a socket that has shown `token`, or returns it if that is not on offer.
    pub fn adopt(&mut self, token: &Token, socket: S) -> Result<(), S> {
        let is_valid = |offer: &Offer| self.is_server && offer.token == *token && self.phase == Phase::Running;
        let Some(offer) = self.open_offer().filter(is_valid) else { return Err(socket) };
        self.offer = Some((offer, false));
        self.sides.push(Side::new(socket, offer.side, Outbound::Open));
        self.unsent.push_back(Control::Joined(offer.side));
        Ok(())
    }

    /// The client has given up before its socket joined. That socket must not join later.
    fn on_declined(&mut self, side: u64) {
        if let Some(offer) = self.open_offer().filter(|offer| self.is_server && offer.side == side) {
            self.offer = Some((offer, false));
            self.unsent.extend([Control::Stop { side, sent: 0 }, Control::Done(side)]);
        }
    }
}

/// Sending. Where any open side connection will do, `choose` returns [`Next::Side`], [`Next::Full`], or [`Next::Main`] for none.
impl<S, T> SideSet<S, T> {
    /// Advances a route as far as the peer's confirmations allow. Call [`Self::on_sent`] if a side connection takes the frame.
    pub fn next(&mut self, route: &mut Route, choose: impl FnOnce(&mut Self) -> Next) -> Next {
        let start = self.sequence.start();
        match *route {
            Route::Unordered => choose(self),
            Route::Main { .. } => Next::Main,
            Route::Moving { fence, .. } | Route::Returning { fence } if self.awaits(fence) => Next::Wait,
            Route::Returning { .. } => {
                *route = Route::MAIN;
                Next::Main
            }
            Route::Moving { side, .. } | Route::Side(side) => {
                // A stream that is still moving has no frames there, so it does not wait for a stopped socket, which may have stalled.
                let has_arrived = matches!(route, Route::Side(_));
                let binds = |own: &Side<S>| own.is_open() || (has_arrived && own.outbound != Outbound::Done);
                let at = self.sides.iter().position(|own| own.number == side && binds(own));
                *route = at.map_or(Route::MAIN, |_| Route::Side(side));
                match at {
                    None => Next::Main,
                    Some(at) if !self.sides[at].is_open() => Next::Wait,
                    // The first frame with a sequence number follows those without one on their connection.
                    Some(at) if self.is_spread() && self.sequence.has_room() => Next::Numbered { at, start },
                    Some(at) => Next::Side(at),
                }
            }
            Route::Spread => match choose(self) {
                // On the only side connection, no frame can be early.
                Next::Side(at) if self.sequence.has_room() || self.sides.len() == 1 => Next::Numbered { at, start },
                Next::Main if !self.sides.iter().any(Side::may_have_frames) => {
                    *route = Route::MAIN;
                    Next::Main
                }
                Next::Full => Next::Full,
                _ => Next::Wait,
            },
        }
    }

    /// The side connection that `next` names has taken a frame of this route. With its sequence number, the frame has `len` bytes.
    pub fn on_sent(&mut self, route: &mut Route, next: Next, len: u64) {
        let (Next::Side(at) | Next::Numbered { at, .. }) = next else { return };
        let side = &mut self.sides[at];
        side.sent += 1;
        side.needed = side.sent;

        if matches!(next, Next::Numbered { .. }) {
            self.sequence.on_sent(len);
            *route = Route::Spread;
        }
    }

    /// Returns true if a stream waits until the peer has passed its fence.
    pub fn awaits_fence(&self) -> bool {
        self.awaits(self.fences)
    }

    fn awaits(&self, fence: u64) -> bool {
        self.passed < fence && self.phase != Phase::Ended
    }

    /// The number for a fence behind the frames of a stream on this route, and where the fence goes. An answer also stands for all
    /// lower numbers, so there is none while a fence is under way on another route.
    pub fn plan_fence(&mut self, route: Route, choose: impl FnOnce(&mut Self) -> Next) -> Option<(u64, Next)> {
        let route = if matches!(route, Route::Main { .. }) { Route::MAIN } else { route };
        if self.awaits_fence() && self.fenced != route {
            return None;
        }

        self.fenced = route;
        let next = match (route, self.next(&mut { route }, choose)) {
            (Route::Main { .. }, _) => Next::Main,
            (Route::Side(_), Next::Side(at) | Next::Numbered { at, .. }) => Next::Side(at),
            (Route::Spread, next @ Next::Numbered { .. }) => next,
            _ => return None,
        };
        Some((self.fences + 1, next))
    }

    /// The fence from [`Self::plan_fence`] has been sent, so its stream is [`Route::Moving`] or [`Route::Returning`].
    pub fn on_fence_sent(&mut self) {
        self.fences += 1;
    }
}

/// Receiving. Each side connection has one reader, which handles a frame before it calls [`Self::finish`] and reads on.
impl<S, T> SideSet<S, T> {
    /// The reader of the side connection with the number `only`, or of all, has handled its last frame. Returns the socket of another
    /// reader, if that has the next frame and must be woken.
    pub fn finish(&mut self, only: Option<u64>) -> Option<&mut S> {
        if !self.early.finish(only) {
            return None;
        }
        if let Some(handled) = self.early.poll_report() {
            self.send_newest(Control::Handled(handled));
        }

        let due = self.early.due().filter(|due| only.is_some_and(|only| only != *due))?;
        self.sides.iter_mut().find(|side| side.number == due).map(|side| &mut side.socket)
    }

    /// What the reader of the side connection at this index does next.
    pub fn read(&mut self, at: usize) -> Read<T> {
        let has_early = self.has_early(at);
        let side = &mut self.sides[at];
        if let Some(frame) = self.early.take(side.number) {
            return Read::Handle(frame);
        }
        let idle = if side.may_have_frames() && !side.has_ended { Read::AwaitEnd } else { Read::Wait };
        match side.inbound {
            Inbound::Joining => Read::AwaitEnd,
            Inbound::Draining { expected } if side.has_got(expected) => {
                if !has_early {
                    side.confirm(&mut self.unsent);
                }
                idle
            }
            Inbound::Draining { .. } if side.has_ended_at_peer => Read::Arrived,
            Inbound::Open | Inbound::Draining { .. } => Read::Socket,
            Inbound::Broken | Inbound::Done => idle,
        }
    }

    /// The frames that wait for their predecessors.
    pub fn early(&self) -> &Early<T> {
        &self.early
    }

    /// Returns true if frames of the side connection at this index wait for their predecessors.
    pub fn has_early(&self, at: usize) -> bool {
        self.sides[at].last_end > self.early.handled()
    }

    /// Counts a frame that a reader has taken. It comes back unless it has a `range`, and so leaves through [`Self::read`]. An honest peer
    /// makes it wait there only if the connection `has_extra` flows.
    pub fn on_frame(
        &mut self,
        at: usize,
        frame: T,
        range: Option<SeqRange>,
        has_extra: bool,
    ) -> Result<Option<T>, Lost> {
        let side = &mut self.sides[at];
        side.received += 1;
        let Some(range) = range else { return Ok(Some(frame)) };

        let may_come = (has_extra || range.start == self.early.handled()) && range.start >= side.last_end;
        if !may_come || !self.early.insert(side.number, range, frame) {
            return Err(Lost);
        }
        side.last_end = range.end;
        Ok(None)
    }

    /// A reader has seen the end of the socket at this index.
    pub fn on_end(&mut self, at: usize) -> Result<(), Lost> {
        let side = &mut self.sides[at];
        side.stop(&mut self.unsent);
        if !replace(&mut side.has_ended, true) && side.may_have_frames() {
            self.unsent.push_back(Control::Ended(side.number));
        }
        match side.inbound {
            Inbound::Draining { expected } if !side.has_got(expected) => return Err(Lost),
            Inbound::Open => side.inbound = Inbound::Broken,
            // If the server has accepted a joining socket after all, its frames may still be there to read.
            Inbound::Joining | Inbound::Draining { .. } | Inbound::Broken | Inbound::Done => {}
        }
        Ok(())
    }
}

/// Ending.
impl<S, T> SideSet<S, T> {
    /// Puts no more frames on the side connections that `is_it` chooses. Each closes when both ends have handled all of its frames.
    pub fn stop(&mut self, is_it: impl Fn(&Side<S>) -> bool) {
        self.sides.iter_mut().filter(|side| is_it(side)).for_each(|side| side.stop(&mut self.unsent));
    }

    /// Returns true if a side connection has stopped, and the peer has not confirmed this end's frames there.
    pub fn is_draining(&self) -> bool {
        self.sides.iter().any(|side| !side.is_open() && side.may_have_frames())
    }

    /// A call has timed out, perhaps on one of the side connections that `is_suspect` chooses. [`Self::review`] finds out.
    pub fn on_timeout(&mut self, is_suspect: impl Fn(&Side<S>) -> bool) {
        for side in self.sides.iter_mut().filter(|side| side.has_joined && side.suspicion.is_none() && is_suspect(side))
        {
            side.suspicion = Some(Suspicion::Raised);
            side.stop(&mut self.unsent);
        }
    }

    /// Call this a few times a second. Returns true, once for each suspect, if that has frames under way although the main connection
    /// answers. All side connections stop then.
    pub fn review(&mut self, now: Instant) -> bool {
        self.stop(|side| matches!(side.outbound, Outbound::Joining { until } if until <= now));

        let mut is_bad = false;
        for side in self.sides.iter_mut().filter(|side| !side.is_over()) {
            let has_answer = matches!(side.inbound, Inbound::Draining { .. } | Inbound::Done);
            is_bad |= side.suspicion == Some(Suspicion::MainAnswered);
            side.suspicion = side.suspicion.map(|suspicion| match suspicion {
                Suspicion::Raised if has_answer => Suspicion::MainAnswered,
                Suspicion::Raised => Suspicion::Raised,
                Suspicion::MainAnswered | Suspicion::Confirmed => Suspicion::Confirmed,
            });
        }
        self.stop(|_| is_bad);
        is_bad
    }

    /// Takes out the side connections that are over, whose sockets the caller closes.
    pub fn remove_over(&mut self, now: Instant) -> Vec<Side<S>> {
        let over: Vec<_> = self.sides.extract_if(.., |side| side.is_over()).collect();
        for side in &over {
            self.failures = if side.has_joined { 0 } else { self.failures };
            self.back_off(now);
        }
        over
    }

    /// Prepares the end of the main connection, for at most the time `linger`. Streams that return from side connections must
    /// be `flushed` too.
    pub fn close(&mut self, flushed: bool, linger: Duration, now: Instant) -> Closing {
        match self.phase {
            Phase::Running if self.sides.is_empty() && (flushed || self.fences == 0) => Closing::Done,
            Phase::Running => {
                // A century is as good as for ever, and does not overflow the clock.
                self.phase = Phase::Closing { until: now + linger.min(Duration::from_secs(u32::MAX.into())) };
                self.stop(|_| true);
                Closing::Begun
            }
            Phase::Closing { .. } if self.sides.is_empty() && self.unsent.is_empty() && flushed => Closing::Done,
            Phase::Closing { until } if now < until => Closing::Waits,
            Phase::Closing { .. } => Closing::Expired,
            Phase::Ended => Closing::Done,
        }
    }

    /// When [`Self::close`] expires, if it has begun.
    pub fn closes_at(&self) -> Option<Instant> {
        if let Phase::Closing { until } = self.phase { Some(until) } else { None }
    }

    pub fn has_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    /// The main connection is over. Returns the sockets and the frames that are left.
    pub fn end(&mut self) -> (Vec<Side<S>>, Early<T>) {
        self.phase = Phase::Ended;
        self.offer.iter_mut().for_each(|(_, is_open)| *is_open = false);
        (take(&mut self.sides), take(&mut self.early))
    }
}
