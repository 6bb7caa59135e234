//! How many side connections are worth having. Only speed depends on this.
//!
//! The server sees every large frame, so it offers the first one, and closes them when they are idle. Either end asks for more, if
//! their threads are busy or the network needs more flows, and closes them when it runs short of descriptors.

use std::time::Instant;

use ucrpc_transport::__private::flows::sides::Control;
use ucrpc_transport::__private::flows::{BACKLOG, Growth, MAX_FLOWS, Progress, Sample};
use ucrpc_transport::__private::{descriptors_used, peer};
use ucrpc_transport::Sender;

use super::connection::{Set, Side, takes_frames};
use super::dispatchers::{MAX_SIDES, SideDispatchers};
use super::flows::Flows;
use super::growth::Usage;
use super::idleness::Idleness;

/// None opens while the process uses more than this share of its descriptors.
const OPENS_BELOW: f64 = 0.5;

/// All close when it uses more than this share, so that main connections find the rest.
const CLOSES_ABOVE: f64 = 0.75;

/// What is fixed about one end of a main connection.
#[derive(Clone, Copy)]
pub(super) struct Kind {
    pub(super) is_server: bool,
    pub(super) is_ordered_server: bool,
    /// It has dispatchers for side connections over this transport, and so wants them not only to fill a network.
    pub(super) is_eager: bool,
    pub(super) may_have_flows: bool,
}

pub(super) struct Demand {
    kind: Kind,
    /// A server should make an offer.
    is_wanted: bool,
    pub(super) idleness: Idleness,
    /// The last review has found no large frames for a long time.
    is_idle: bool,
    /// The reading of the last review.
    usage: Option<Usage>,
    /// Set between hosts over TCP.
    pub(super) flows: Option<Flows>,
}

impl Demand {
    pub(super) fn new(kind: Kind, now: Instant) -> Self {
        let flows = kind.may_have_flows.then(|| Flows::new(kind.is_server, now));
        Self { kind, is_wanted: false, idleness: Idleness::new(now), is_idle: false, usage: None, flows }
    }

    /// Returns true if the connection has a permit for flows beyond the first, and so for frames that come early.
    pub(super) fn has_extra(&self) -> bool {
        self.flows.as_ref().is_some_and(|flows| !flows.places.is_empty())
    }

    pub(super) fn needs_reviews(&self, set: &Set) -> bool {
        !set.sides().is_empty() || (self.flows.as_ref().is_some_and(Flows::are_active) && !self.is_idle)
    }

    /// Notes a large frame. Returns true if the task of the main connection has something to do.
    pub(super) fn note_large(&mut self, set: &Set, len: u64, now: Instant) -> bool {
        self.idleness.note(len, now);
        let Kind { is_server, is_eager, .. } = self.kind;
        let begins = self.flows.as_ref().is_some_and(|flows| self.is_idle || (is_server && flows.told.is_none()));
        let lacks_one = is_server && is_eager && set.open_count() == 0 && set.open_offer().is_none();

        self.is_idle &= !begins;
        self.is_wanted |= lacks_one;
        begins || lacks_one
    }

    /// Notes what the peer asks for.
    pub(super) fn on_control(&mut self, set: &Set, control: Control) {
        match (control, &mut self.flows) {
            (Control::More, _) if self.kind.is_server => self.want_thread(set),
            (Control::Flows { count, is_ordered }, Some(flows)) => {
                flows.heard = Some(count.min(MAX_FLOWS as u64) as usize);
                flows.is_peer_ordered = is_ordered;
            }
            _ => {}
        }
    }

    /// Has a server offer one more side connection, because the threads of the others are busy.
    fn want_thread(&mut self, set: &Set) {
        self.is_wanted = (1..MAX_SIDES).contains(&set.sides().len());
        if let Some(flows) = self.flows.as_mut().filter(|_| self.is_wanted) {
            flows.for_threads = set.sides().len() + 1;
        }
    }

    /// Returns true if a server should offer a side connection, or a client take an offer.
    pub(super) fn wants_another(&self, set: &Set, now: Instant) -> bool {
        let Kind { is_server, is_eager, .. } = self.kind;
        let needs_flows = self.flows.as_ref().is_some_and(|flows| flows.target() > 1);
        let most = self.flows.as_ref().filter(|flows| flows.are_agreed()).map_or(MAX_SIDES, |it| it.ceiling(now));
        set.sides().len() < most && if is_server { self.is_wanted } else { is_eager || needs_flows }
    }

    /// Begins to open a side connection, if the process allows one more. After a failure, the next large frame asks again.
    pub(super) fn take_permit(&mut self, set: &Set) -> bool {
        self.is_wanted = false;
        descriptors_used() < OPENS_BELOW && self.flows.as_mut().is_none_or(|it| it.places.grow_to(set.sides().len()))
    }

