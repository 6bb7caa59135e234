//! Sends a range of a file as the attachments of a stream, and writes a stream's attachments to a file.

use std::collections::VecDeque;
use std::fs::File;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use prost::Message;

use super::messages::Streaming;
use super::source::Beside;
use crate::Status;
use crate::file::{BLOCK, Charge, Contents, FileRange, FileTarget, Job, Share, Span};

/// The most blocks that one stream reads at once, however large its window is.
const READS: usize = 16;

/// The limits of the batch that collects while a write runs. Short pieces can keep larger buffers alive, so their number is limited too.
const WRITE_BYTES: usize = 4 << 20;
const WRITE_PIECES: usize = 256;

impl FileRange {
    /// Sends the range as a stream of default messages, whose attachments are its blocks. The range may have any length.
    ///
    /// A block is read only when the stream's window has room for it, so a slow reader holds up no memory and no other stream. The
    /// receiver calls [`Streaming::save_to`] or [`Streaming::with_attachments`].
    ///
    /// The stream ends with one of the errors of [`Self::read`] if it cannot deliver the whole range.
    pub fn into_stream<T: Default>(self) -> Streaming<T> {
        let (share, waiting, reads, unconfirmed, last) = Default::default();
        let mut blocks =
            Blocks { range: self, unread: Unread::Unknown(None), share, waiting, reads, unconfirmed, last };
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
    share: Option<Share>,
    /// The wait for the client's share, before the next read.
    waiting: Option<Pin<Box<dyn Future<Output = Charge> + Send>>>,
    reads: VecDeque<(Job<Bytes>, Option<Charge>)>,
    /// The whole range, if its blocks are one version only once that is confirmed.
    unconfirmed: Option<Span>,
    /// The last block waits for the confirmation, so that a reader who counts the bytes gets all of them only if they are right.
    last: Option<(Bytes, Job<Option<Span>>)>,
}

/// The bytes whose read has not begun.
enum Unread {
    /// The first poll starts the job that compares the range with the file.
    Unknown(Option<Job<Span>>),
    Known(Span),
}

impl Blocks {
    fn poll_next(&mut self, beside: &Beside<'_>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if let Unread::Unknown(job) = &mut self.unread {
            let span = ready!(Pin::new(job.get_or_insert_with(|| self.range.find(true))).poll(cx))?;
            self.unconfirmed = span.has_parts().then(|| span.clone());
            self.unread = Unread::Known(span);
            let client = beside.destination.and_then(|stream| stream.table.file_client());
            self.share = client.map(|client| self.range.share_of(client));
        }
        if self.last.is_some() {
            return self.poll_last(cx);
        }
        // A block that had to wait for the window would keep the client's share from its other streams, which the client may read first.
        let room = beside.destination.map_or(BLOCK, |stream| stream.room(cx));
        self.start_reads(room, cx);

        let has_begun_all = matches!(&self.unread, Unread::Known(rest) if rest.bytes.is_empty());
        let Some((read, _)) = self.reads.front_mut() else {
            return if has_begun_all { Poll::Ready(None) } else { Poll::Pending };
        };
        let block = ready!(Pin::new(read).poll(cx))?;
        let block = match self.reads.pop_front() {
            Some((_, Some(charge))) => charge.attach_to(block),
            _ => block,
        };
        let Some(span) = self.unconfirmed.take_if(|_| has_begun_all && self.reads.is_empty()) else {
            return Poll::Ready(Some(Ok(block)));
        };
        self.last = Some((block, self.range.confirm(span)));
        self.poll_last(cx)
    }

    fn poll_last(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        while let Some((_, step)) = &mut self.last
            && let Some(rest) = ready!(Pin::new(&mut *step).poll(cx))?
        {
            *step = self.range.confirm(rest);
        }
        Poll::Ready(self.last.take().map(|(block, _)| Ok(block)))
    }

