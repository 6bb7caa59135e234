//! The messages of a stream, for the writers of either library.

use std::{future::pending, time::Duration};

use tokio::{fs::File, io::AsyncReadExt};

use super::{
    caller::Result,
    messages::{agree, message},
    proto::wide::Msg,
};
use crate::{
    job::DATA_FILE,
    workload::{Op, Source, Workload},
};

/// How long a paced stream sleeps before each message.
const PACE: Duration = Duration::from_millis(5);

/// The origin of all streams that a process writes.
pub(super) struct Feed {
    item: Msg,
    source: Source,
}

impl Feed {
    /// The feed lives as long as the process, so that streams can borrow from it.
    pub(super) fn new(workload: &Workload) -> Result<&'static Self> {
        let item =
            if matches!(workload.op, Op::Down | Op::Up | Op::Both) { message(workload)? } else { Msg::default() };
        Ok(Box::leak(Box::new(Self { item, source: workload.source })))
    }

    /// Returns `count` messages, if the source has them ready. Otherwise a task has to run a [`Producer`].
    pub(super) fn ready(&'static self, count: u32) -> Option<impl Iterator<Item = Msg> + Send + 'static> {
        (self.source == Source::Iterator).then(|| (0..count).map(|_| self.item.clone()))
    }

    pub(super) fn producer(&'static self, count: u32) -> Producer {
        Producer { feed: self, left: count, file: None }
    }

    /// The number of messages that the channel between a producer and its stream holds.
    pub(super) fn capacity(&self) -> usize {
        if self.item.data.len() > 1024 { 4 } else { 256 }
    }

    /// Returns true if `got` is what a feed of the same workload sends at the position `index`.
    pub(super) fn has_sent(&self, index: u32, got: &Msg) -> bool {
        agree(index as usize, got, &self.item)
    }
}

/// Makes the messages of one stream, one after the other.
pub(super) struct Producer {
    feed: &'static Feed,
    left: u32,
    file: Option<File>,
}

impl Producer {
    /// Returns the next message, or `None` after the last. It panics if the file cannot be read, which ends the process.
    pub(super) async fn next(&mut self) -> Option<Msg> {
        self.left = self.left.checked_sub(1)?;
        match self.feed.source {
            Source::Iterator | Source::Task => {}
            Source::Paced => tokio::time::sleep(PACE).await,
            Source::Quiet => pending().await,
            Source::File => return Some(self.read().await.expect("the driver has written the file")),
        }
        Some(self.feed.item.clone())
    }

    async fn read(&mut self) -> Result<Msg> {
        let file = match &mut self.file {
            Some(file) => file,
            unopened => unopened.insert(File::open(DATA_FILE).await?),
        };
        let mut data = vec![0; self.feed.item.data.len()];
        file.read_exact(&mut data).await?;
        Ok(Msg { data: data.into(), ..Msg::default() })
    }
}
