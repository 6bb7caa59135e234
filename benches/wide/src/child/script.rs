//! What the callers of ucrpc and tonic have in common.

use std::error::Error;

use futures_util::{Stream, StreamExt};

use super::{
    caller::{Result, ensure},
    feed::Feed,
    messages::Messages,
    proto::wide::{Count, Msg},
};
use crate::workload::Workload;

/// The workload of a client, with everything that it sends and expects.
pub(super) struct Script {
    pub(super) workload: Workload,
    pub(super) messages: Messages,
    pub(super) feed: &'static Feed,
    /// The number of messages in each stream.
    pub(super) count: Count,
}

impl Script {
    /// The script lives as long as the process, so that all callers can borrow it.
    pub(super) fn new(workload: Workload) -> Result<&'static Self> {
        let (messages, feed) = (Messages::new(&workload)?, Feed::new(&workload)?);
        let count = Count { messages: workload.messages.try_into()? };
        Ok(Box::leak(Box::new(Self { workload, messages, feed, count })))
    }

    pub(super) fn request(&self) -> Msg {
        self.messages.request.clone()
    }

    /// Reads and checks a whole stream, and returns the number of its messages.
    pub(super) async fn read<E: Error + Send + Sync + 'static>(
        &self,
        mut stream: impl Stream<Item = std::result::Result<Msg, E>> + Unpin,
    ) -> Result<usize> {
        let mut index = 0;
        while let Some(message) = stream.next().await {
            self.messages.check(index, &message?)?;
            index += 1;
        }
        self.check_count(index)
    }

    /// Checks that `received` is the number of messages in a whole stream, and returns it.
    pub(super) fn check_count(&self, received: usize) -> Result<usize> {
        ensure(received == self.workload.messages, "a stream has the wrong number of intact messages")?;
        Ok(received)
    }
}
