//! Sets the kernel's keepalive of a connection's socket, and reads what has become of its probes.
//!
//! If a host's own firewall or a missing route drops data, Linux sends window probes, and ends the connection at the 15th in a row
//! (`tcp_probe_timer`, `tcp_retries2`). Keepalive probes add to the same count. So a connection that may wait repeats only a few, and
//! gives the kernel no data during an outage that began while it was quiet.

use std::{sync::Arc, time::Duration};

use crate::{
    Keepalive,
    link::{core::ConnCore, io::Io, tcp::TcpLink},
    os::TcpInfo,
    proto::outage::{Acknowledgements, Cause, PATIENCE},
    shared::connection::Phase,
    tcp::Stream,
};

/// The kernel counts in whole seconds.
const SECOND: Duration = Duration::from_secs(1);

/// How many probes the kernel sends if the link judges them. Linux allows 127, and also counts those that the link has it repeat.
const MANY_PROBES: u32 = 127;

/// A connection that may wait repeats no probe after so many. The window probes that are left then last for more than a minute.
const FEW_PROBES: u8 = 5;

/// The silence before the first probe of an idle connection. That also keeps it in the tables of firewalls and NATs.
const IDLE_SILENCE: Duration = Duration::from_secs(10);

/// So many probes follow within this time, or within a patience above the default.
const IDLE_PROBES: u32 = 10;
const IDLE_PROBING: Duration = Duration::from_secs(20);

impl ConnCore {
    /// Lets the kernel end a quiet connection at the keepalive's deadline.
    pub(crate) fn watch_by_kernel(&self, stream: &Stream) {
        if let Some(keepalive) = self.config.keepalive {
            set(stream, keepalive.deadline(keepalive.deadline.max(self.config.outage_timeout)));
        }
    }

    /// Lets the kernel probe a peer that sends no heartbeats. If possible, it leaves the verdict to the link.
    pub(crate) fn probe_by_kernel(&self, stream: &Stream) {
        if !self.config.adapts_to_idleness || !TcpInfo::of(stream).counts_probes() {
            return self.watch_by_kernel(stream);
        }

        let patience = self.proto.peer.cut_off().map_or(Duration::ZERO, |_| self.shared.peer.patience());
        let interval = SECOND + Duration::from_secs(patience.as_secs() / 100);
        set(stream, Keepalive { interval, deadline: interval * MANY_PROBES });
    }

    /// Lets the kernel alone watch a connection on which nothing waits.
    pub(crate) fn probe_slowly(&self, stream: &Stream) {
        let patience = self.shared.peer.patience();
        let probing = if patience > PATIENCE { patience } else { IDLE_PROBING };
        let interval = probing / IDLE_PROBES;
        set(stream, Keepalive { interval, deadline: interval + probing });
        stream.probe_after(IDLE_SILENCE);
    }

    /// Does the same for a client without PINGs. Its kernel probes every second, so that the next call can see whether the host is silent.
    pub(crate) fn probe_for_next_call(&self, stream: &Arc<Stream>) {
        if !TcpInfo::of(&**stream).counts_probes() {
            return self.watch_by_kernel(stream);
        }

        self.shared.peer.set_idle_socket(stream);
        set(stream, Keepalive { interval: SECOND, deadline: IDLE_PROBING });
    }

    /// Keeps new frames from the kernel of a quiet connection until its outage is over.
    pub(crate) fn hold_frames(&mut self, link: &TcpLink, io: &mut Io) {
        let is_held = self.proto.peer.cut_off().is_some() && TcpInfo::of(&*link.stream).is_probed();
        link.half.lock().numbering.is_held = is_held;
        self.make_ready(io);
    }

    /// Repeats a lost probe sooner than the kernel would. During an outage, the kernel's own pace suffices.
    pub(crate) fn repeat_probe(&self, stream: &Stream) {
        let has_more = || self.shared.peer.patience().is_zero() || TcpInfo::of(stream).probes() < FEW_PROBES;
        if self.proto.peer.cut_off().is_none() && has_more() {
            stream.probe_after(SECOND);
        }
    }

    /// The probes of a keepalive that the program has set are left to the kernel.
    pub(crate) fn acknowledgements(&self, stream: &Stream) -> Acknowledgements {
        let info = TcpInfo::of(stream);
        let is_probed = self.config.adapts_to_idleness && info.is_probed();
        Acknowledgements { owed: info.unanswered(), is_probed, silence: info.silence() }
    }

    /// Returns true if a connection ends while its peer's host is silent. A side connection may be aborted just before its own deadline.
    pub(crate) fn has_lost_host(&self, stream: &Stream) -> bool {
        let unanswered = || TcpInfo::of(stream).unanswered();
        match self.proto.peer.cut_off() {
            Some(outage) => outage.cause == Cause::Host || unanswered().is_some(),
            None => self.shared.phase() == Phase::Aborted && unanswered().is_some_and(|time| time >= 2 * SECOND),
        }
    }
}

fn set(stream: &Stream, keepalive: Keepalive) {
    if let Err(error) = stream.set_keepalive(&keepalive) {
        log!(warn, %error, "the kernel's keepalive cannot be set");
    }
}
