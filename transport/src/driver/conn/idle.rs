//! Connections of channels and servers on which nothing waits.
//!
//! Such a connection *rests*: it sends no PINGs and does not ask the kernel about its peer. It still answers PINGs, so the peer
//! need not know. The kernel reports the end of the peer's process as ever, and its keepalive finds a lost host in the end.
//!
//! | step | who takes it | when |
//! |---|---|---|
//! | [`Rest::Offered`] | the dispatcher, which wakes the protocol's task | no frame has moved for [`REST_AFTER`] |
//! | [`Rest::Allowed`] | that task | no call or stream waits |
//! | [`Rest::No`] | a caller, the task, or the dispatcher | a call begins, or anything but a control frame moves |
//!
//! After a rest, the peer has been silent for longer than the keepalive's interval, so it gets a PING at once.

use std::{
    cell::Cell,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use crate::{
    Keepalive,
    link::{Link, core::ConnCore},
    shared::connection::{Phase, Rest},
    tcp::Stream,
};

/// How long no frame must have moved before a rest. Shared memory has returned its idle buffers by then, and a connection that is
/// used every few seconds does not pay for the system calls that begin and end a rest.
const REST_AFTER: Duration = Duration::from_secs(5);

/// How often a resting connection is served. That returns the buffers of shared memory which the peer has released meanwhile.
const UPKEEP: Duration = Duration::from_secs(10);

/// Upkeeps that are due within this time share one wake-up, which costs more than they do.
const UPKEEP_SLACK: Duration = Duration::from_millis(100);

/// The kernel's keepalive during a rest. It also keeps the connection in the tables of firewalls and NATs.
const RESTING: Keepalive = Keepalive { interval: Duration::from_secs(10), deadline: Duration::from_secs(30) };

/// Offers a rest if it is time. The connection's timer calls this. A protocol that declines is asked again.
pub(crate) fn offer_rest(core: &mut ConnCore, now: Instant) {
    if !core.config.adapts_to_idleness {
        return;
    }
    let frames = frames_moved(core);
    if std::mem::replace(&mut core.idle.frames, frames) != frames {
        core.idle.since = now;
        core.shared.set_rest(Rest::No);
    } else if now >= core.idle.since + REST_AFTER {
        core.idle.since = now;
        core.shared.change_rest(Rest::No, Rest::Offered);
        core.wake_task();
    }
}

/// Begins or ends a rest, after something has happened to the connection.
pub(crate) fn follow_rest(core: &mut ConnCore, link: &mut Link, now: Instant) {
    let is_allowed = core.shared.rest() == Rest::Allowed;
    let rests = is_allowed && is_still(core, link);
    if is_allowed && !rests {
        core.shared.set_rest(Rest::No);
    }
    match (core.idle.upkeep_at, rests) {
        (None, false) => {}
        (None, true) => begin_rest(core, link, now),
        (Some(_), false) => end_rest(core, link),
        (Some(at), true) if now >= at => core.idle.upkeep_at = Some(next_upkeep(now)),
        (Some(_), true) => {}
    }
}

/// Closes a connection that its server no longer needs, without lingering, if the peer is silent and will get all frames anyway.
pub(crate) fn close_if_silent(core: &mut ConnCore, link: &Link, now: Instant) {
    let is_dismissed = core.config.adapts_to_idleness && core.shared.is_dismissed.load(Relaxed);
    let Some(keepalive) = core.config.keepalive.filter(|_| is_dismissed) else { return };
    let is_silent = if core.proto.has_heartbeat() {
        core.proto.is_peer_paused()
    } else {
        // Such a peer cannot be asked, so it gets the time that others have for an answer.
        core.look_at.get_or_insert(now + keepalive.interval);
        let dismissed_at = *core.idle.dismissed_at.get_or_insert(now);
        now >= dismissed_at.max(core.last_frame) + keepalive.deadline
    };
    if is_silent && has_sent_all(core, link) && !matches!(link, Link::Tcp(link) if link.kernel_has_unsent()) {
        core.shared.advance(Phase::Closing);
        core.queue.close();
        core.proto.close(now, Duration::ZERO);
    }
}

/// Includes the frames of side connections, which never rest themselves.
fn frames_moved(core: &ConnCore) -> u64 {
    let stats = core.shared.side_traffic.add_to(core.shared.counters.snapshot());
    stats.frames_sent + stats.frames_received
}

fn has_sent_all(core: &ConnCore, link: &Link) -> bool {
    core.queue.is_empty() && link.all_sent().is_some()
}

/// Returns true if nothing has happened since the offer, and nothing is under way that needs the connection's timer.
fn is_still(core: &ConnCore, link: &Link) -> bool {
    let needs_timer = match link {
        Link::Tcp(link) => link.is_mid_frame(),
        Link::Ucx(link) => link.fetches > 0,
        Link::Shm(_) => false,
        // It has no socket for the kernel to watch.
        Link::Cm(_) => true,
    };
    let is_receiving = needs_timer || link.is_paused() || link.waits_for_pool() || core.untaken().0 > 0;
    let has_news = core.shared.is_peer_paused.load(Relaxed) != core.proto.is_peer_paused() || core.shared.is_stalled();
    core.proto.is_open()
        && frames_moved(core) == core.idle.frames
        && has_sent_all(core, link)
        && !is_receiving
        && !has_news
}

fn begin_rest(core: &mut ConnCore, link: &Link, now: Instant) {
    core.idle.upkeep_at = Some(next_upkeep(now));
    core.is_probed_by_kernel = false;
    if let Some(Err(error)) = socket(link).map(|socket| socket.set_keepalive(&RESTING)) {
        log!(warn, %error, "the kernel's keepalive cannot be set");
    }
}

fn end_rest(core: &mut ConnCore, link: &mut Link) {
    core.idle.upkeep_at = None;
    match link {
        Link::Tcp(link) if !core.proto.has_heartbeat() => {
            link.answers.forget();
            core.watch_by_kernel(&link.stream);
        }
        // The kernel's slow probes may go on, because it sends none while PINGs pass.
        _ => {}
    }
}

fn socket(link: &Link) -> Option<&Stream> {
    match link {
        Link::Tcp(link) => Some(&link.stream),
        Link::Ucx(link) => Some(&link.stream),
        Link::Shm(_) | Link::Cm(_) => None,
    }
}

fn next_upkeep(now: Instant) -> Instant {
    thread_local!(static LAST: Cell<Option<Instant>> = const { Cell::new(None) });
    let at = LAST.get().filter(|last| *last >= now + UPKEEP).unwrap_or(now + UPKEEP + UPKEEP_SLACK);
    LAST.set(Some(at));
    at
}
