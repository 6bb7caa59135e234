//! UCX's own thread handles some messages of a wire-up, while the dispatcher of the same worker receives calls.

use std::time::Duration;

use libtest_mimic::Trial;
use testkit::child;
use ucrpc::{Channel, Dispatcher, transport::DispatcherConfig};

use crate::store::{self, PATIENCE, echo_client::EchoClient, request};

/// A worker's table of endpoints grows at the 4th, 7th, 13th and 26th of them.
const CONNECTIONS: usize = 27;

/// Which thread gets a datagram is left to chance, so several servers are tried.
const SERVERS: usize = 3;

pub fn trials() -> Vec<Trial> {
    vec![child::trial("wireup/a_table_that_grows_loses_no_message_of_another_connection".to_owned(), &[])]
}

async fn connect(dispatcher: &Dispatcher, address: &str) -> EchoClient {
    let channel = Channel::builder(address).on(dispatcher).transport(store::connection(PATIENCE / 2));
    let channel = channel.timeout(PATIENCE).connect().await.expect("a connection");
    channel.connected().await.expect("a connection");

    let client = EchoClient::new(channel);
    assert!(store::path(&client).contains("rc_"), "{}", store::path(&client));
    client
}

pub async fn run() {
    let spawn = || Dispatcher::spawn(DispatcherConfig::default().shared_memory(false)).expect("a dispatcher");
    let (busy, other) = (spawn(), spawn());

    for _ in 0..SERVERS {
        let mut server = child::Peer::start_with("store", "serve", &[("CARD_REALLOC_MS", "20")]);
        let address = server.read_address().to_string();
        let caller = connect(&busy, &address).await;
        let connects = caller.caller().stats().connects;

        // UCX looks up the endpoint of each message that has several fragments.
        let call_all_the_time = async {
            loop {
                caller.echo(request("")).attachment(vec![1; 12_000]).await.expect("a call");
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let connect_others = async {
            let mut clients = Vec::new();
            for _ in 0..CONNECTIONS {
                clients.push(connect(&other, &address).await);
            }
        };
        tokio::select! {
            () = call_all_the_time => {}
            () = connect_others => {}
        }

        caller.echo(request("")).await.expect("the last call");
        assert_eq!(caller.caller().stats().connects, connects, "the connection has ended");
    }
}
