//! Code of this release's generator with today's library, and with the code of today's generator as its peer.

use released_3d846d6::generated::{common, index::v1 as old};
use ucrpc::{Code, cluster::Balance};
use ucrpc_http::{GrpcChannel, Http};

use super::*;

struct Old;

impl old::index_server::Index for Old {
    async fn search(&self, _: &mut CallContext, query: old::Query) -> Result<old::Hits, Status> {
        Ok(old::Hits { hits: vec![common::Hit { server_name: "old".to_owned(), score: 1 }], caller: query.word })
    }

    async fn letters(&self, _: &mut CallContext, _: old::Query) -> Result<Streaming<common::Hit>, Status> {
        Ok(Streaming::iter([Ok(common::Hit { server_name: "old".to_owned(), score: 2 })]))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn its_server_answers_in_every_protocol() -> Outcome {
    let server = Server::builder().service(old::index_server::IndexServer::new(Old));
    let server = server.protocol(Http::new().grpc(true).json(true)).listen("auto://127.0.0.1:0").start()?;
    let client = IndexClient::new(Channel::builder(server.address()).timeout(LONG).connect().await?);
    assert_eq!(client.search(query("word")).await?.caller, "word");
    assert_eq!(client.update(query("word")).await.unwrap_err().code(), Code::ENOMETHOD);
    let grpc = IndexClient::new(GrpcChannel::builder(at(&server)).timeout(LONG).connect().await?);
    assert_eq!(grpc.letters(query("word")).await?.next().await.transpose()?, Some(hit("old", 2)));
    let (status, body) = json::ask(&server, "POST /index.v1.Index/Search", "", r#"{"word": "json"}"#);
    assert!(status == 200 && body.contains(r#""caller":"json""#), "{status} {body}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn its_client_streams_and_hedges() -> Outcome {
    let [a, b] = shards(["a", "b"]);
    let builder = Channel::cluster(format!("list://{},{}", at(&a), at(&b))).balance(Balance::Turns);
    let channel = builder.hedge(Duration::from_millis(20)).timeout(LONG).connect().await?;
    comes_to(&channel, "ab").await;
    let client = old::index_client::IndexClient::new(channel);
    let query = |word: &str| old::Query { word: word.to_owned(), ..old::Query::default() };
    for _ in 0..2 {
        assert_eq!(client.search(query("hang a")).await?.hits[0].server_name, "b");
    }
    assert_eq!(client.collect(Streaming::iter([Ok(query("abc"))])).await?.hits[0].score, 3);
    let mut hits = client.follow(Streaming::iter([Ok(query("ab"))])).await?;
    assert_eq!(hits.next().await.transpose()?.map(|hit| hit.score), Some(2));
    Ok(())
}
