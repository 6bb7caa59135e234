//! What a channel tells about its servers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ucrpc_transport::__private::peer;

use super::choice::Outcome;
use super::endpoint_set::EndpointSnapshot;
use super::health::{ServerHealth, ServerState, nearness};
use crate::call::CallOptions;
use crate::client::Channel;
use crate::client::subchannel::Subchannel;
use crate::cluster::{Balance, ResolveError};

impl Channel {
    /// The health of the servers. There is one entry for each connection that the channel may open.
    pub fn health(&self) -> Vec<ServerHealth> {
        let Some(endpoints) = &self.inner.endpoints else {
            let counters = &self.inner.counters;
            let repeated = counters.retries.load(Ordering::Relaxed) + counters.hedges.load(Ordering::Relaxed);
            let calls = self.inner.calls.sum() + repeated;
            let all = self.inner.subchannels.all.iter();
            return all.map(|subchannel| ServerHealth { calls, ..describe(subchannel, None, false) }).collect();
        };
        let (snapshot, is_ring) = (endpoints.snapshot(), matches!(endpoints.balance, Balance::Ring(_)));
        let listed = snapshot.whole.listed.iter().chain(&snapshot.leaving);
        listed.flat_map(|at| at.subchannels().all.iter().map(|one| describe(one, Some(at), is_ring))).collect()
    }

    /// Why the latest look for servers gave no list that the channel could take. `None` after a good one.
    pub fn resolve_error(&self) -> Option<ResolveError> {
        self.inner.endpoints.as_ref()?.snapshot().refusal.clone()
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
            picked.as_mut().map(|picked| picked.report(Outcome::Answered, || took)).is_some()
        })
    }
}

fn describe(subchannel: &Subchannel, endpoint: Option<&EndpointSnapshot>, is_ring: bool) -> ServerHealth {
    let (now, (failures, latency)) = (subchannel.snapshot(), subchannel.health.read());
    let info = now.conn.as_ref().and_then(|conn| conn.sender.info());
    let near = endpoint.map_or_else(|| nearness(&subchannel.endpoint.address, info), |endpoint| endpoint.near);
    let load = endpoint.map(|endpoint| &endpoint.shared.load);
    let mut why = Vec::new();
    match (now.state, &now.cause) {
        (ServerState::Open, _) => {}
        (_, Some(cause)) => why.push(without_repeats(&cause.to_string())),
        (ServerState::Idle, _) => why.push("no call has needed it yet".to_owned()),
        (ServerState::Leaving, _) if subchannel.is_down() => why.push("the list has dropped it".to_owned()),
        (ServerState::Leaving, _) => why.push("its connection takes no more calls".to_owned()),
        _ => {}
    }
    let is_paused = now.conn.as_ref().is_some_and(|conn| peer(&conn.sender).is_paused());
    if is_paused {
        why.push("paused or busy: its host answers, and its process does not".to_owned());
    }
    if load.is_some_and(|load| if is_ring { load.is_ejected() } else { load.is_outlier() }) {
        why.push("passed over: it fails, or is far slower than the others".to_owned());
    }
    why.extend(near.map(|near| format!("near: {near}")));
    why.extend(info.and_then(|info| info.fallback_reason.as_ref()).map(|reason| format!("on tcp: {reason}")));
    let waiting = || now.conn.as_ref().map_or(0, |conn| conn.calls().waiting() as u64);
    ServerHealth {
        address: subchannel.endpoint.address.clone(),
        is_open: now.conn.is_some(),
        is_paused,
        is_ejected: load.is_some_and(|load| load.is_ejected()),
        failures,
        latency,
        rating: load.and_then(|load| load.rating()),
        tag: subchannel.endpoint.tag.clone(),
        weight: endpoint.map_or(1, |endpoint| endpoint.weight),
        state: now.state,
        since: now.since,
        transport: now.conn.as_ref().map(|conn| conn.transport),
        is_near: near.is_some(),
        calls: load.map_or(0, |load| load.begun()),
        in_flight: load.map_or_else(waiting, |load| load.in_flight().into()),
        why: why.join("; "),
    }
}

/// Each layer begins an error with its own name for the same cause. This keeps the last one, which is the system's.
fn without_repeats(mut text: &str) -> String {
    while let Some((_, rest)) = text.split_once(": ").filter(|(kind, rest)| rest.to_lowercase().contains(kind)) {
        text = rest;
    }
    text.to_owned()
}
