//! Handlers on a tokio runtime.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::call::{CallContext, Inherited, Reply};
use crate::service::ReplyFuture;
use crate::{Code, Status};

/// Starts a handler on the runtime, and returns a future of its result. Dropping the future aborts the handler.
pub(super) fn spawn(runtime: &Handle, mut future: ReplyFuture, inherited: Inherited) -> ReplyFuture {
    let run = std::future::poll_fn(move |cx| inherited.enter(|| future.as_mut().poll(cx)));
    Box::pin(Remote(runtime.spawn(run)))
}

/// Makes a handler keep `value` until the runtime has dropped it. An aborted task is dropped some time later.
pub(super) fn keeping(handler: ReplyFuture, value: impl Send + Unpin + 'static) -> ReplyFuture {
    Box::pin(Keeping { handler, _value: value })
}

struct Keeping<T> {
    handler: ReplyFuture,
    _value: T,
}

impl<T: Unpin> Future for Keeping<T> {
    type Output = Reply;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Reply> {
        self.handler.as_mut().poll(cx)
    }
}

struct Remote(JoinHandle<Reply>);

impl Future for Remote {
    type Output = Reply;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Reply> {
        Pin::new(&mut self.0).poll(cx).map(|result| {
            result.unwrap_or_else(|error| {
                let status = match error.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    Err(_) => Status::new(Code::ELOGOFF, "the server's tokio runtime was shut down"),
                };
                Reply { result: Err(status), context: CallContext::default() }
            })
        })
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        self.0.abort();
    }
}
