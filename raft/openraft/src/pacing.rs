//! Saves the calls that would only announce a commit. `raft/bench` includes this file, so that its tonic network does the same.

use std::pin::pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::RaftTypeConfig;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::TypeConfigExt;

/// How long the news of a commit waits for entries that can carry it. It is the shortest time that tokio's timers have.
const COMMIT_DELAY: Duration = Duration::from_millis(1);

/// Holds a batch without entries back for up to [`COMMIT_DELAY`], and drops it if the next batch says all that it does. Entries never wait.
///
/// openraft announces each commit in such a batch, just before the writers that the commit has woken write again. That doubles the calls,
/// and takes a place in the window from the entries.
pub(crate) fn piggyback_commits<C: RaftTypeConfig>(
    batches: impl Stream<Item = AppendEntriesRequest<C>> + Unpin,
) -> impl Stream<Item = AppendEntriesRequest<C>> {
    stream::unfold((batches.fuse(), None), |(mut batches, kept)| async move {
        let mut batch: AppendEntriesRequest<C> = match kept {
            Some(batch) => batch,
            None => batches.next().await?,
        };
        if !batch.entries.is_empty() {
            return Some((batch, (batches, None)));
        }
        // Later commits do not prolong the wait.
        let mut delay = pin!(C::sleep(COMMIT_DELAY));
        while batch.entries.is_empty() {
            let next = tokio::select! {
                biased;
                next = batches.next() => next,
                () = &mut delay => None,
            };
            match next {
                Some(next) if supersedes(&next, &batch) => batch = next,
                other => return Some((batch, (batches, other))),
            }
        }
        Some((batch, (batches, None)))
    })
}

fn supersedes<C: RaftTypeConfig>(next: &AppendEntriesRequest<C>, empty: &AppendEntriesRequest<C>) -> bool {
    next.vote == empty.vote && next.prev_log_id == empty.prev_log_id && next.leader_commit >= empty.leader_commit
}

#[cfg(test)]
mod tests {
    use openraft::Vote;
    use openraft::testing::{blank_ent, log_id};
    use tokio::time::{Instant, sleep_until};

    use super::*;

    openraft::declare_raft_types!(Types);

    /// A time in milliseconds, the index before the entries, that of the last one, and the commit index.
    type Shape = (u64, u64, u64, u64);

    fn batch((_, prev, last, commit): Shape) -> AppendEntriesRequest<Types> {
        let id = |index| Some(log_id::<Types>(1, 1, index));
        let entries = (prev + 1..=last).map(|index| blank_ent::<Types>(1, 1, index)).collect();
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: id(prev),
            entries,
            leader_commit: id(commit),
        }
    }

    /// What leaves, if these batches arrive at their times and the stream stays open.
    async fn sent(given: &[Shape]) -> Vec<Shape> {
        let start = Instant::now();
        let at = |millis| sleep_until(start + Duration::from_millis(millis));
        let arriving = stream::iter(given).then(|shape| async {
            at(shape.0).await;
            batch(*shape)
        });
        let shape = |batch: AppendEntriesRequest<Types>| {
            let prev = batch.prev_log_id.unwrap().index;
            let last = prev + batch.entries.len() as u64;
            (start.elapsed().as_millis() as u64, prev, last, batch.leader_commit.unwrap().index)
        };
        piggyback_commits(pin!(arriving.chain(stream::pending()))).take_until(at(1000)).map(shape).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn entries_never_wait_and_carry_the_commit_before_them() {
        assert_eq!(sent(&[(0, 5, 6, 4), (0, 6, 7, 4)]).await, [(0, 5, 6, 4), (0, 6, 7, 4)]);
        assert_eq!(sent(&[(0, 5, 5, 4), (0, 5, 5, 5), (1, 5, 8, 5)]).await, [(1, 5, 8, 5)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_leaves_alone_after_the_delay() {
        assert_eq!(sent(&[(0, 5, 5, 5), (9, 5, 6, 5)]).await, [(1, 5, 5, 5), (9, 5, 6, 5)]);
        assert_eq!(sent(&[(0, 5, 5, 3), (1, 5, 5, 4), (2, 5, 5, 5)]).await, [(1, 5, 5, 4), (3, 5, 5, 5)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_that_says_something_else_replaces_nothing() {
        for given in [[(0, 5, 5, 4), (0, 2, 3, 4)], [(0, 5, 5, 4), (0, 5, 6, 3)]] {
            assert_eq!(sent(&given).await, given);
        }
    }
}
