//! Chooses among whole channels, by the rule by which a channel chooses among servers.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Instant;

use fastrand::Rng;

use super::choice::{Candidate, Choice, Load, Outcome, TICK};
use super::health::outcome_of;
use super::parallel::CombinedCall;
use crate::call::RawResponse;
use crate::client::credentials::Credentials;
use crate::client::{Channel, RawCall, RawCaller, park_on};
use crate::{Code, Deadline, Origin, Status};

/// Sends each call over the better of two channels, which may have different name services, credentials and other settings.
/// Generated clients take it instead of a channel.
///
/// A call goes on to another channel if its handler certainly did not run. One that [may run twice](crate::client::Call::repeatable)
/// also does after a broken connection. The timeout of the first channel covers all of that.
#[derive(Debug, Clone)]
#[doc(alias = "SelectiveChannel")]
pub struct Group(Arc<Channels>);

#[derive(Debug)]
struct Channels {
    choice: Choice<(usize, Channel)>,
    created: Instant,
    /// The tick of the last upkeep, which the calls do themselves.
    tick: AtomicU64,
}

/// Reports the end of a call, also if it is dropped.
struct Counted<'a> {
    load: &'a Load,
    is_timed: bool,
    started: Instant,
    outcome: Outcome,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.load.end(self.is_timed, self.outcome, self.started.elapsed().as_nanos() as u64, 0);
    }
}

impl Group {
    /// A group of equal channels. Without any, calls fail with [`Code::ENODATA`].
    pub fn new(channels: impl IntoIterator<Item = Channel>) -> Self {
        Self::weighted(channels.into_iter().map(|channel| (channel, 1)))
    }

    /// A group of channels, each with its weight. One with 0 is left out.
    pub fn weighted(channels: impl IntoIterator<Item = (Channel, u32)>) -> Self {
        let used = channels.into_iter().filter(|(_, weight)| *weight > 0).enumerate();
        let all = used.map(|(id, (channel, weight))| Candidate::new((id, channel), Arc::default(), weight, false));
        let choice = Choice::new(all.collect(), &mut Rng::new());
        Self(Arc::new(Channels { choice, created: Instant::now(), tick: AtomicU64::new(0) }))
    }

    /// `credentials` has those of each channel at the start of the call.
    async fn run(
        self,
        mut original: RawCall,
        credentials: BTreeMap<usize, Credentials>,
    ) -> Result<RawResponse, Status> {
        let Channels { choice, created, tick } = &*self.0;
        let mut started = Instant::now();
        let current = ((started - *created).as_nanos() / TICK.as_nanos()) as u64;
        if let ticks @ 1.. = current.saturating_sub(tick.fetch_max(current, Ordering::Relaxed)) {
            let ticks = ticks.try_into().unwrap_or(u32::MAX);
            choice.eject_silent(ticks);
            choice.upkeep(ticks);
        }
        let (mut tried, mut failure) = (Vec::new(), Status::new(Code::ENODATA, "the group has no channel"));
        let mut is_unstarted = true;
        while let Some(better) = choice.better_of_two(&mut Rng::new(), |(id, _)| !tried.contains(id)) {
            original.options.deadline = better.server.1.inner.limit(original.options.deadline, started);
            let Candidate { server: (id, channel), load, .. } =
                self.ready(better, &tried, original.options.deadline).await;
            let mut call = original.duplicate();
            call.options.credentials = Some(credentials[id].clone());
            if let Some(memory) = original.options.take_response_memory() {
                call.options.set_response_memory(memory);
            }
            let mut counted =
                Counted { load, is_timed: load.begin(), started: Instant::now(), outcome: Outcome::Cancelled };
            let result = channel.call(call).await;
            counted.outcome = result.as_ref().err().map_or(Outcome::Answered, judge);
            drop(counted);
            let Err(status) = result else { return result };
            tried.push(*id);
            is_unstarted &= status.did_not_run();
            (failure, started) = (status.unstarted(is_unstarted), Instant::now());
            let options = &original.options;
            let was_sent = failure.stats().is_none_or(|stats| stats.attempts > 0);
            let may_go_on = is_unreachable(&failure) && (!was_sent || options.repeatable == Some(true));
            let has_more = options.max_attempts.is_none_or(|most| tried.len() < most as usize);
            if !(may_go_on || failure.is_refusal()) || !has_more || options.deadline.is_expired(started) {
                break;
            }
        }
        Err(failure)
    }

    /// The better channel if it has a connection, and otherwise an untried one that has. If none has, it is the first to
    /// connect or to fail.
    async fn ready<'a>(&'a self, better: &'a Member, tried: &[usize], deadline: Deadline) -> &'a Member {
        let choice = &self.0.choice;
        let is_ready = |(id, channel): &(usize, Channel)| !tried.contains(id) && channel.inner.is_ready();
        if tried.len() + 1 == choice.all().len() || is_ready(&better.server) {
            return better;
        }
        if let Some(other) = choice.better_of_two(&mut Rng::new(), is_ready) {
            return other;
        }
        let open = async |member: &'a Member| {
            let _ = member.server.1.inner.open(deadline, false).await;
            member
        };
        let untried = choice.all().iter().filter(|member| !tried.contains(&member.server.0));
        let mut opening: Vec<_> = untried.map(|member| Box::pin(open(member))).collect();
        poll_fn(|cx| opening.iter_mut().map(|one| one.as_mut().poll(cx)).find(Poll::is_ready).unwrap_or(Poll::Pending))
            .await
    }
}

type Member = Candidate<(usize, Channel)>;

fn is_unreachable(status: &Status) -> bool {
    matches!((status.origin(), status.code()), (Origin::Connection, _) | (Origin::Local, Code::ENODATA | Code::ECLOSE))
}

fn judge(status: &Status) -> Outcome {
    match outcome_of(status, !is_unreachable(status)) {
        // A mistake of the caller says nothing about the servers.
        Outcome::Rejected if status.origin() == Origin::Local => Outcome::Cancelled,
        outcome => outcome,
    }
}

impl RawCaller for Group {
    type Future = CombinedCall;

    fn call(&self, call: RawCall) -> CombinedCall {
        let channels = self.0.choice.all().iter().map(|one| &one.server);
        let credentials = channels.map(|(id, channel)| (*id, channel.inner.credentials.get())).collect();
        Box::pin(self.clone().run(call, credentials))
    }

    /// # Panics
    ///
    /// As [`Channel::block_on`] of any of the channels.
    fn block_on<F: Future>(&self, future: F) -> F::Output {
        match self.0.choice.all().iter().map(|one| &one.server.1).find(|channel| channel.inner.place.is_current()) {
            Some(channel) => channel.block_on(future),
            None => park_on(future),
        }
    }
}