    /// A socket was refused. This gives half of the flows back, so that other programs can connect.
    pub(super) fn on_refusal(&mut self, set: &mut Set, now: Instant) {
        if let Some(flows) = self.flows.as_mut().filter(|flows| flows.are_agreed()) {
            flows.on_refusal(set.open_count(), now);
            shrink_to(set, flows.ceiling(now));
        }
    }

    /// Closes side connections that are idle or take scarce descriptors, and asks for another one if that would help. Returns true if
    /// there are some, and they may stay.
    pub(super) fn review(&mut self, set: &mut Set, main: &Sender, own: Option<&SideDispatchers>, now: Instant) -> bool {
        let is_cut_off = peer(main).cause().is_some() || set.sides().iter().any(|side| side.socket.is_cut_off());
        if is_cut_off {
            self.idleness.postpone(now);
        }
        self.is_idle = self.idleness.is_idle(now) && (set.sides().is_empty() || !has_queued(set, main));
        self.sample_flows(set, main, is_cut_off, now);
        if set.sides().is_empty() {
            return false;
        }

        let must_close = (self.kind.is_server && self.is_idle) || descriptors_used() > CLOSES_ABOVE;
        set.stop(|_| must_close);
        own.into_iter().for_each(|own| self.review_threads(set, own, now));
        !must_close
    }

    fn review_threads(&mut self, set: &mut Set, own: &SideDispatchers, now: Instant) {
        let sides = set.sides();
        let busy = sides.iter().map(|side| side.socket.connection.dispatcher().busy_time().unwrap_or_default());
        let usage = Usage::new(now, busy);
        let is_busy = self.usage.replace(usage).is_some_and(|earlier| usage.wants_more(&earlier, own.cores));
        if is_busy && sides.len() < own.max_for_one() && sides.iter().all(Side::is_open) && set.unsent().is_empty() {
            if self.kind.is_server { self.want_thread(set) } else { set.send_newest(Control::More) }
        }
    }

    /// Measures the rate. While a socket `is_cut_off`, that says nothing about the flows.
    fn sample_flows(&mut self, set: &mut Set, main: &Sender, is_cut_off: bool, now: Instant) {
        let Some(flows) = self.flows.as_mut().filter(|flows| flows.are_active()) else { return };
        if self.is_idle {
            flows.growth = Growth::new(now);
            flows.for_threads = 0;
            flows.has_typed_stream = false;
            return;
        }
        // Other frames cannot leave the main connection then.
        if (flows.is_peer_ordered || self.kind.is_ordered_server) && !flows.has_typed_stream {
            return;
        }

        let Progress { delivered, backlog, round_trip, .. } = flows.main.sample(main);
        let open = set.open_count().max(1);
        let busy = usize::from(backlog >= BACKLOG);
        let mut sample = Sample { open, busy, delivered, backlog, round_trip, is_changing: is_cut_off };
        for side in set.sides_mut() {
            let Progress { delivered, backlog, .. } = side.socket.meter.sample(&side.socket.connection.sender());
            sample.busy += usize::from(backlog >= BACKLOG);
            sample.delivered += delivered;
            sample.backlog += backlog;
            sample.is_changing |= backlog >= BACKLOG && !takes_frames(side);
        }

        if sample.busy > 0 {
            self.idleness.postpone(now);
        }

        // A stream waits for its fence before it takes the new flows.
        sample.is_changing |= set.awaits_fence() && backlog >= BACKLOG && sample.busy == 1;
        flows.growth.on_sample(&sample, now);
    }

    /// Tells the peer how many flows this end wants for what it sends. A server also acts on what both want.
    pub(super) fn adjust_flows(&mut self, set: &mut Set, now: Instant) {
        let Some(flows) = &mut self.flows else { return };
        let extra = (set.sides().len() + usize::from(set.open_offer().is_some())).saturating_sub(1);
        flows.places.shrink_to(extra.max(usize::from(!set.early().is_empty())));

        let (wanted, target) = (flows.wanted(), flows.target());
        if flows.are_active() && flows.told.replace(wanted) != Some(wanted) {
            log!(debug, wanted, open = set.sides().len(), "a connection asks for flows");
            set.send_newest(Control::Flows { count: wanted as u64, is_ordered: self.kind.is_ordered_server });
        }

        if self.kind.is_server && flows.are_agreed() {
            // A single flow is no faster than the main connection.
            let target = if target == 1 { usize::from(self.kind.is_eager) } else { target };
            self.is_wanted |= target > 1 && !self.idleness.is_idle(now);
            self.is_wanted &= set.open_count() < target;
            shrink_to(set, target);
        }
    }
}

/// Returns true if frames wait in the send queue of any socket.
pub(super) fn has_queued(set: &Set, main: &Sender) -> bool {
    main.queued().0 > 0 || set.sides().iter().any(|side| side.socket.connection.queued().0 > 0)
}

/// Stops the newest side connections until at most `count` are open.
fn shrink_to(set: &mut Set, count: usize) {
    for _ in count..set.open_count() {
        let newest = set.sides().iter().filter(|side| side.is_open()).map(Side::number).max();
        set.stop(|side| Some(side.number()) == newest);
    }
}