    /// Starts reads until they fill `room`, or the client has its share.
    fn start_reads(&mut self, room: u64, cx: &mut Context<'_>) {
        let Unread::Known(rest) = &mut self.unread else { return };
        let most = room.div_ceil(BLOCK).min(READS as u64) as usize;
        // A wait that has begun must go on, because the client's other reads wait behind it.
        while !rest.bytes.is_empty() && (self.reads.len() < most || self.waiting.is_some()) {
            let len = BLOCK.min(rest.len());
            let mut charge = None;
            if let Some(share) = &self.share {
                let waiting = self.waiting.get_or_insert_with(|| Box::pin(share.clone().charge(len)));
                let Poll::Ready(granted) = waiting.as_mut().poll(cx) else { return };
                (charge, self.waiting) = (Some(granted), None);
            }
            let read = if self.unconfirmed.is_some() { FileRange::read_part } else { FileRange::read_block };
            self.reads.push_back((read(&self.range, rest.split_to(len)), charge));
        }
    }
}

impl<T: Message> Streaming<T> {
    /// Writes the attachments of all remaining messages to `target`, one after the other, and returns their length.
    /// The messages themselves are dropped, so one with content and no attachment is an error. So are the batches of Arrow that Python sends,
    /// unless the stream is a single one, which is a valid file.
    ///
    /// The writes run on ucrpc's threads for files. If these are a handler's requests, nothing is written or renamed once its call is over, even if
    /// the handler goes on. [`FileRange`] has an example.
    ///
    /// # Errors
    ///
    /// The stream's own error, or that of a write, a sync or a close: `ResourceExhausted` for a full disk, and otherwise `Internal` with the
    /// system's reason. `InvalidArgument` if the file is open for appending and does not end at the target's offset, or was opened with
    /// `O_DIRECT`. `FailedPrecondition` for a message that would be lost, and for batches. Any error cancels the call. [`FileTarget`] says what the file has then.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call. A write or a rename that has begun still completes, but no other begins.
    pub async fn save_to(mut self, mut target: FileTarget) -> Result<u64, Status> {
        self.call.take().into_iter().for_each(|check| target.add_check(check));
        let mut writing = Some(target.begin());
        let mut pieces = Vec::new();
        let mut len = 0;
        let mut written = 0;
        let mut end = None;
        let mut contents = Contents::default();
        let all = poll_fn(|cx| {
            loop {
                while end.is_none() && len < WRITE_BYTES && pieces.len() < WRITE_PIECES {
                    let mut beside = Beside::default();
                    match self.poll_beside(&mut beside, cx) {
                        Poll::Ready(Some(Ok(message))) => match contents.check(&message, &beside.attachment) {
                            Ok(()) => {
                                len += beside.attachment.len();
                                pieces.extend(beside.attachment.into_vec());
                            }
                            Err(status) => end = Some(Err(status)),
                        },
                        Poll::Ready(last) => end = Some(last.transpose().map(drop)),
                        Poll::Pending => break,
                    }
                }
                if let Some(job) = &mut writing {
                    ready!(Pin::new(job).poll(cx))?;
                    writing = None;
                }
                if len == 0 {
                    return end.take().map_or(Poll::Pending, Poll::Ready);
                }
                writing = Some(target.write(std::mem::take(&mut pieces)));
                written += std::mem::take(&mut len) as u64;
            }
        });
        all.await?;
        target.finish().await.map(|()| written)
    }

    /// Writes in place to a duplicate of `file`, as [`Self::save_to`] does for [`FileTarget::at`]. It does not truncate or sync the file, and a
    /// failure leaves a part of the data there. So store a whole file with [`FileTarget::replace`] instead.
    ///
    /// # Errors
    ///
    /// As [`Self::save_to`]. `FailedPrecondition` also if this process has a lock of `fcntl` on the file, which closing the duplicate would release.
    pub fn write_to(self, file: &File, offset: u64) -> impl Future<Output = Result<u64, Status>> + use<T> {
        let target = FileTarget::duplicating(file, offset);
        async move { self.save_to(target?).await }
    }
}

/// The check of the call whose requests these are.
pub fn call_of<T>(requests: &Streaming<T>) -> Option<crate::file::CallCheck> {
    requests.call.clone()
}
