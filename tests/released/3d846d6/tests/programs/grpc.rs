//! A service that answers gRPC on its port, and a generated client over `GrpcChannel`.

use ucrpc::Code;
use ucrpc_http::{GrpcChannel, Http};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_method_works() -> Outcome {
    let server = shard("a").protocol(Http::new().grpc(true).reflection(true)).start()?;
    let client = IndexClient::new(GrpcChannel::builder(at(&server)).timeout(LONG).connect().await?);
    let found = client.search(Query { legacy: vec![0xff; 2 << 20].into(), ..query("word") }).await?;
    assert_eq!((found.caller.as_str(), found.hits[0].score), ("nobody over grpc", (2 << 20) + 4));

    let mut letters = client.letters(query("abc")).await?;
    for at in 0..3 {
        assert_eq!(letters.next().await.transpose()?, Some(hit("a", at)));
    }
    assert!(letters.next().await.is_none());
    let two = || Streaming::iter(["x", "yy"].map(|word| Ok(query(word))));
    assert_eq!(client.collect(two()).await?.hits, [hit("a", 1), hit("a", 2)]);
    let mut followed = client.follow(two()).await?;
    for expected in [Some(hit("a", 1)), Some(hit("a", 2)), None] {
        assert_eq!(followed.next().await.transpose()?, expected);
    }
    // The same port still speaks brpc's protocol.
    let client = IndexClient::connect(server.address()).await?;
    assert_eq!(client.search(query("word")).timeout(LONG).await?.caller, "nobody over brpc");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_and_credentials_arrive() -> Outcome {
    let server = shard("a")
        .authenticate(|token| if token == b"sesame" { Ok("ada".to_owned()) } else { Err(Code::ERPCAUTH.into()) })
        .protocol(Http::new().grpc(true))
        .start()?;
    let channel = GrpcChannel::builder(at(&server)).credentials("wrong").timeout(LONG).connect_lazy()?;
    let client = IndexClient::new(channel.clone());
    let refused = client.search(query("word")).await.unwrap_err();
    assert_eq!((refused.code(), GrpcCode::of(&refused)), (Code::ERPCAUTH, GrpcCode::Unauthenticated));
    channel.set_credentials("sesame");
    assert_eq!(client.search(query("word")).await?.caller, "ada over grpc");

    let missing = client.search(query("miss a")).await.unwrap_err();
    assert_eq!((missing.code(), missing.message()), (Code::ENOENT, "no such word"));
    assert_eq!(GrpcCode::of(&missing), GrpcCode::from_number(5));
    assert_eq!(GrpcCode::of(&client.search(query("abort now")).await.unwrap_err()), GrpcCode::Aborted);
    let late = client.search(query("hang a")).timeout(Duration::from_millis(50)).await.unwrap_err();
    assert_eq!((late.code(), GrpcCode::of(&late)), (Code::ERPCTIMEDOUT, GrpcCode::DeadlineExceeded));
    Ok(())
}
