//! What a connection does while its peer is silent. `outage.rs` has the states.
//!
//! At each deadline, the driver calls [`Connection::on_time`], reports what the kernel knows, and then calls [`Connection::endure`].

use std::time::{Duration, Instant};

use super::Connection;
use crate::{
    Error, ErrorKind, Result,
    liveness::{Liveness, LivenessAction},
    outage::{Cause, Outage},
    pause::{Inquiry, Sign},
};

impl<F> Connection<F> {
    /// Handles deadlines, and may return the number of a PING to send. While this side `is_paused` and reads nothing, the peer's
    /// silence means nothing.
    pub fn on_time(&mut self, now: Instant, is_paused: bool) -> Option<u64> {
        self.life.on_timeout(now);
        if is_paused {
            self.heard(now);
        }
        if self.inquiry().is_some() || self.outage().is_some() {
            return None;
        }

        self.outage = None;
        let liveness = self.liveness.as_mut()?;
        match liveness.poll(now)? {
            LivenessAction::Ping(id) => {
                self.inquiry = self.pause_timeout.map(|timeout| liveness.inquire(timeout, now));
                Some(id)
            }
            LivenessAction::Dead(silence) => {
                liveness.keep_asking(now);
                let silence = silence.as_millis();
                let text = format!("no sign of life from the peer for {silence} ms, the deadline of `keepalive`");
                self.on_cut_off(Cause::Unknown, Error::new(ErrorKind::TimedOut, text), now);
                None
            }
        }
    }

    /// The inquiry about a peer that has been silent since the last PING.
    fn inquiry(&self) -> Option<&Inquiry> {
        self.inquiry.as_ref().filter(|_| self.is_asking())
    }

    /// Returns the time between two looks at a silent peer, if it is time for [`Self::on_look`].
    pub fn look_due(&self, now: Instant) -> Option<Duration> {
        self.inquiry().filter(|inquiry| now >= inquiry.next_look()).map(Inquiry::step)
    }

    /// See [`Inquiry::look`].
    ///
    /// # Errors
    /// The peer has paused for too long.
    pub fn on_look(&mut self, now: Instant, sign: Sign, holds_memory: bool) -> Result<()> {
        let Some(inquiry) = &mut self.inquiry else { return Ok(()) };
        match inquiry.look(now, sign, holds_memory) {
            Ok(()) if sign == Sign::Paused => self.on_host_back(),
            Ok(()) => {}
            Err((Some(cause), error)) => self.on_cut_off(cause, error, now),
            Err((None, error)) => return Err(error),
        }
        Ok(())
    }

    /// The keepalive's deadline has passed. Without a heartbeat, the driver learns that from [`Answers`](crate::outage::Answers).
    pub fn on_cut_off(&mut self, cause: Cause, error: Error, now: Instant) {
        if let Some(outage) = &mut self.outage {
            outage.cause = cause;
            outage.error = error;
        } else {
            self.outage = Some(Box::new(Outage::new(cause, error, self.deadline, now)));
        }
    }

    /// The peer's kernel has answered since the outage began.
    pub fn on_host_back(&mut self) {
        self.outage.take_if(|outage| outage.cause == Cause::Host);
    }

    /// Set while the peer is cut off.
    #[inline]
    pub fn outage(&self) -> Option<&Outage> {
        self.outage.as_deref().filter(|_| self.is_asking() || !self.has_heartbeat())
    }

    /// # Errors
    /// The peer is cut off, and has been silent for as long as the connection's `patience`.
    pub fn endure(&mut self, patience: Duration, now: Instant) -> Result<()> {
        if self.outage().is_none() {
            self.outage = None;
        }
        self.outage.as_mut().map_or(Ok(()), |outage| outage.endure(patience, now))
    }

    /// Returns true if the last [`PROBE`](super::PROBE) was answered. The caller then sends the next one.
    pub fn begin_probe(&mut self) -> bool {
        !std::mem::replace(&mut self.is_probing, true)
    }

    /// Returns true if a PING was sent, and nothing has arrived since.
    pub fn is_asking(&self) -> bool {
        self.liveness.as_ref().is_some_and(Liveness::is_asking)
    }

    /// Returns true if the peer is silent beyond the keepalive's deadline, and may stay. That includes one that is cut off.
    pub fn is_peer_paused(&self) -> bool {
        self.inquiry().is_some_and(Inquiry::is_overdue) || self.outage().is_some()
    }

    /// When to call [`Self::on_time`].
    pub fn next_deadline(&self, is_paused: bool) -> Option<Instant> {
        let look = self.outage().map(Outage::next_look).or_else(|| self.inquiry().map(Inquiry::next_look));
        let alive = look.or_else(|| self.liveness.as_ref()?.next_timeout());
        [alive, self.pong_at.filter(|_| is_paused), self.life.next_timeout()].into_iter().flatten().min()
    }
}
