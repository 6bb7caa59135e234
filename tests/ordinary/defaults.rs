//! The obvious program is right without an option: nothing is lost at its exit, and no success is stale.

use testkit::echo::{Service, Way};
use testkit::relay::Relay;
use tokio::sync::mpsc;
use ucrpc::raw::{service::StreamOffer, streaming::StreamConfig};
use ucrpc::{Bytes, CallContext, Channel, MemoryRegion, Server, Status};

use crate::case::{
    Case, EVERYWHERE, EchoRequest, EchoResponse, Over, Peer, TCP, cases, echo_client::EchoClient, echo_server::Echo,
    parent_line,
};
use crate::serving::{LONG, serve};

pub const CASES: &[Case] = cases![
    a_retry_fills_the_range_that_a_broken_response_has_torn: &[TCP],
];

async fn a_retry_fills_the_range_that_a_broken_response_has_torn(over: &'static Over) {
    const BLOCK: usize = 4 << 20;
    let server = serve(over, Server::builder(), Service::new(Way::Inline).0);
    let relay = Relay::cutting(server.address(), |number| [u64::MAX, if number == 0 { 1 << 20 } else { u64::MAX }]);
    let client = EchoClient::new(Channel::builder(relay.address()).timeout(LONG).connect().await.unwrap());

    let region = MemoryRegion::new(BLOCK).unwrap();
    let call = client.echo(EchoRequest::default()).attachment(vec![7; BLOCK]).repeatable(true);
    let response = call.receive_into(region.take(0..BLOCK).await.unwrap()).await.unwrap();
    assert_eq!((response.stats().attempts, region.offset_of(response.attachment())), (2, Some(0)));
    drop(response);
    assert!(region.take(0..BLOCK).await.unwrap().iter().all(|byte| *byte == 7));
}
