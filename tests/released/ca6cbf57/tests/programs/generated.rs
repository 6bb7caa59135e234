//! Code of this release's generator with today's library, and with the code of today's generator as its peer.

use released_ca6cbf57::generated as old;

use super::*;

struct Old;

impl old::jobs_server::Jobs for Old {
    async fn export(&self, _: &mut CallContext, job: old::Job) -> Result<Streaming<old::Job>, Status> {
        Ok(Streaming::iter((0..job.number).map(move |number| Ok(old::Job { number, data: job.data.clone() }))))
    }

    async fn import(&self, _: &mut CallContext, mut jobs: Streaming<old::Job>) -> Result<old::Job, Status> {
        let mut number = 0;
        while jobs.next().await.transpose()?.is_some() {
            number += 1;
        }
        Ok(old::Job { number, data: Bytes::new() })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn its_server_streams_on_the_dispatcher_and_on_the_pool() {
    for server in [Server::builder(), Server::builder().concurrent(true).all_methods_blocking(true)] {
        let server = server.service(old::jobs_server::JobsServer::new(Old)).listen(ADDRESSES[1]).start().unwrap();
        let client = connect(&server).await;

        let mut jobs = client.export(job(2)).await.unwrap();
        for expected in [Some(job(0)), Some(job(1)), None] {
            assert_eq!(jobs.next().await.transpose().unwrap(), expected);
        }
        assert_eq!(client.import(Streaming::iter([Ok(job(7)), Ok(job(7)), Ok(job(7))])).await.unwrap().number, 3);
        assert_eq!(client.run(job(1)).await.unwrap_err().code(), Code::ENOMETHOD);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn its_client_sends_a_large_field() {
    let server = serve(Server::builder().concurrent(true), ADDRESSES[1], Store::default());
    let client = old::jobs_client::JobsClient::new(connect(&server).await.caller().clone());

    let sent = old::Job { number: 7, data: block(7, 1 << 20) };
    assert!(client.run(sent.clone()).await.unwrap().into_message() == sent);
}
