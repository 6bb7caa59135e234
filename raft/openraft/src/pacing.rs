//! Two measures that keep batches large when many small writes are in flight. `raft/bench` shows their effect at 256 bytes.

use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::RaftTypeConfig;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinSet;
use ucrpc::Status;

/// A batch with this many entries leaves as it is, so a follower that catches up makes the leader hold no second large batch.
const ENOUGH_ENTRIES: usize = 32;

/// Lets the tasks that are ready run before a short batch leaves, and joins it with the batch that they cause. It never waits for one.
///
/// openraft announces each commit in a batch without entries, just before the writers that the commit has woken write again. Joining
/// the two saves up to half of all calls.
pub(crate) fn gathered<C: RaftTypeConfig>(
    batches: impl Stream<Item = AppendEntriesRequest<C>> + Unpin,
) -> impl Stream<Item = AppendEntriesRequest<C>> {
    stream::unfold((batches.fuse(), None), |(mut batches, unjoined)| async move {
        let mut batch: AppendEntriesRequest<C> = match unjoined {
            Some(batch) => batch,
            None => batches.next().await?,
        };
        let mut next = None;
        if batch.entries.len() < ENOUGH_ENTRIES {
            tokio::task::yield_now().await;
            next = batches.next().now_or_never().flatten();
        }
        let last = batch.entries.last().map(RaftEntry::log_id).or_else(|| batch.prev_log_id.clone());
        if let Some(next) = next.take_if(|next| next.vote == batch.vote && next.prev_log_id == last) {
            batch.leader_commit = next.leader_commit;
            batch.entries.extend(next.entries);
        }
        Some((batch, (batches, next)))
    })
}

/// Awaits an append in a task of its own, if this is tokio's multi-thread runtime. Dropping the future cancels the call.
///
/// That runtime runs a task that was just woken ahead of its queue, up to three times in a row. If openraft's core is the third after
/// a reply, it finishes before the writers that the commit has woken, and each of them then wakes it for a single entry. With one
/// more task in the chain, the core queues behind the writers and appends their entries together.
pub(crate) async fn in_own_task<T: Send + 'static>(
    call: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    if !Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        return call.await;
    }
    let mut task = JoinSet::new();
    task.spawn(call);
    let result = task.join_next().await.expect("the set has a task");
    result.unwrap_or_else(|error| Err(Status::internal(format!("the task of an append has failed: {error}"))))
}

#[cfg(test)]
mod tests {
    use openraft::Vote;
    use openraft::testing::{blank_ent, log_id};

    use super::*;

    openraft::declare_raft_types!(Types);

    /// The index before the entries, that of the last one, and the commit index.
    type Shape = (u64, u64, u64);

    fn batch((prev, last, commit): Shape) -> AppendEntriesRequest<Types> {
        let id = |index| Some(log_id::<Types>(1, 1, index));
        let entries = (prev + 1..=last).map(|index| blank_ent::<Types>(1, 1, index)).collect();
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: id(prev),
            entries,
            leader_commit: id(commit),
        }
    }

    #[tokio::test]
    async fn a_short_batch_is_joined_only_with_its_successor_and_does_not_wait_for_one() {
        let cases: [(&[Shape], &[Shape]); 5] = [
            (&[(5, 5, 5)], &[(5, 5, 5)]),
            (&[(5, 5, 4), (5, 8, 5), (8, 9, 5)], &[(5, 8, 5), (8, 9, 5)]),
            (&[(5, 6, 4), (6, 6, 6)], &[(5, 6, 6)]),
            (&[(5, 6, 4), (2, 3, 4), (3, 4, 4)], &[(5, 6, 4), (2, 4, 4)]),
            (&[(0, 32, 0), (32, 33, 0)], &[(0, 32, 0), (32, 33, 0)]),
        ];
        for (given, expected) in cases {
            let batches = gathered(stream::iter(given.iter().copied().map(batch)).chain(stream::pending()));
            let batches = batches.take(expected.len()).collect::<Vec<_>>();
            let batches = tokio::time::timeout(std::time::Duration::from_secs(30), batches).await.unwrap();
            let parts = |batch: AppendEntriesRequest<Types>| (batch.prev_log_id, batch.entries, batch.leader_commit);
            let expected: Vec<_> = expected.iter().copied().map(batch).map(parts).collect();
            assert_eq!(batches.into_iter().map(parts).collect::<Vec<_>>(), expected);
        }
    }
}
