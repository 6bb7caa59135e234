//! Calls leave when they are started, and in that order.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use ucrpc::{Bytes, Channel};

use super::scene::{HOUR, SOON, Service, connected, request};
use crate::case::{Over, echo_client::EchoClient};

fn numbered(number: u32) -> crate::case::EchoRequest {
    request(number.to_be_bytes().to_vec(), Duration::ZERO)
}

#[track_caller]
fn check_order(service: &Service, calls: usize) {
    let seen = std::mem::take(&mut *service.seen.lock().unwrap());
    assert_eq!((seen.len(), seen.windows(2).find(|pair| pair[0] > pair[1])), (calls, None));
}

/// Not on `auto://`, where later calls may take the faster connection that replaces the first.
pub async fn calls_keep_their_order_while_the_channel_connects(over: &Over) {
    let service = Service::default();
    let server = service.serve(over);
    for round in 0..20 {
        let client = EchoClient::new(Channel::builder(server.address()).connect_lazy().unwrap());
        let start = |number| {
            // The connection opens between two of the calls.
            std::thread::sleep(Duration::from_micros(round));
            client.echo(numbered(number)).timeout(HOUR).into_future()
        };
        let calls: Vec<_> = (0..100).map(start).collect();
        futures_util::future::try_join_all(calls.into_iter().rev()).await.unwrap();
        check_order(&service, 100);
    }
}

pub async fn calls_keep_their_order_behind_a_full_queue(over: &Over) {
    let service = Service::default();
    let server = service.serve(over);
    let client = connected(&server).await;
    let block = Bytes::from(vec![7; 1 << 20]);
    let call = |number| {
        let attachment = block.slice(..if number % 8 == 0 { block.len() } else { 0 });
        client.echo(numbered(number)).attachment(attachment).timeout(HOUR).into_future()
    };
    stream::iter(0..4000).map(call).buffered(1500).for_each(async |reply| drop(reply.unwrap())).await;
    check_order(&service, 4000);
}

pub async fn calls_of_a_lazy_channel_are_sent_before_they_are_polled(over: &Over) {
    let server = Service::default().serve(over);
    let cluster = Channel::cluster(format!("list://{}", server.address()));
    let mut started = 0;
    for builder in [Channel::builder(server.address()), cluster] {
        let client = EchoClient::new(builder.connect_lazy().unwrap());
        let call = client.echo(numbered(1)).timeout(HOUR).into_future();
        let opening = client.list(request("a", Duration::ZERO)).timeout(HOUR).into_future();
        started += 2;
        SOON.until("both handlers have run", || server.stats().started == started).await;
        call.await.unwrap();
        opening.await.unwrap().next().await.unwrap().unwrap();
    }
}
