//! On a server with default settings, a handler runs on the dispatcher of its connection, however slow it has been.

use std::{rc::Rc, thread::ThreadId};

use ucrpc_http::{GrpcChannel, Http};

use super::*;

/// Quick jobs, then jobs that block for 100 ms in all, and quick ones again.
fn jobs() -> impl Iterator<Item = Job> {
    (0..30).map(|number| job(number, if (10..20).contains(&number) { 5 } else { 0 }))
}

/// The thread, and whether it runs a dispatcher.
fn here() -> (ThreadId, bool) {
    (thread::current().id(), Dispatcher::current().is_some())
}

/// Its handler works before and after an await, and notes where. So does a local task that it starts.
fn noting(address: &str, places: &Notes<(ThreadId, bool)>) -> Server {
    let places = places.clone();
    serve(Server::builder().protocol(Http::new().grpc(true)), address, move |job| {
        let places = places.clone();
        async move {
            places.add(here());
            work(&job);
            tokio::time::sleep(Duration::from_millis(1)).await;
            places.add(here());
            work(&job);
            let local = Rc::new(places);
            ucrpc::transport::spawn_local(async move { local.add(here()) }).unwrap();
        }
    })
}

async fn check(places: &Notes<(ThreadId, bool)>) {
    let mut places = places.wait_for(3 * jobs().count()).await;
    places.dedup();
    assert!(matches!(places[..], [(_, true)]), "{places:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_stays_on_its_dispatcher() {
    for address in ADDRESSES {
        let places = Notes::new();
        let server = noting(address, &places);
        let client = connect(&server).await;
        for job in jobs() {
            client.run(job).await.unwrap();
        }
        check(&places).await;
        for call in jobs().map(|job| client.run(job).into_future()).collect::<Vec<_>>() {
            call.await.unwrap();
        }
        check(&places).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_of_grpc_stays_on_its_dispatcher() {
    let places = Notes::new();
    let server = noting(ADDRESSES[0], &places);
    let address = format!("127.0.0.1:{}", server.address().host_port().unwrap().port);
    let client = JobsClient::new(GrpcChannel::builder(address).timeout(LONG).connect().await.unwrap());
    for job in jobs() {
        client.run(job).await.unwrap();
    }
    check(&places).await;
}

/// Such a call has ended before its connection reads the next one, so it never counts together with it.
#[tokio::test(flavor = "multi_thread")]
async fn a_low_limit_refuses_no_call_whose_handler_does_not_wait() {
    for address in ADDRESSES {
        let server = serve(Server::builder().max_concurrency(4), address, |job| async move { work(&job) });
        let client = connect(&server).await;
        let caller = |client: JobsClient| async move {
            for work_ms in [0, 0, 5, 1, 1, 0, 0, 0] {
                client.run(job(0, work_ms)).max_attempts(1).await.unwrap();
            }
        };
        for caller in (0..16).map(|_| tokio::spawn(caller(client.clone()))).collect::<Vec<_>>() {
            caller.await.unwrap();
        }
    }
}
