//! Keeps calls in flight.

use ucrpc::Bytes;

use crate::program::Caller;

/// Lets each caller make `calls` calls, in a task of its own.
pub(crate) async fn call(callers: Vec<Caller>, payload: &Bytes, calls: usize) -> Vec<Caller> {
    let spawn = |mut caller: Caller| {
        let payload = payload.clone();
        tokio::spawn(async move {
            for _ in 0..calls {
                assert_eq!(caller.echo(payload.clone()).await.expect("the call succeeds"), payload.len());
            }
            caller
        })
    };
    let mut finished = Vec::new();
    for task in callers.into_iter().map(spawn).collect::<Vec<_>>() {
        finished.push(task.await.expect("the caller does not panic"));
    }
    finished
}
