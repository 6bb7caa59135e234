//! Looks at the start of a body, so that a unary call needs no stream.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::{Body as _, Frame};
use tonic::{Status, body::Body};

use crate::wire::{Chunk, Then};

/// The most data that travels with a head, where no window limits it. It is tonic's default limit for a message, with its prefix.
const MAX_FIRST: usize = (4 << 20) + 5;

/// A body that is to be sent. As a `Body`, it still has all frames, so a request that has not run can go to gRPC.
pub(crate) struct Outgoing {
    /// What travels with the head.
    pub(crate) first: Chunk,
    /// A frame that was taken from `rest`, and does not fit into `first`.
    next: Option<Box<Result<Frame<Bytes>, Status>>>,
    rest: Body,
    /// The server has enough unanswered requests, so this one should be [held back](Self::hold_back).
    pub(crate) is_excess: bool,
}

impl Outgoing {
    /// Takes the first frame of data and the body's end, as far as they are ready.
    pub(crate) fn new(mut body: Body) -> Self {
        let mut cx = Context::from_waker(Waker::noop());
        let mut polled = Pin::new(&mut body).poll_frame(&mut cx);

        let mut data = Bytes::new();
        if let Poll::Ready(Some(Ok(frame))) = &mut polled
            && let Some(first) = frame.data_mut().filter(|first| first.len() <= MAX_FIRST)
        {
            data = mem::take(first);
            polled = Pin::new(&mut body).poll_frame(&mut cx);
        }

        let (then, next) = match polled {
            Poll::Ready(None) => (Then::End(None), None),
            Poll::Ready(Some(Ok(frame))) if frame.is_trailers() => (Then::End(frame.into_trailers().ok()), None),
            Poll::Ready(Some(next)) => (Then::More, Some(Box::new(next))),
            Poll::Pending => (Then::More, None),
        };
        let rest = if then == Then::More { body } else { Body::empty() };
        Self { first: Chunk { data, then }, next, rest, is_excess: false }
    }

    /// How many bytes [`Self::hold_back`] would keep from travelling with the head.
    pub(crate) fn unary_len(&self) -> usize {
        if matches!(self.first.then, Then::End(None)) { self.first.data.len() } else { 0 }
    }

    /// Leaves the data of a unary request to its stream, which opens when the server has admitted the call.
    pub(crate) fn hold_back(&mut self) {
        if self.unary_len() > 0 {
            self.next = Some(Box::new(Ok(Frame::data(mem::take(&mut self.first.data)))));
            self.first.then = Then::More;
        }
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.first.then != Then::More
    }
}

impl http_body::Body for Outgoing {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(frame) = self.first.take_frame() {
            return Poll::Ready(Some(Ok(frame)));
        }

        match self.next.take() {
            Some(next) => Poll::Ready(Some(*next)),
            None => Pin::new(&mut self.rest).poll_frame(cx),
        }
    }
}
