//! Side connections: when a program gets one, and that its streams keep their order and their ends.

use super::*;

/// Sends blocks of `len` bytes among small calls, until the server has a side connection.
async fn open_side(server: &Server, client: &JobsClient, len: usize) {
    let calls = async {
        while server.stats().side_connections == 0 {
            client.put(job(0)).attachment(block(1, len)).await.unwrap();
            client.run(job(0)).await.unwrap();
        }
    };
    tokio::time::timeout(LONG, calls).await.expect("a side connection opens");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_side_connection_is_no_further_client() {
    for address in ADDRESSES {
        let server = serve(Server::builder().concurrent(true), address, Store::default());
        let client = connect(&server).await;
        open_side(&server, &client, 2 << 20).await;

        until("the server has one client", || server.connection_infos().len() == 1).await;
        assert!(*client.get(job(0)).await.unwrap().attachment() == block(1, 2 << 20));
        assert_eq!(server.stats().refused_side_connections, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_of_large_and_small_messages_keeps_its_order_and_its_end() {
    let sent = |number: u64| Job { number, data: block(number as u8, if number % 8 < 5 { 256 << 10 } else { 10 }) };
    for address in ADDRESSES {
        let server = serve(Server::builder().concurrent(true), address, Store::default());
        let client = connect(&server).await;
        open_side(&server, &client, 2 << 20).await;

        let mut jobs = client.follow(Streaming::iter((0..45).map(move |number| Ok(sent(number))))).await.unwrap();
        for number in 0..45 {
            assert!(jobs.next().await.unwrap().unwrap() == sent(number), "message {number}");
        }
        assert!(jobs.next().await.is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_not_concurrent_has_none() {
    let server = serve(Server::builder(), ADDRESSES[0], Store::default());
    let client = connect(&server).await;
    for seed in 0..8 {
        client.put(job(0)).attachment(block(seed, 2 << 20)).await.unwrap();
        client.run(job(0)).await.unwrap();
    }
    assert_eq!(server.stats().side_connections, 0);
}
