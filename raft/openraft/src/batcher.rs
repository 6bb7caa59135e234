//! Group commit: the writes of many tasks reach openraft together.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, FuturesUnordered};
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::raft::{ClientWriteResponse, WriteOption, WriteResponse, WriteResult};
use openraft::storage::RaftStateMachine;
use openraft::type_config::TypeConfigExt;
use openraft::{Raft, RaftTypeConfig};
use tokio::sync::{mpsc, oneshot};

/// The longest wait for the batches before. It keeps a slow disk or a long link busy, and is the shortest time that tokio's timers have.
const LINGER: Duration = Duration::from_millis(1);

/// The most writes in a batch, and in the queue. openraft merges as many by default.
const CAPACITY: usize = 4096;

type Written<C> = Result<ClientWriteResponse<C>, RaftError<C, ClientWriteError<C>>>;

struct Write<C: RaftTypeConfig> {
    data: C::D,
    writer: Writer<C>,
}

type Writer<C> = oneshot::Sender<(Written<C>, Receipt)>;

/// The results of a batch, in the order of its writes.
type Results<C> = Result<BoxStream<'static, Result<WriteResult<C>, Fatal<C>>>, Fatal<C>>;

/// Comes with a result. A batch has ended when all its receipts are dropped, so its writers can write again before the next one starts.
type Receipt = mpsc::Sender<!>;

/// Takes the place of `Raft::client_write` where many tasks write small entries.
///
/// openraft often appends such entries one by one. Here, a write starts at once if no other one is in flight. Otherwise it waits until
/// the writers of those have taken their results, or for one tick of the runtime's timer, and then starts together with all that have
/// gathered. With tokio, that tick ends after 1 to 2 ms. Writes reach the log in the order in which they were first polled.
///
/// Clones share one queue. Its task keeps the `Raft` alive until the last clone is dropped.
pub struct Batcher<C: RaftTypeConfig>(mpsc::Sender<Write<C>>);

impl<C: RaftTypeConfig> Batcher<C> {
    /// Spawns the task that writes to `raft`, so it needs the runtime.
    pub fn new<M: RaftStateMachine<C>>(raft: Raft<C, M>) -> Self {
        let (sender, queue) = mpsc::channel(CAPACITY);
        let start = move |data| {
            let raft = raft.clone();
            async move { raft.client_write_many(data, WriteOption::default()).await }
        };
        drop(C::spawn(run(queue, start)));
        Self(sender)
    }

    /// Returns when the entry is applied. The result is that of `client_write`, so [`redirect_write`](crate::redirect_write) takes its error.
    ///
    /// If the future is dropped, the entry may still be committed.
    pub async fn write(&self, data: C::D) -> Result<ClientWriteResponse<C>, RaftError<C, ClientWriteError<C>>> {
        let (writer, written) = oneshot::channel();
        self.0.send(Write { data, writer }).await.map_err(|_| Fatal::Stopped)?;
        let (written, _receipt) = written.await.map_err(|_| Fatal::Stopped)?;
        written
    }
}

impl<C: RaftTypeConfig> Clone for Batcher<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// `start` passes a batch to openraft.
async fn run<C: RaftTypeConfig, F>(mut queue: mpsc::Receiver<Write<C>>, start: impl Fn(Vec<C::D>) -> F)
where
    F: Future<Output = Results<C>>,
{
    let mut in_flight = FuturesUnordered::new();
    let mut writes = Vec::new();
    loop {
        tokio::select! {
            count = queue.recv_many(&mut writes, CAPACITY) => if count == 0 { return },
            Some(()) = in_flight.next() => continue,
        }
        let (data, writers) = writes.drain(..).map(|write| (write.data, write.writer)).unzip();
        // Awaiting this keeps the order of the batches, and passes openraft's backpressure on.
        let results = start(data).await;
        in_flight.push(hand_out(results, writers));
        let mut linger = pin!(C::sleep(LINGER));
        while !in_flight.is_empty() {
            tokio::select! {
                biased;
                _ = in_flight.next() => {}
                () = &mut linger => break,
            }
        }
    }
}

