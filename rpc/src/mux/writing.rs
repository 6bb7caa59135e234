//! Takes a message into a stream's window, and hands its frames to the outbox.

use std::task::{Context, Poll, ready};

use super::core::StreamCore;
use super::state::StreamState;
use crate::wire::stream::WriteError;
use crate::wire::{Segments, StreamFrameMeta};
use crate::{Code, Status};

impl StreamState {
    /// Sends earlier frames, and then the message, if there is one. Its last `attached` bytes are its attachment. The message stays where
    /// it is until the window and the connection's credit allow it. With `more`, others follow at once, and frames may wait for them.
    pub(crate) fn poll_write(
        &mut self,
        message: &mut Option<Segments>,
        attached: usize,
        more: bool,
        stream: &StreamCore,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Status>> {
        if let Some(status) = self.ended() {
            return Poll::Ready(Err(status));
        }
        if self.is_gated() {
            return if message.is_some() { Poll::Pending } else { Poll::Ready(Ok(())) };
        }
        if !more && !self.outbox.is_empty() {
            ready!(self.poll_flush(stream.others_follow(), cx))?;
        }
        let Some(next) = message.take() else { return Poll::Ready(Ok(())) };
        if attached > 0 && !self.wire.may_attach() {
            return Poll::Ready(Err(peer_reads_no_attachments()));
        }
        let len = next.len();
        let may_write = self.grants.may_write() && self.ask_for_credit(stream, len);
        let written = if may_write { self.wire.write(next) } else { Err(WriteError::Full(next)) };
        let frames = match written {
            Ok(frames) => frames,
            Err(WriteError::Full(next) | WriteError::NotConnected(next)) => {
                *message = Some(next);
                // The peer makes room only for what it has received.
                ready!(self.poll_flush(false, cx))?;
                return Poll::Pending;
            }
            Err(WriteError::TooLong(_)) => {
                let status = self.too_long(self.wire.config().max_message);
                return Poll::Ready(Err(Status::new(status.code(), format!("{}: it has {len}", status.message()))));
            }
            Err(error) => return Poll::Ready(Err(Status::new(Code::ECLOSE, error.to_string()))),
        };
        self.take_credit(&stream.table, len);
        self.note_written(1);
        if attached == 0 {
            self.push_all(frames, stream)?;
        } else {
            self.push_all(frames.with_attachment(attached, self.outbox.room(&stream.table.limits)), stream)?;
        }
        if more { Poll::Ready(Ok(())) } else { self.poll_flush(stream.others_follow(), cx) }
    }

    fn push_all(
        &mut self,
        mut frames: impl Iterator<Item = (StreamFrameMeta, Segments)>,
        stream: &StreamCore,
    ) -> Result<(), Status> {
        let pushed = frames.try_for_each(|(meta, data)| stream.push(self, &meta, data));
        pushed.map_err(|error| Status::new(Code::EMSGSIZE, error.to_string()))
    }
}

#[cold]
fn peer_reads_no_attachments() -> Status {
    Status::failed_precondition(
        "a message of the stream has an attachment, which the peer cannot read: \
         it needs ucrpc 0.2 and a method that is declared with `stream`, or else use a `bytes` field",
    )
}
