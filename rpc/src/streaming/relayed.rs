//! Joins two streams of bytes, so that their peers see each other's messages and ends.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use ucrpc_transport::__private::should_log;

use super::byte_stream::{ByteStream, StreamReader, StreamWriter};
use crate::Status;
use crate::mux::{StreamCore, StreamEnd};

/// Passes on both directions in a task, which outlives the call that has opened the streams.
pub(crate) fn join(caller: ByteStream, worker: ByteStream) {
    let ((from_caller, mut to_caller), (from_worker, mut to_worker)) = (caller.split(), worker.split());
    let dispatcher = to_caller.stream().dispatcher().clone();
    dispatcher.spawn_task(async move || {
        let (mut up, mut down) = (pin!(pass(from_caller, &mut to_worker)), pin!(pass(from_worker, &mut to_caller)));
        let (mut is_up_over, mut is_down_over) = (false, false);
        let both = poll_fn(|cx| {
            is_up_over = is_up_over || up.as_mut().poll(cx).is_ready();
            is_down_over = is_down_over || down.as_mut().poll(cx).is_ready();
            if is_up_over && is_down_over { Poll::Ready(()) } else { Poll::Pending }
        });
        both.await;
    });
}

/// Passes on the messages of one direction, and then its end.
async fn pass(mut from: StreamReader, to: &mut StreamWriter) {
    let (source, target) = (from.stream().clone(), to.stream().clone());
    let passed = async {
        while let Some(message) = from.next().await {
            forward(message?, &source, to).await?;
        }
        // brpc's clients also use a plain stream for a method that is declared with `stream`, and get its response as a message.
        let end = source.lock().end.clone();
        if let Some(StreamEnd::Said(last)) = end {
            let response = source.decode_end(last)?.message;
            if !response.is_empty() {
                forward(response, &source, to).await?;
            }
            target.settled().await;
        }
        Ok::<_, Status>(())
    };

    let Err(status) = passed.await else { return target.pass_close(source.receipt()) };
    // If the caller has broken the stream off, both have ended by now, and no server is to blame.
    let server = status.server().filter(|server| target.ended().is_none() && should_log((module_path!(), *server)));
    if let Some(server) = server {
        log!(warn, server, %status, "a relayed stream of bytes broke");
    }
    target.reset();
    source.reset();
}

/// Writes a message of `source`. It is dropped if the reader of `to` has left, whose end reaches the writer through the other direction.
async fn forward(message: Bytes, source: &StreamCore, to: &mut StreamWriter) -> Result<(), Status> {
    let target = to.stream().clone();
    let has_left = || target.lock().wire.is_closed();
    to.pending = Some(message.into());
    poll_fn(|cx| match to.poll_write(false, cx) {
        Poll::Ready(Ok(())) => Poll::Ready(Ok(())),
        _ if has_left() => Poll::Ready(Ok(())),
        // A reader that has stalled must still learn that the stream is broken.
        Poll::Pending if to.pending.is_some() && source.is_broken(cx) && !target.is_gated() => {
            Poll::Ready(source.ended().map_or(Ok(()), Err))
        }
        written => written,
    })
    .await
}
