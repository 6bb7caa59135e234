//! A client with short RDMA queues, written against the release d623b8df. Do not edit it.

#![allow(deprecated, clippy::all, reason = "programs of users")]

use std::time::Duration;

use released_d623b8df::{
    Numbers,
    journal::{Record, journal_client::JournalClient, journal_server::JournalServer},
};
use ucrpc::{Bytes, Channel, Dispatcher, DispatcherConfig, Server};

#[tokio::test(flavor = "multi_thread")]
async fn short_queues_need_no_card_and_bear_more_calls_than_they_hold() {
    assert!(!DispatcherConfig::default().short_rdma_queues);
    let config = DispatcherConfig::default().short_rdma_queues(true);
    assert!(config.short_rdma_queues);
    let dispatcher = Dispatcher::spawn(config).unwrap();

    for address in ["tcp://127.0.0.1:0", "auto://127.0.0.1:0"] {
        let server = Server::builder().service(JournalServer::new(Numbers::default())).listen(address).start().unwrap();
        let channel = Channel::builder(server.address()).on(&dispatcher).timeout(Duration::from_secs(120));
        let client = JournalClient::new(channel.connect().await.unwrap());

        let block = |number: u64| Bytes::from(number.to_le_bytes().repeat(100));
        let call = |number| client.append(Record { number }).attachment(block(number)).into_future();
        let calls: Vec<_> = (0..300).map(call).collect();
        for (number, call) in (0..).zip(calls) {
            assert_eq!(call.await.unwrap().attachment(), &block(number));
        }
    }
    assert_eq!(dispatcher.stats().ucx_stuck_transfers, 0);
}
