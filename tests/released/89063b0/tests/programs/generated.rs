//! Code of this release's generator with today's library, and with the code of today's generator as its peer.

use released_89063b0::generated as old;
use ucrpc::Streaming;

use super::*;

struct Old;

impl old::jobs_server::Jobs for Old {
    async fn run(&self, _: &mut CallContext, job: old::Job) -> Result<old::Job, Status> {
        Ok(old::Job { number: job.number + 1, ..job })
    }

    async fn follow(&self, _: &mut CallContext, jobs: Streaming<old::Job>) -> Result<Streaming<old::Job>, Status> {
        Ok(jobs)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn its_server_answers_in_every_place() {
    let app = App::new();
    let builder = Server::builder;
    for server in [builder(), builder().on_runtime(app.handle()), builder().handlers_on(app.handle())] {
        let server = server.service(old::jobs_server::JobsServer::new(Old)).listen(ADDRESSES[1]).start().unwrap();
        let client = connect(&server).await;
        assert_eq!(client.run(job(1, 0)).await.unwrap().number, 2);
        assert_eq!(client.put(job(1, 0)).await.unwrap_err().code(), Code::ENOMETHOD);
        let mut jobs = client.follow(Streaming::iter([Ok(job(5, 0))])).await.unwrap();
        assert_eq!(jobs.next().await.transpose().unwrap(), Some(job(5, 0)));
        assert!(jobs.next().await.is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn its_client_calls_and_learns_that_a_refused_call_did_not_run() {
    for (limit, is_refused) in [(2, false), (1, true)] {
        let started = Notes::new();
        let of_handler = started.clone();
        let server = serve(Server::builder().max_concurrency(limit), ADDRESSES[1], move |job| {
            of_handler.add(());
            async move {
                if job.number == 0 {
                    std::future::pending().await
                }
            }
        });
        let client = old::jobs_client::JobsClient::new(connect(&server).await.caller().clone());
        let _running = client.run(old::Job::default()).into_future();
        started.wait_for(1).await;
        match client.run(old::Job { number: 1, work_ms: 0 }).await {
            Ok(response) => assert!(!is_refused && response.number == 1),
            Err(status) => assert!(is_refused && status.code() == Code::ELIMIT && status.did_not_run(), "{status}"),
        }
    }
}
