//! Servers on the application's runtime.

use std::time::Instant;

use tokio::{runtime::Handle, sync::oneshot};
use ucrpc::raw::Place;

use super::*;

/// The server's own threads read a request if no worker does, so this waits for calls that stay on the runtime.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_runs_a_handler_that_awaits_a_task() {
    let app = App::new();
    for address in ADDRESSES {
        let places = Notes::new();
        let of_handler = places.clone();
        let server = serve(Server::builder().on_runtime(app.handle()), address, move |_| {
            let places = of_handler.clone();
            async move {
                let before = is_on_app();
                assert!(tokio::spawn(async { is_on_app() }).await.unwrap());
                places.add(before && is_on_app());
            }
        });
        let (client, begun, mut on_workers) = (connect(&server).await, Instant::now(), 0);
        while on_workers < 20 {
            assert!(begun.elapsed() < LONG, "only {on_workers} handlers have run on workers");
            assert_eq!(client.run(job(on_workers, 0)).await.unwrap().number, on_workers);
            on_workers += u64::from(places.take() == [true]);
        }
    }
}

#[tokio::test]
async fn one_thread_serves_and_calls_until_a_shutdown() {
    for address in ADDRESSES {
        let started = Notes::new();
        let of_handler = started.clone();
        let server = serve(Server::builder().on_runtime(Handle::current()), address, move |_| {
            let (release, released) = oneshot::channel::<()>();
            of_handler.add(release);
            async move {
                _ = released.await;
            }
        });
        let client = connect(&server).await;
        let running = client.run(job(3, 0)).into_future();
        let release = started.wait_for(1).await;
        let ((), (), response) = tokio::join!(server.shutdown(LONG), async { drop(release) }, running);
        assert_eq!(response.unwrap().number, 3);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_stops_with_its_runtime() {
    for address in ADDRESSES {
        let (app, started) = (App::new(), Notes::new());
        let of_handler = started.clone();
        let server = serve(Server::builder().on_runtime(app.handle()), address, move |_| {
            of_handler.add(());
            std::future::pending()
        });
        let client = connect(&server).await;
        let running = client.run(job(0, 0)).max_attempts(1).into_future();
        started.wait_for(1).await;
        drop(app);
        tokio::time::timeout(LONG, server.stopped()).await.unwrap();
        let status = running.await.unwrap_err();
        assert_eq!(status.code(), Code::ELOGOFF, "{status}");
        assert!(!status.did_not_run());
    }
}

#[tokio::test]
async fn it_excludes_other_places() {
    for server in [Server::builder().on(Place::process().unwrap()), Server::builder().handlers_on(Handle::current())] {
        assert!(server.on_runtime(Handle::current()).listen(ADDRESSES[0]).start().is_err());
    }
}
