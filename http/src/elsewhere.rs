//! Moves work between the background dispatcher and those that serve calls.

use std::{future::poll_fn, pin::pin, task::Poll};

use tokio::sync::oneshot;
use ucrpc_rpc::Status;
use ucrpc_transport::Dispatcher;

/// Runs `work` on a dispatcher. Dropping the future drops the work.
pub(crate) async fn on<T: Send + 'static>(
    dispatcher: &Dispatcher,
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    if dispatcher.is_current() {
        return work.await;
    }
    let (mut give, take) = oneshot::channel();
    dispatcher.spawn_task(move || async move {
        let mut work = pin!(work);
        let result = poll_fn(|cx| match give.poll_closed(cx) {
            Poll::Ready(()) => Poll::Ready(None),
            Poll::Pending => work.as_mut().poll(cx).map(Some),
        });
        if let Some(result) = result.await {
            let _ = give.send(result);
        }
    });
    take.await.unwrap_or_else(|_| Err(Status::internal("the server dropped the request")))
}
