//! One call to many servers at once: to all of them, or to one of each partition.

use std::collections::{BTreeMap, HashSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Instant;

use bytes::Bytes;
use prost::Message;
use ucrpc_transport::__private::Mutex;

use super::endpoint_set::{Snapshot, without_server};
use crate::call::Unmerged;
use crate::call::decode::decode_response_message;
use crate::call::merge::merge;
use crate::call::{Among, RawResponse, Response};
use crate::client::call::decode_polled;
use crate::client::subchannel::Found;
use crate::client::{Call, Channel, ChannelCall, RawCall, RawCaller};
use crate::cluster::{Endpoint, MAX_SERVERS};
use crate::{Code, Deadline, Status};

/// A call that consists of others. Dropping it cancels them.
pub type CombinedCall = Pin<Box<dyn Future<Output = Result<RawResponse, Status>> + Send>>;

impl Channel {
    /// Sends each call to all servers of the list.
    ///
    /// With [`repeatable(false)`](Call::repeatable), it calls an address only once, even if that is listed under several tags.
    #[doc(alias("ParallelChannel", "broadcast"))]
    pub fn all(&self) -> Parallel {
        Parallel { channel: self.clone(), is_partitioned: false, fail_limit: 1, keeps_last: false }
    }

    /// Sends each call to one server of each partition. A server with the tag `N/M` has partition N of M, counted from 0.
    ///
    /// While data moves to another number of partitions, the list may have several M. Each call then draws one that is
    /// complete, by the open weight of its weakest partition.
    #[doc(alias("PartitionChannel", "DynamicPartitionChannel", "shards"))]
    pub fn partitions(&self) -> Parallel {
        Parallel { is_partitioned: true, ..self.all() }
    }
}

/// One server of a channel, or one partition. Generated clients take it instead of a channel.
#[derive(Debug, Clone)]
pub struct Part {
    channel: Channel,
    among: Among,
    server: Option<Endpoint>,
}

impl Part {
    /// The server, for a part of [`Channel::all`].
    pub fn server(&self) -> Option<&Endpoint> {
        self.server.as_ref()
    }

    /// The partition and how many there are, for a part of [`Channel::partitions`].
    pub fn partition(&self) -> Option<(u32, u32)> {
        if let Among::Partition { index, of } = self.among { Some((index, of)) } else { None }
    }
}

impl RawCaller for Part {
    type Future = ChannelCall;

    fn call(&self, mut call: RawCall) -> ChannelCall {
        call.options.routing.among = self.among;
        self.channel.call(call)
    }

    #[inline(always)]
    fn poll_decoded<M: Message + Default>(
        call: &mut ChannelCall,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Response<M>, Status>> {
        call.poll_decoded(cx)
    }

    fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.channel.block_on(future)
    }
}

/// Sends each call to several [parts](Part) at once. Generated clients take it instead of a channel.
///
/// Awaiting a call merges the responses in the order of the parts: repeated fields, maps and attachments are joined. The call fails with
/// [`Code::ERESPONSE`] if the parts differ in another field, or in the value of a map's key. [`Call::each`] returns them one by one instead.
#[derive(Debug, Clone)]
pub struct Parallel {
    channel: Channel,
    is_partitioned: bool,
    fail_limit: usize,
    keeps_last: bool,
}

type Results = Vec<Result<RawResponse, Status>>;

impl Parallel {
    /// A merged call fails with [`Code::ETOOMANYFAILS`] as soon as so many parts have failed, or all. The others are
    /// cancelled then. Default: 1, so that no response lacks a part unasked. A partition without a server in the list counts
    /// as a part that has failed.
    #[must_use]
    pub fn fail_limit(mut self, parts: usize) -> Self {
        self.fail_limit = parts.max(1);
        self
    }

    /// Merges as protobuf does: of a field that is not repeated, the last value that is set counts, and the others are lost.
    #[must_use]
    pub fn keep_last_values(mut self) -> Self {
        self.keeps_last = true;
        self
    }

    /// The parts as they are now, for a request of its own to each. Waits for the first list, within the channel's timeout.
    ///
    /// # Errors
    ///
    /// [`Code::ENODATA`] if there is no server, or if the list lacks [too many](Self::fail_limit) partitions.
    pub async fn parts(&self) -> Result<Vec<Part>, Status> {
        self.parts_until(Deadline::NEVER).await
    }

    async fn parts_until(&self, deadline: Deadline) -> Result<Vec<Part>, Status> {
        let inner = &self.channel.inner;
        let incomplete = Status::new(Code::ENODATA, "the list has no servers for all of the tags 0/M to M-1/M");
        let Some(endpoints) = &inner.endpoints else {
            let only = self.part(Among::All, inner.subchannels.all.first().map(|first| first.endpoint.clone()));
            return if self.is_partitioned { Err(incomplete) } else { Ok(vec![only]) };
        };
        let poll = |_| {
            let snapshot = endpoints.snapshot_for_call();
            let parts = self.parts_of(&snapshot);
            let why = if snapshot.whole.listed.is_empty() { snapshot.whole.down.as_ref() } else { Some(&incomplete) };
            // Until a set of partitions is open, nobody knows which one works.
            let is_open = !self.is_partitioned || snapshot.schemes.iter().any(|(_, weight)| *weight > 0);
            match without_server(inner, why) {
                _ if !is_open && snapshot.whole.listed.iter().any(|endpoint| endpoint.is_due) => Poll::Pending,
                _ if !parts.is_empty() => Poll::Ready(Ok(parts)),
                Found::Down(status) => Poll::Ready(Err(status)),
                _ => Poll::Pending,
            }
        };
        inner.wait(deadline, poll).await
    }

    fn part(&self, among: Among, server: Option<Endpoint>) -> Part {
        Part { channel: self.channel.clone(), among, server }
    }

    fn parts_of(&self, snapshot: &Snapshot) -> Vec<Part> {
        if !self.is_partitioned {
            let listed = snapshot.whole.listed.iter();
            let each = listed.map(|at| (at.id, Endpoint { weight: at.weight, ..at.shared.entry.clone() }));
            return each.map(|(id, server)| self.part(Among::Server(id), Some(server))).collect();
        }
        let total: u64 = snapshot.schemes.iter().map(|(_, weight)| weight).sum();
        let (drawn, mut sum) = (fastrand::u64(..total.max(1)), 0);
        let scheme = snapshot.schemes.iter().find(|(_, weight)| {
            sum += weight;
            drawn < sum
        });
        let of = scheme.or(snapshot.schemes.first()).map(|(of, _)| *of);
        let of = of.or_else(|| self.nearly_complete(snapshot)).unwrap_or(0);
        (0..of).map(|index| self.part(Among::Partition { index, of }, None)).collect()
    }

    /// The number of partitions of which the list lacks the fewest, if a call can succeed without those.
    fn nearly_complete(&self, snapshot: &Snapshot) -> Option<u32> {
        let mut missing = BTreeMap::new();
        snapshot.parts.keys().for_each(|(of, _)| *missing.entry(*of).or_insert(*of as usize) -= 1);
        let (of, missing) = missing.into_iter().min_by_key(|(_, missing)| *missing)?;
        (missing < self.fail_limit.min(MAX_SERVERS)).then_some(of)
    }

    /// The parts start later, and not all at once.
    fn with_credentials(&self, mut call: RawCall) -> RawCall {
        call.options.credentials = Some(self.channel.inner.credentials.get());
        call
    }

    async fn run(&self, mut original: RawCall, fail_limit: Option<usize>) -> Result<(Vec<Part>, Results), Status> {
        original.options.deadline = self.channel.inner.limit(original.options.deadline, Instant::now());
        let mut parts = self.parts_until(original.options.deadline).await?;
        if original.options.repeatable == Some(false) {
            // The list may have one address under several tags.
            let mut called = HashSet::new();
            parts.retain(|part| part.server().is_none_or(|server| called.insert(server.address.clone())));
        }
        // In a long list, further calls would only wait for a connection.
        let limit = self.channel.inner.endpoints.as_ref().and_then(|endpoints| endpoints.snapshot().limit);
        let at_once = limit.map_or(parts.len(), |limit| 2 * limit);
        let results = join(&parts, original, at_once, fail_limit.map(|limit| limit.min(parts.len()))).await?;
        Ok((parts, results))
    }
}

/// The future of a [`Parallel`]'s call. Dropping it cancels the parts. Without the response's type, it merges as protobuf does.
/// A generated client that gets its response, also through tower's layers, still compares the parts.
#[must_use = "dropping it cancels the call"]
pub struct MergedCall {
    parts: Pin<Box<dyn Future<Output = Result<Vec<RawResponse>, Status>> + Send>>,
    started: Instant,
    keeps_last: bool,
}

debug!(MergedCall, |this| keeps_last: this.keeps_last);

impl MergedCall {
    fn poll_with(
        &mut self,
        cx: &mut Context<'_>,
        merge: impl FnOnce(Vec<Bytes>) -> Result<Bytes, Status>,
    ) -> Poll<Result<RawResponse, Status>> {
        let mut parts = ready!(self.parts.as_mut().poll(cx))?;
        let message = merge(parts.iter_mut().map(|part| std::mem::take(&mut part.message)).collect())?;
        let mut merged = RawResponse { message, ..join_rest(&parts) };
        merged.stats.latency = self.started.elapsed();
        Poll::Ready(Ok(merged))
    }
}

impl Future for MergedCall {
    type Output = Result<RawResponse, Status>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let keeps_last = self.keeps_last;
        let mut unmerged = None;
        let polled = self.poll_with(cx, |messages| {
            let (joined, parts) = Unmerged::join(&messages);
            unmerged = (!keeps_last).then(|| Box::new(parts));
            Ok(joined)
        });
        polled.map_ok(|response| RawResponse { unmerged, ..response })
    }
}

