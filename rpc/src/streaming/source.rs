//! Where a `Streaming` gets its messages. Unlike a `Stream`, a source can pass an attachment beside each one.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;

use crate::Status;
use crate::mux::StreamCore;
use crate::wire::Segments;

pub(super) type Next<T> = Poll<Option<Result<T, Status>>>;

/// What a source and its reader exchange beside a message.
#[derive(Default)]
pub(crate) struct Beside<'a> {
    /// The reader leaves this empty, and the source sets it with a message that has an attachment.
    pub(crate) attachment: Segments,
    /// `attachment` is instead the message's own encoding. A source may say so only if there is a `destination`.
    pub(crate) is_encoding: bool,
    /// The stream to which the reader writes each message before it asks for the next one. `None` if the application reads them.
    pub(crate) destination: Option<&'a StreamCore>,
}

pub(super) trait Source<T>: Send {
    fn poll_source(self: Pin<&mut Self>, beside: &mut Beside<'_>, cx: &mut Context<'_>) -> Next<T>;
}

impl<T, S: Stream<Item = Result<T, Status>> + Send> Source<T> for S {
    fn poll_source(self: Pin<&mut Self>, _: &mut Beside<'_>, cx: &mut Context<'_>) -> Next<T> {
        self.poll_next(cx)
    }
}

pub(super) struct SourceFn<F>(pub(super) F);

/// Nothing points into the function.
impl<F> Unpin for SourceFn<F> {}

impl<T, F: FnMut(&mut Beside<'_>, &mut Context<'_>) -> Next<T> + Send> Source<T> for SourceFn<F> {
    fn poll_source(mut self: Pin<&mut Self>, beside: &mut Beside<'_>, cx: &mut Context<'_>) -> Next<T> {
        self.0(beside, cx)
    }
}
