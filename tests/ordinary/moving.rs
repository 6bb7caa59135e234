//! A channel on `auto://` moves from TCP to a faster transport while its first calls are under way.
//!
//! The generated conversations check that those calls keep their order.

use testkit::{
    echo::{EchoClient, EchoServer, Seen, Service, UNTIL_OPEN, Way},
    wait::{CALL_TIMEOUT, until},
};
use ucrpc::{Channel, Server};

use crate::case::{CONCURRENT_SHM, Case, EchoRequest, Over, SHM, cases};

pub const CASES: &[Case] =
    cases![a_first_call_without_an_answer_does_not_keep_a_channel_on_tcp: &[SHM, CONCURRENT_SHM]];

fn client(address: &str) -> EchoClient<Channel> {
    EchoClient::new(Channel::builder(address).timeout(CALL_TIMEOUT).connect_lazy().unwrap())
}

async fn await_move(client: &EchoClient<Channel>, over: &Over) {
    until("the channel moves", || client.caller().transports().contains(&over.transport)).await;
}

async fn a_first_call_without_an_answer_does_not_keep_a_channel_on_tcp(over: &'static Over) {
    for is_cancelled in [false, true] {
        let (service, seen) = Service::new(Way::Local);
        let server = (over.server)(Server::builder()).service(EchoServer::new(service));
        let server = server.listen(over.listen).start().unwrap();
        let client = client(&server.address().to_string());

        let first = tokio::spawn(client.echo(EchoRequest { sleep_ms: UNTIL_OPEN, ..Default::default() }).into_future());
        until("the first handler starts", || Seen::get(&seen.started) == 1).await;
        if is_cancelled {
            first.abort();
            until("the first handler is dropped", || Seen::get(&seen.dropped) == 1).await;
        }

        await_move(&client, over).await;
        assert_eq!(client.echo(EchoRequest::default()).await.unwrap().stats().transport, over.transport);
        seen.gate.send_replace(true);
        assert_eq!(first.await.is_ok_and(|answer| answer.is_ok()), !is_cancelled);
    }
}