impl RawCaller for Parallel {
    type Future = MergedCall;

    fn call(&self, call: RawCall) -> MergedCall {
        let (this, call) = (self.clone(), self.with_credentials(call));
        let parts = async move { Ok(this.run(call, Some(this.fail_limit)).await?.1.into_iter().flatten().collect()) };
        MergedCall { parts: Box::pin(parts), started: Instant::now(), keeps_last: self.keeps_last }
    }

    fn poll_decoded<M: Message + Default>(
        call: &mut MergedCall,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Response<M>, Status>> {
        let polled = if call.keeps_last { Pin::new(call).poll(cx) } else { call.poll_with(cx, merge::<M>) };
        decode_polled(polled, |_| {})
    }

    fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.channel.block_on(future)
    }
}

impl<Req: Message, Resp: Message + Default> Call<Parallel, Req, Resp> {
    /// Makes the call, waits for all parts, and returns each with its result, in order.
    ///
    /// # Errors
    ///
    /// As [`Parallel::parts`].
    pub async fn each(self) -> Result<Vec<(Part, Result<Response<Resp>, Status>)>, Status> {
        let (parallel, call) = self.into_raw()?;
        let (parts, results) = parallel.run(parallel.with_credentials(call), None).await?;
        let decode = |mut raw: RawResponse| {
            Ok(Response { message: decode_response_message(std::mem::take(&mut raw.message))?, raw })
        };
        Ok(parts.into_iter().zip(results.into_iter().map(|result| result.and_then(decode))).collect())
    }
}

