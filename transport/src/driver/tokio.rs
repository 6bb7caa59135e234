//! Lets tasks of a dispatcher use tokio, and tokio watch a dispatcher.

use std::{future::Future, io, os::fd::OwnedFd, pin::pin};

use tokio::{
    io::{Interest, unix::AsyncFd},
    runtime::Handle,
};

use crate::shared::tasks::LocalFuture;

/// Boxes the future of a task. If this thread is inside a tokio runtime now, each poll of the task will be, too, so that
/// the task can use tokio's timers, sockets and `spawn`.
pub(crate) fn in_same_runtime(future: impl Future<Output = ()> + 'static) -> LocalFuture {
    let Ok(runtime) = Handle::try_current() else { return Box::pin(future) };
    Box::pin(async move {
        let mut future = pin!(future);
        std::future::poll_fn(|cx| {
            let _inside = runtime.enter();
            future.as_mut().poll(cx)
        })
        .await;
    })
}

/// Registers a descriptor with tokio's reactor.
#[allow(deprecated, reason = "its successor requires a guarantee that an owned descriptor gives anyway")]
pub(crate) fn watch(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(fd, Interest::READABLE)
}
