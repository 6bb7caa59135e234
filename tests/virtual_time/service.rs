//! The simulated servers' handlers, and the log of what they have done.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
pub(crate) use testkit::echo::{EchoClient, EchoRequest, EchoResponse, EchoServer};
use ucrpc::{CallContext, Dispatcher, Status, Streaming};

use crate::clock;

/// The number of responses of `List`.
pub(crate) const MESSAGES: u32 = 10;

pub(crate) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(crate) async fn sleep(time: Duration) {
    if !time.is_zero() {
        Dispatcher::current().unwrap().sleep_until(Instant::now() + time).await;
    }
}

/// The request of the call `id`, whose handler takes this long.
pub(crate) fn request(id: u32, takes: Duration) -> EchoRequest {
    EchoRequest { payload: id.to_be_bytes().to_vec().into(), sleep_ms: takes.as_millis() as u32, fail_with: 0 }
}

pub(crate) fn number(payload: &[u8]) -> u32 {
    u32::from_be_bytes(payload.try_into().unwrap())
}

/// One run of a handler.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    pub(crate) id: u32,
    pub(crate) server: usize,
    pub(crate) began: Duration,
    /// The deadline that the server has for it.
    pub(crate) deadline: Option<Duration>,
    /// When it returned or was dropped.
    pub(crate) ended: Option<Duration>,
}

#[derive(Default)]
pub(crate) struct Log(Mutex<Vec<Run>>);

impl Log {
    pub(crate) fn runs(&self) -> Vec<Run> {
        self.0.lock().unwrap().clone()
    }

    pub(crate) fn runs_of(&self, id: u32) -> Vec<Run> {
        self.0.lock().unwrap().iter().filter(|run| run.id == id).copied().collect()
    }
}

/// Notes the end of a run when it is dropped.
struct Running {
    log: Arc<Log>,
    index: usize,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.log.0.lock().unwrap()[self.index].ended = Some(clock::now());
    }
}

/// How `Echo` spends the time that a request asks for.
#[derive(Clone, Copy)]
pub(crate) enum Pace {
    Awaits,
    /// It occupies its thread, which also stops the other nodes.
    Computes,
    /// It yields before each half of its work.
    ComputesInHalves,
    /// It awaits a timer of this length first.
    ComputesAfter(Duration),
    Hangs,
    /// `List` opens its stream, and fails it after this many responses.
    StreamFailsAfter(u32),
    /// `List` sends this many responses, and then nothing.
    StreamHangsAfter(u32),
    /// `List` fails each stream before this time.
    StreamsFailUntil(Duration),
}

pub(crate) struct Handler {
    pub(crate) server: usize,
    pub(crate) pace: Pace,
    pub(crate) log: Arc<Log>,
}

impl Handler {
    fn begin(&self, cx: &CallContext, request: &EchoRequest) -> Running {
        let began = clock::now();
        let deadline = cx.deadline().remaining(Instant::now()).map(|left| began + left);

        let mut runs = self.log.0.lock().unwrap();
        runs.push(Run { id: number(&request.payload), server: self.server, began, deadline, ended: None });
        Running { log: self.log.clone(), index: runs.len() - 1 }
    }
}

impl testkit::echo::echo_server::Echo for Handler {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let _running = self.begin(cx, &request);
        let time = ms(request.sleep_ms.into());
        match self.pace {
            Pace::Awaits | Pace::StreamFailsAfter(_) | Pace::StreamHangsAfter(_) | Pace::StreamsFailUntil(_) => {
                sleep(time).await
            }
            Pace::Computes => clock::advance(time),
            Pace::ComputesInHalves => {
                for _ in 0..2 {
                    tokio::task::yield_now().await;
                    clock::advance(time / 2);
                }
            }
            Pace::ComputesAfter(wait) => {
                sleep(wait).await;
                clock::advance(time);
            }
            Pace::Hangs => std::future::pending().await,
        }

        // So many runs of the call fail.
        if request.fail_with != 0 && self.log.runs_of(number(&request.payload)).len() <= request.fail_with as usize {
            return Err(Status::unavailable("as requested"));
        }
        let attachment = cx.take_attachment();
        cx.set_attachment(attachment);
        Ok(EchoResponse { payload: request.payload })
    }

    /// Counts from zero, and spreads the request's time over the responses.
    async fn list(&self, cx: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        let running = self.begin(cx, &request);
        let (gap, pace) = (ms(request.sleep_ms.into()) / MESSAGES, self.pace);

        Ok(Streaming::new(stream::iter(0..MESSAGES).then(move |count| {
            let _until_the_stream_is_dropped = &running;
            async move {
                let dead = || Err(Status::unavailable("the engine is dead"));
                match pace {
                    Pace::StreamFailsAfter(sent) if count == sent => return dead(),
                    Pace::StreamsFailUntil(time) if clock::now() < time => return dead(),
                    Pace::StreamHangsAfter(sent) if count == sent => std::future::pending().await,
                    _ => sleep(gap).await,
                }
                Ok(EchoResponse { payload: count.to_be_bytes().to_vec().into() })
            }
        })))
    }
}

/// Reads the responses of `List`, which must be in order, and complete unless the stream fails.
pub(crate) async fn read_all(
    call: impl IntoFuture<Output = Result<Streaming<EchoResponse>, Status>>,
) -> Result<(), Status> {
    let mut responses = call.await?;
    let mut count = 0;
    while let Some(response) = responses.next().await {
        assert_eq!(number(&response?.payload), count);
        count += 1;
    }
    assert_eq!(count, MESSAGES, "the stream has ended without an error");
    Ok(())
}