/// Joins the attachments and the statistics of the parts.
fn join_rest(responses: &[RawResponse]) -> RawResponse {
    let attachment = Vec::from_iter(responses.iter().map(|part| &part.attachment[..])).concat().into();
    let mut merged = RawResponse { attachment, ..responses.last().cloned().unwrap_or_default() };
    for RawResponse { stats, .. } in responses.iter().rev().skip(1) {
        merged.stats.attempts += stats.attempts;
        merged.stats.retries += stats.retries;
        merged.stats.bytes_sent += stats.bytes_sent;
        merged.stats.bytes_received += stats.bytes_received;
    }
    merged
}

/// Notes which call was woken, so that one answer does not cost a look at all calls.
struct Bell {
    call: usize,
    rung: Arc<Mutex<(Vec<usize>, Option<Waker>)>>,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        let mut rung = self.rung.lock();
        rung.0.push(self.call);
        let task = rung.1.take();
        drop(rung);
        task.into_iter().for_each(Waker::wake);
    }
}

/// Calls all parts, at most `at_once` of them at a time.
async fn join(
    parts: &[Part],
    mut original: RawCall,
    at_once: usize,
    fail_limit: Option<usize>,
) -> Result<Results, Status> {
    let (all, rung) = (parts.len(), Arc::new(Mutex::new((Vec::new(), None))));
    let (mut running, mut results, mut ended, mut failed) = (Vec::new(), vec![None; all], 0, 0);
    std::future::poll_fn(move |cx| {
        for (call, part) in parts.iter().enumerate().take(ended + at_once).skip(running.len()) {
            let bell = Waker::from(Arc::new(Bell { call, rung: rung.clone() }));
            running.push(Some((part.call(original.duplicate()), bell)));
            rung.lock().0.push(call);
        }
        let (woken, _) = std::mem::replace(&mut *rung.lock(), (Vec::new(), Some(cx.waker().clone())));
        for at in woken {
            let Some((call, bell)) = &mut running[at] else { continue };
            let Poll::Ready(result) = Pin::new(call).poll(&mut Context::from_waker(bell)) else { continue };
            (running[at], ended, failed) = (None, ended + 1, failed + usize::from(result.is_err()));
            match result {
                Err(status) if Some(failed) == fail_limit => {
                    let text = format!("{failed} of {all}; part {at}: {status}");
                    return Poll::Ready(Err(Status::new(Code::ETOOMANYFAILS, text).with_source(status)));
                }
                result => results[at] = Some(result),
            }
        }
        if running.len() < all.min(ended + at_once) {
            cx.waker().wake_by_ref();
        }
        if ended == all { Poll::Ready(Ok(results.drain(..).flatten().collect())) } else { Poll::Pending }
    })
    .await
}
