//! Calls in a closed loop: a fixed number is in flight, and each response is followed by the next call.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use measure::Tally;
use ucrpc::{Code, Status};

use super::{
    run::Run,
    service::{Payload, PerfClient},
    tasks::{all, yield_now},
};
use crate::{exit::Failure, measurement::Mode, out::Progress};

/// Makes the calls of one mode on one channel.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) client: PerfClient,
    pub(crate) mode: Mode,
    pub(crate) payload: Bytes,
    pub(crate) timeout: Duration,
}

impl Caller {
    /// Makes one call. A response of another length is an error.
    pub(crate) async fn call(&self) -> Result<(), Status> {
        let message = || Payload { payload: self.payload.clone() };
        let (sent, back) = match self.mode {
            Mode::Attachment => {
                let call = self.client.echo(Payload::default()).attachment(self.payload.clone());
                (self.payload.len(), call.timeout(self.timeout).await?.attachment().len())
            }
            Mode::Oneway => {
                self.client.push(message()).timeout(self.timeout).await?;
                (0, 0)
            }
            _ => (self.payload.len(), self.client.echo(message()).timeout(self.timeout).await?.payload.len()),
        };
        if sent == back {
            return Ok(());
        }
        Err(Status::new(Code::ERESPONSE, format!("sent {sent} bytes and got {back} back")))
    }

    /// Keeps `depth` calls of each caller in flight for `time`.
    pub(crate) async fn drive_all(
        callers: Vec<Self>,
        depth: usize,
        time: Duration,
        progress: Progress,
    ) -> Result<Tally, Failure> {
        let run = Run::begin(time, progress);
        let callers = callers.into_iter().flat_map(|caller| std::iter::repeat_n(caller, depth));
        all(callers.map(|caller| caller.drive(run.clone()))).await?;
        run.finish()
    }

    /// Makes one call after the other until the run is over.
    async fn drive(self, run: Rc<Run>) -> Result<(), Failure> {
        let mut start = Instant::now();
        loop {
            let result = self.call().await;
            let now = Instant::now();
            let goes_on = match result {
                Ok(()) => run.done(start, now),
                Err(status) => {
                    // If the server refuses at once, let other tasks run before the next call.
                    yield_now().await;
                    run.failed(&status, start, now)
                }
            };
            if !goes_on {
                return Ok(());
            }
            start = now;
        }
    }
}
