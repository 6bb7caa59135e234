//! Local tasks on the dispatcher that runs a measurement.

use std::task::Poll;

use tokio::sync::mpsc;
use ucrpc::transport::spawn_local;

use crate::exit::Failure;

/// Runs all futures at the same time. Returns their results in the order in which they end, or the first failure.
pub(crate) async fn all<T: 'static>(
    futures: impl Iterator<Item: Future<Output = Result<T, Failure>> + 'static>,
) -> Result<Vec<T>, Failure> {
    let mut futures: Vec<_> = futures.collect();
    if futures.len() == 1 {
        // Without a task of its own, each message takes one step less.
        return Ok(vec![futures.remove(0).await?]);
    }
    let (tell, mut hear) = mpsc::unbounded_channel();
    for future in futures {
        let tell = tell.clone();
        spawn_local(async move { drop(tell.send(future.await)) })?;
    }
    drop(tell);
    let mut results = Vec::new();
    while let Some(result) = hear.recv().await {
        results.push(result?);
    }
    Ok(results)
}

/// Lets the dispatcher do its other work.
pub(crate) async fn yield_now() {
    let mut yielded = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
