//! Sends a range of a file as the attachments of a stream, and writes a stream's attachments to a file.

use std::collections::VecDeque;
use std::fs::File;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use prost::Message;

use super::messages::Streaming;
use super::source::Beside;
use crate::Status;
use crate::file::{Charge, Client, FileRange, Job, disk};

/// The bytes of a file in one message. The default window holds four blocks, so reading, sending and writing overlap.
const BLOCK: u64 = 512 << 10;

/// The most blocks that one stream reads at once, however large its window is.
const READS: usize = 16;

/// The limits of the batch that collects while a write runs. Short pieces can keep larger buffers alive, so their number is limited too.
const WRITE_BYTES: usize = 4 << 20;
const WRITE_PIECES: usize = 256;

impl FileRange {
    /// Sends the range as a stream of default messages, whose attachments are its blocks. The range may have any length.
    ///
    /// A block is read only when the stream's window has room for it, so a slow reader holds up no memory and no other stream. The
    /// receiver calls [`Streaming::write_to`] or [`Streaming::with_attachments`].
    ///
    /// The stream ends with one of the errors of [`Self::read`] if it cannot deliver the whole range.
    pub fn into_stream<T: Default>(self) -> Streaming<T> {
        let mut blocks =
            Blocks { range: self, unread: Unread::Unknown(None), client: None, waiting: None, reads: VecDeque::new() };
        Streaming::attaching(move |beside, cx| {
            blocks.poll_next(beside, cx).map_ok(|block| {
                beside.attachment = block.into();
                T::default()
            })
        })
    }
}

/// Reads a range ahead of its stream.
struct Blocks {
    range: FileRange,
    unread: Unread,
    client: Option<Client>,
    /// The wait for the client's share, before the next read.
    waiting: Option<Pin<Box<dyn Future<Output = Charge> + Send>>>,
    reads: VecDeque<Job<Bytes>>,
}

/// The bytes whose read has not begun.
enum Unread {
    /// The first poll starts the job that compares the range with the file.
    Unknown(Option<Job<Range<u64>>>),
    Known(Range<u64>),
}

impl Blocks {
    fn poll_next(&mut self, beside: &Beside<'_>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if let Unread::Unknown(job) = &mut self.unread {
            self.unread = Unread::Known(ready!(Pin::new(job.get_or_insert_with(|| self.range.check())).poll(cx))?);
            self.client = beside.destination.and_then(|stream| stream.table.file_client());
        }
        // A block that had to wait for the window would keep the client's share from its other streams, which the client may read first.
        let room = beside.destination.map_or(BLOCK, |stream| stream.room(cx));
        self.start_reads(room, cx);

        let Some(read) = self.reads.front_mut() else {
            return if matches!(&self.unread, Unread::Known(rest) if rest.is_empty()) {
                Poll::Ready(None)
            } else {
                Poll::Pending
            };
        };
        let block = ready!(Pin::new(read).poll(cx));
        self.reads.pop_front();
        Poll::Ready(Some(block))
    }

    /// Starts reads until they fill `room`, or the client has its share.
    fn start_reads(&mut self, room: u64, cx: &mut Context<'_>) {
        let Unread::Known(rest) = &mut self.unread else { return };
        let most = room.div_ceil(BLOCK).min(READS as u64) as usize;
        // A wait that has begun must go on, because the client's other reads wait behind it.
        while !rest.is_empty() && (self.reads.len() < most || self.waiting.is_some()) {
            let len = BLOCK.min(rest.end - rest.start);
            let mut charge = None;
            if let Some(client) = &self.client {
                let waiting = self.waiting.get_or_insert_with(|| Box::pin(client.clone().charge(len)));
                let Poll::Ready(granted) = waiting.as_mut().poll(cx) else { return };
                (charge, self.waiting) = (Some(granted), None);
            }
            self.reads.push_back(self.range.read_block(rest.start..rest.start + len, charge));
            rest.start += len;
        }
    }
}

/// The error for a message that [`Streaming::write_to`] would lose. Its sender has probably put the data into it.
pub fn unattached_message() -> Status {
    Status::failed_precondition(
        "a message of the stream has content but no attachment, and `write_to` writes only attachments: \
         send the data as a file or as attachments, or read this message first",
    )
}

impl<T: Message> Streaming<T> {
    /// Writes the attachments of all remaining messages to `file`, one after the other from `offset` on, and returns their length.
    /// The messages themselves are dropped, so one with content and no attachment is an error.
    ///
    /// The writes run on ucrpc's threads for files. They neither use nor move the file's position, and do not truncate or sync it.
    ///
    /// # Errors
    ///
    /// The stream's own error, or that of a write: `ResourceExhausted` for a full disk, and otherwise `Internal` with the system's
    /// reason. `InvalidArgument` if the file is open for appending and does not end at `offset`, and `FailedPrecondition`
    /// for a message that would be lost. Any error cancels the call, and leaves the file with a part of the data.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call. A write that the system has begun still completes, but no other begins.
    pub fn write_to(mut self, file: &File, offset: u64) -> impl Future<Output = Result<u64, Status>> + use<T> {
        let file = file.try_clone().map(Arc::new);
        async move {
            let file = file?;
            let checked = file.clone();
            let mut writing = Some(Job::run(move |_| disk::check_offset(&checked, offset)));
            let mut pieces = Vec::new();
            let mut len = 0;
            let mut written = 0;
            let mut end = None;
            poll_fn(|cx| {
                loop {
                    while end.is_none() && len < WRITE_BYTES && pieces.len() < WRITE_PIECES {
                        let mut beside = Beside::default();
                        match self.poll_beside(&mut beside, cx) {
                            Poll::Ready(Some(Ok(message)))
                                if beside.attachment.is_empty() && message.encoded_len() > 0 =>
                            {
                                end = Some(Err(unattached_message()));
                            }
                            Poll::Ready(Some(Ok(_))) => {
                                len += beside.attachment.len();
                                pieces.extend(beside.attachment.into_vec());
                            }
                            Poll::Ready(last) => end = Some(last.transpose().map(drop)),
                            Poll::Pending => break,
                        }
                    }
                    if let Some(job) = &mut writing {
                        ready!(Pin::new(job).poll(cx))?;
                        writing = None;
                    }
                    if len == 0 {
                        return end.take().map_or(Poll::Pending, |end| Poll::Ready(end.map(|()| written)));
                    }
                    let file = file.clone();
                    let pieces = std::mem::take(&mut pieces);
                    let at = offset + written;
                    writing = Some(Job::run(move |is_wanted| disk::write(&file, pieces, at, is_wanted)));
                    written += std::mem::take(&mut len) as u64;
                }
            })
            .await
        }
    }
}
