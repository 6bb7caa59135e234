//! What a channel tells about its servers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Channel;
use super::fleet::Seat;
use super::health::{ServerHealth, ServerState, nearness};
use super::lane::Lane;
use crate::call::CallOptions;
use crate::cluster::ResolveError;
use crate::cluster::balance::Outcome;

impl Channel {
    /// The health of the servers. There is one entry for each connection that the channel may open.
    pub fn health(&self) -> Vec<ServerHealth> {
        let Some(fleet) = &self.inner.fleet else {
            let counters = &self.inner.counters;
            let attempts = [&counters.calls, &counters.retries, &counters.hedges];
            let calls = attempts.iter().map(|counter| counter.load(Ordering::Relaxed)).sum();
            return self.inner.lanes.all.iter().map(|lane| ServerHealth { calls, ..describe(lane, None) }).collect();
        };
        let table = fleet.table();
        let seats = table.whole.listed.iter().chain(&table.leaving);
        seats.flat_map(|seat| seat.member.lanes.all.iter().map(|lane| describe(lane, Some(seat)))).collect()
    }

    /// Why the latest look for servers gave no list that the channel could take. `None` after a good one.
    pub fn resolve_error(&self) -> Option<ResolveError> {
        self.inner.fleet.as_ref()?.table().refusal.clone()
    }

    /// Chooses a server so many times, and reports an answer from it without sending anything. This is for counting what
    /// that costs. Returns false if no server was open.
    #[doc(hidden)]
    #[inline(never)]
    pub fn pick_and_end(&self, times: u32) -> bool {
        let options = std::hint::black_box(CallOptions::default());
        (0..times).all(|time| {
            let took = Duration::from_nanos((20_000 + time % 256).into());
            let mut picked = self.inner.pick_first(false, &options);
            picked.as_mut().map(|picked| picked.report(Outcome::Answered, took)).is_some()
        })
    }
}

fn describe(lane: &Lane, seat: Option<&Seat>) -> ServerHealth {
    let (look, (failures, latency)) = (lane.look(), lane.health.read());
    let info = look.conn.as_ref().and_then(|conn| conn.sender.info());
    let near = seat.map_or_else(|| nearness(&lane.endpoint.address, info), |seat| seat.near);
    let load = seat.map(|seat| &seat.member.load);
    let mut why = Vec::new();
    match (look.state, &look.cause) {
        (ServerState::Open, _) => {}
        (_, Some(cause)) => why.push(cause.to_string()),
        (ServerState::Idle, _) => why.push("no call has needed it yet".to_owned()),
        (ServerState::Leaving, _) if look.is_closed => why.push("the list has dropped it".to_owned()),
        (ServerState::Leaving, _) => why.push("its connection takes no more calls".to_owned()),
        _ => {}
    }
    if look.conn.as_ref().is_some_and(|conn| conn.sender.is_peer_paused()) {
        why.push("paused or busy: its host answers, and its process does not".to_owned());
    }
    if load.is_some_and(|load| load.is_outlier()) {
        why.push("passed over: it fails, or is far slower than the others".to_owned());
    }
    why.extend(near.map(|near| format!("near: {near}")));
    why.extend(info.and_then(|info| info.fallback_reason.as_ref()).map(|reason| format!("on tcp: {reason}")));
    let waiting = || look.conn.as_ref().map_or(0, |conn| conn.calls().waiting() as u64);
    ServerHealth {
        address: lane.endpoint.address.clone(),
        is_open: look.conn.is_some(),
        failures,
        latency,
        rating: load.and_then(|load| load.rating()),
        tag: lane.endpoint.tag.clone(),
        weight: seat.map_or(1, |seat| seat.weight),
        state: look.state,
        since: look.since,
        transport: look.conn.as_ref().map(|conn| conn.transport),
        is_near: near.is_some(),
        calls: load.map_or(0, |load| load.begun()),
        in_flight: load.map_or_else(waiting, |load| load.in_flight().into()),
        why: why.join("; "),
    }
}