/// Returns when each writer has taken its result, or has given up.
async fn hand_out<C: RaftTypeConfig>(mut results: Results<C>, writers: Vec<Writer<C>>) {
    let (receipt, mut receipts) = mpsc::channel(1);
    for writer in writers {
        let next = match &mut results {
            // The stream ends early if the node stops.
            Ok(stream) => stream.next().await.unwrap_or(Err(Fatal::Stopped)),
            Err(fatal) => Err(fatal.clone()),
        };
        let written = match next {
            Ok(Ok(WriteResponse { log_id, response })) => {
                Ok(ClientWriteResponse { log_id, data: response, membership: None })
            }
            Ok(Err(error)) => Err(RaftError::APIError(error)),
            Err(fatal) => {
                results = Err(fatal.clone());
                Err(fatal.into())
            }
        };
        _ = writer.send((written, receipt.clone()));
    }
    drop(receipt);
    receipts.recv().await;
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use futures_util::future::{join_all, ready};
    use futures_util::{FutureExt, stream};
    use openraft::testing::log_id;
    use tokio::time::{Instant, sleep};

    use super::*;

    openraft::declare_raft_types!(Types: D = u64, R = u64);

    /// When each batch has started, in milliseconds, and how many writes it had.
    type Batches = Arc<Mutex<Vec<(u128, usize)>>>;

    /// Each write takes so many milliseconds, and its response is its data.
    fn batcher(millis: u64) -> (Batcher<Types>, Batches) {
        let (sender, queue) = mpsc::channel(CAPACITY);
        let (began, batches) = (Instant::now(), Batches::default());
        let noted = batches.clone();
        tokio::spawn(run(queue, move |data: Vec<u64>| {
            noted.lock().unwrap().push((began.elapsed().as_millis(), data.len()));
            let results =
                data.into_iter().map(|response| Ok(Ok(WriteResponse { log_id: log_id::<Types>(1, 1, 1), response })));
            let results = sleep(Duration::from_millis(millis)).map(|()| stream::iter(results)).flatten_stream();
            ready(Ok(results.boxed()))
        }));
        (Batcher(sender), batches)
    }

    #[tokio::test(start_paused = true)]
    async fn writers_that_write_again_stay_in_one_batch_and_wait_for_no_timer() {
        for count in [1, 50] {
            let (batcher, batches) = batcher(0);
            let writers = (0..count).map(|number| {
                let batcher = batcher.clone();
                tokio::spawn(async move {
                    for _ in 0..3 {
                        assert_eq!(batcher.write(number).await.unwrap().data, number);
                    }
                })
            });
            join_all(writers).await.into_iter().for_each(Result::unwrap);
            assert_eq!(*batches.lock().unwrap(), [(0, count as usize); 3]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_batch_holds_the_next_one_back_for_a_millisecond() {
        let (batcher, batches) = batcher(10);
        let later = async {
            tokio::task::yield_now().await;
            join_all([1, 2].map(|number| batcher.write(number))).await
        };
        let (first, later) = tokio::join!(batcher.write(0), later);
        assert!(first.is_ok() && later.iter().all(Result::is_ok));
        assert_eq!(*batches.lock().unwrap(), [(0, 1), (1, 2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_result_that_nobody_takes_costs_a_millisecond_and_a_cancelled_write_nothing() {
        let (batcher, batches) = batcher(0);
        assert!(batcher.write(0).now_or_never().is_none());
        tokio::task::yield_now().await;
        let mut neglected = pin!(batcher.write(1));
        assert!(neglected.as_mut().now_or_never().is_none());
        tokio::task::yield_now().await;
        assert_eq!(batcher.write(2).await.unwrap().data, 2);
        assert_eq!(neglected.await.unwrap().data, 1);
        assert_eq!(*batches.lock().unwrap(), [(0, 1), (0, 1), (1, 1)]);
    }
}
