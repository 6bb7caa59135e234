//! Follows the [`Gate`](ucrpc_transport::__private::gate::Gate) of a connection, which keeps the order of calls while a channel with
//! one connection changes it. `ucrpc-proto` has the rules in `gate.rs`.

use std::sync::atomic::Ordering;

use ucrpc_transport::__private::gate::{Change, Facts, Step};
use ucrpc_transport::__private::outage::Traffic;
use ucrpc_transport::__private::peer;
use ucrpc_transport::Frame;

use super::connection::Conn;
use super::plain;
use super::send_queue::Lane;
use super::table::CallTable;
use crate::call::encode_signal;
use crate::wire::{Limits, Signal};

/// The correlation id of the fence. It is the highest, so the fence waits behind all other frames of the send queue.
pub(super) const FENCE: i64 = i64::MAX;

impl Conn {
    /// Returns true if the channel keeps the order of its calls, and does not know its server to be concurrent.
    pub(super) fn is_ordered(&self) -> bool {
        self.is_only && !self.is_concurrent.load(Ordering::Relaxed)
    }

    pub(super) fn traffic(&self, calls: &mut CallTable) -> Traffic {
        while calls.byte_streams.last().is_some_and(|id| self.streams.get(*id).is_none()) {
            calls.byte_streams.pop();
        }
        Traffic {
            has_calls: calls.waiting() > 0,
            has_streams: self.streams.len() > 0,
            has_byte_streams: !calls.byte_streams.is_empty(),
            is_ordered: self.is_ordered() && !calls.gate.has_passed(),
        }
    }

    fn is_known_ucrpc(&self) -> bool {
        self.is_interim || self.is_ucrpc.load(Ordering::Relaxed)
    }

    /// A server that has not answered yet may be brpc, so its fence is an ordinary call of a method that nobody has.
    fn fence(&self) -> Frame {
        if self.is_known_ucrpc() {
            return encode_signal(Signal::None, FENCE);
        }
        // Without credentials, it fits the limits.
        plain::question(FENCE, None, &Limits::DEFAULT).unwrap_or_default().into()
    }

    fn facts(&self, calls: &mut CallTable) -> Facts {
        self.streams.watch_last_end();
        let Traffic { has_calls, has_byte_streams, is_ordered, .. } = self.traffic(calls);
        let queue = &self.subchannel.queue;
        Facts {
            is_ordered,
            may_arrive: has_calls || calls.outage.has_backlog(),
            has_byte_streams,
            has_senders: true,
            has_waiting_call: queue.is_pooled || !queue.is_empty(),
            // `note` sets `settled` last.
            is_brpc: self.settled.load(Ordering::Acquire) && !self.is_known_ucrpc(),
            is_silent: peer(&self.sender).is_paused(),
            seems_stalled: calls.stall.is_likely(self.sender.stats().frames_received),
            has_outage_timeout: calls.outage.covers_calls(),
        }
    }

    /// Notes that the stream with this id is a byte stream. Returns false if it must take the next connection instead.
    pub(super) fn admit_byte_stream(&self, id: i64) -> bool {
        let mut calls = self.calls();
        if calls.gate.is_changing() {
            let facts = self.facts(&mut calls);
            calls.gate.use_gap(facts);
            self.streams.wake_task();
        }
        if !calls.gate.is_open() {
            return false;
        }
        if calls.byte_streams.len() > 2 * self.streams.len() {
            calls.byte_streams.retain(|id| self.streams.get(*id).is_some());
        }
        calls.byte_streams.push(id);
        calls.outage.on_byte_stream();
        true
    }

    /// Sends new calls to another connection, and closes this one after its last call.
    pub(super) fn dismiss(&self, change: Change) {
        if matches!(change, Change::Credentials | Change::GoAway) {
            self.subchannel.note_leaving(self);
        }
        let mut calls = self.calls();
        calls.gate.request(change);
        self.retired.store(true, Ordering::Release);
        drop(calls);
        self.streams.wake_task();
    }

    /// Says whether a faster spare waits. Returns true once the spare may replace this connection.
    pub(super) fn offer_spare(&self, is_open: bool) -> bool {
        if !self.is_only {
            return is_open;
        }
        self.streams.watch_ends();
        let mut calls = self.calls();
        if is_open {
            calls.gate.request(Change::Faster)
        } else {
            calls.gate.on_spare_lost()
        }
        drop(calls);
        self.review_gate();
        !self.calls().gate.is_open()
    }

    /// Takes the next step of a change.
    #[cold]
    pub(super) fn review_gate(&self) {
        let mut calls = self.calls();
        let mut facts = self.facts(&mut calls);
        calls.gate.use_gap(facts);
        // Asking makes each later sender wake the reader, so it waits until the gate has closed.
        facts.has_senders = calls.gate.is_open() || !self.departures().await_all(calls.admitted());
        let step = calls.gate.review(facts);
        if step == Step::SendFence {
            calls.queue.push(Lane::Main, FENCE, self.fence());
        }
        drop(calls);

        if step != Step::Wait {
            self.streams.wake_task();
            self.subchannel.on_gate_step(self, step);
        }
    }

    /// Notes that a call has timed out on this connection, or while it waited for it.
    pub(super) fn suspect_stall(&self) {
        let has_heartbeats = self.sender.info().is_some_and(|info| info.framing.is_none());
        if has_heartbeats || !self.is_only {
            return;
        }

        let mut calls = self.calls();
        calls.stall.on_timeout(self.sender.stats().frames_received);
        let is_fenced = calls.gate.is_fenced();
        drop(calls);
        if is_fenced {
            self.streams.wake_task();
        }
    }

    #[cold]
    pub(super) fn on_fence_answered(&self) {
        self.calls().gate.on_fence_answered();
        self.streams.wake_task();
    }
}
