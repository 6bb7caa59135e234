//! Writes the messages of a [`Streaming`] in bursts, and packs the short ones. No message waits for one that is not ready.

use std::ops::ControlFlow::{self, Break, Continue};
use std::task::{Context, Poll, ready};

use prost::Message;

use super::byte_stream::StreamWriter;
use super::messages::Streaming;
use super::source::Beside;
use crate::Status;
use crate::mux::UnsentBytes;
use crate::wire::pack::MAX_PACKED;
use crate::wire::{MessageBuf, Segments};

/// The work of one burst, in packed messages. After it, other tasks of the dispatcher get their turn.
const BURST: usize = 512;

/// A frame counts as so many packed messages, so a burst without packs has 32 messages.
const FRAME: usize = 16;

/// Why a burst has ended.
enum Burst {
    Full,
    /// The producer has no message now.
    Waiting,
    Last,
}

/// Why [`StreamWriter::send_all`] has stopped.
pub(crate) enum Unsent {
    /// The producer of the messages failed.
    Failed(Status),
    /// A message could not be sent.
    Lost(Status),
    /// The stream ended before.
    Unwanted(Status),
}

impl Unsent {
    pub(super) fn into_status(self) -> Status {
        match self {
            Self::Failed(status) | Self::Lost(status) | Self::Unwanted(status) => status,
        }
    }
}

impl StreamWriter {
    /// Sends messages until they end, and waits until the transport has them.
    pub(crate) async fn send_all<T: Message>(&mut self, mut messages: Streaming<T>) -> Result<(), Unsent> {
        let mut unsent = UnsentBytes::new(self.stream());
        let stream = self.stream().clone();
        messages.connect_sender(&stream);
        let mut beside = Beside { destination: Some(&stream), ..Beside::default() };
        std::future::poll_fn(|cx| {
            let sent = match self.poll_burst(&mut messages, &mut beside, cx) {
                Poll::Ready(Ok(Burst::Waiting)) if self.stream().is_idle(cx) => {
                    unsent.set(0);
                    return Poll::Pending;
                }
                Poll::Ready(burst) => self.poll_after(burst?, cx),
                Poll::Pending => Poll::Pending,
            };
            unsent.update(self.stream(), self.pending.as_ref().map_or(0, Segments::len));
            sent
        })
        .await
    }

    /// Writes the messages that are ready, at most a burst of them. Their frames may still wait for a flush.
    #[inline]
    fn poll_burst<T: Message>(
        &mut self,
        messages: &mut Streaming<T>,
        beside: &mut Beside<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Burst, Unsent>> {
        let mut work = 0;
        // Only a second ready message begins a pack, so a lone one takes the shortest way.
        let mut follows_short = false;
        while work < BURST {
            work += FRAME;
            if self.pending.is_none() {
                ready!(self.stream().poll_demand(cx));
                let mut message = match messages.poll_beside(beside, cx) {
                    Poll::Ready(Some(message)) => message.map_err(Unsent::Failed)?,
                    Poll::Ready(None) => return Poll::Ready(Ok(Burst::Last)),
                    Poll::Pending => return Poll::Ready(Ok(Burst::Waiting)),
                };
                if follows_short {
                    message = match self.write_packs(message, messages, beside, &mut work, cx)? {
                        Continue(unpacked) => unpacked,
                        Break(burst) => return Poll::Ready(Ok(burst)),
                    };
                }

                if beside.is_encoding {
                    (beside.is_encoding, follows_short, self.attached) = (false, false, 0);
                    self.pending = Some(std::mem::take(&mut beside.attachment));
                } else {
                    let mut message = MessageBuf::encode(&{ message }, 0);
                    follows_short = message.short_len().is_some_and(|len| len <= MAX_PACKED);
                    if beside.attachment.is_empty() && self.stream().write_short(&mut message) {
                        continue;
                    }
                    let (mut whole, attachment) = (message.segments(), std::mem::take(&mut beside.attachment));
                    self.attached = attachment.len();
                    attachment.into_vec().into_iter().for_each(|piece| whole.push(piece));
                    self.pending = Some(whole);
                }
            }
            ready!(self.poll_write(true, cx)).map_err(|status| self.unsent(status))?;
        }
        Poll::Ready(Ok(Burst::Full))
    }

    /// Packs `message` and those that are ready behind it, until the burst ends or one needs a frame of its own.
    #[inline(never)]
    fn write_packs<T: Message>(
        &self,
        mut message: T,
        messages: &mut Streaming<T>,
        beside: &mut Beside<'_>,
        work: &mut usize,
        cx: &mut Context<'_>,
    ) -> Result<ControlFlow<Burst, T>, Unsent> {
        while beside.attachment.is_empty()
            && let Some(mut packer) = self.stream().packer()
        {
            while beside.attachment.is_empty() && packer.pack.add(&message) {
                drop(message);
                *work += 1;
                if *work >= BURST {
                    return Ok(Break(Burst::Full));
                }
                message = match messages.poll_beside(beside, cx) {
                    Poll::Ready(Some(message)) => message.map_err(Unsent::Failed)?,
                    Poll::Ready(None) => return Ok(Break(Burst::Last)),
                    Poll::Pending => return Ok(Break(Burst::Waiting)),
                };
            }

            *work += FRAME;
            if packer.pack.contents().messages == 0 {
                break;
            }
        }
        Ok(Continue(message))
    }

    /// Flushes a burst. Ready after the last one.
    fn poll_after(&mut self, burst: Burst, cx: &mut Context<'_>) -> Poll<Result<(), Unsent>> {
        if matches!(burst, Burst::Last) {
            self.stream().after_last_message();
        }
        ready!(self.poll_write(false, cx)).map_err(|status| self.unsent(status))?;
        match burst {
            Burst::Last => Poll::Ready(Ok(())),
            // The producer is dropped as soon as nobody reads what it makes.
            Burst::Waiting => self.stream().poll_over(false, cx).map(|status| Err(Unsent::Unwanted(status))),
            Burst::Full => {
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    /// Why a write has failed. The peer wants no more if the stream has ended, or if the connection is closing: the frames that
    /// have yet to be read may then say why.
    fn unsent(&self, status: Status) -> Unsent {
        let is_over = !self.stream().table.is_open() || self.stream().lock().end.is_some();
        if is_over { Unsent::Unwanted(status) } else { Unsent::Lost(status) }
    }
}
