//! Code of this release's generator with today's library, and with the code of today's generator as its peer.

use released_768573b6::generated as old;
use ucrpc::raw::tower::Layered;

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
async fn its_server_answers_with_and_without_the_pool() {
    for is_concurrent in [false, true] {
        let server = Server::builder().concurrent(is_concurrent).service(old::jobs_server::JobsServer::new(Old));
        let server = server.listen(ADDRESSES[1]).start().unwrap();
        let client = connect(&server).await;

        assert_eq!(client.run(job(1)).await.unwrap().number, 2);
        assert_eq!(client.put(job(1)).await.unwrap_err().code(), Code::ENOMETHOD);

        let mut jobs = client.follow(Streaming::iter([Ok(job(5))])).await.unwrap();
        assert_eq!(jobs.next().await.transpose().unwrap(), Some(job(5)));
        assert!(jobs.next().await.is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn its_client_streams_through_a_layer_of_tower() {
    let server = serve(Server::builder(), ADDRESSES[1], Store::default());
    let channel = connect(&server).await.caller().clone();
    let layers = tower::ServiceBuilder::new().concurrency_limit(4).service(channel);
    let client = old::jobs_client::JobsClient::new(Layered::new(layers));

    let sent = old::Job { number: 7, work_ms: 0 };
    let mut jobs = client.follow(Streaming::iter([Ok(sent.clone())])).await.unwrap();
    assert_eq!(jobs.next().await.transpose().unwrap(), Some(sent));
    assert!(jobs.next().await.is_none());
}
