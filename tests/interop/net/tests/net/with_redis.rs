//! A Redis client over `ucrpc-net`, and a real `redis-server` behind it.

use std::process::Stdio;

use redis::{AsyncTypedCommands, RedisConnectionInfo, aio::MultiplexedConnection};
use tokio::{io::copy_bidirectional, process::Command};
use ucrpc_net::{TcpListener, TcpStream};

/// Passes connections on to the server, which only knows TCP. `ucrpc tunnel` does the same.
async fn pass_on(listener: TcpListener, port: u16) {
    while let Ok((mut here, _)) = listener.accept().await {
        tokio::spawn(async move {
            let mut there = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            copy_bidirectional(&mut here, &mut there).await
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs redis-server"]
async fn a_redis_client_stores_and_finds_values() {
    let port = testkit::ports::free_port();
    let mut server = Command::new("redis-server");
    server.args(["--port", &port.to_string(), "--save", "", "--appendonly", "no"]);
    let _server = server.stdout(Stdio::null()).kill_on_drop(true).spawn().expect("redis-server is installed");
    testkit::wait::until("Redis listens", || std::net::TcpStream::connect(("127.0.0.1", port))).await;
    // The connection's task borrows it for as long as it runs.
    let info: &RedisConnectionInfo = Box::leak(Box::default());
    for scheme in ["auto://", "ucx://"] {
        let listener = TcpListener::bind(format!("{scheme}127.0.0.1:0")).await.unwrap();
        let address = format!("{scheme}{}", listener.local_addr().unwrap());
        tokio::spawn(pass_on(listener, port));
        let stream = TcpStream::connect(&address).await.unwrap();
        let (mut redis, driver) = MultiplexedConnection::new(info, stream).await.unwrap();
        tokio::spawn(driver);
        for len in [0, 1, 20_000, 3_000_000] {
            let value = "value".repeat(len / 5 + 1);
            redis.set(scheme, &value).await.unwrap();
            assert!(redis.get(scheme).await.unwrap() == Some(value), "{scheme}: {len} bytes");
        }
        let calls = (0..500).map(|_| {
            let mut redis = redis.clone();
            async move { redis.incr(format!("{scheme}count"), 1).await.unwrap() }
        });
        let mut counts = futures::future::join_all(calls).await;
        counts.sort_unstable();
        assert!(counts.into_iter().eq(1..=500), "{scheme}");
    }
}
