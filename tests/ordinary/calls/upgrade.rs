//! Calls on `auto://` while the handshake of the faster connection takes long, as on a broken RDMA path.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
};
use ucrpc::{Channel, Server, Streaming};

use super::scene::{HOUR, Service, eventually, request};
use crate::case::{Over, echo_client::EchoClient};

const TIMEOUT: Duration = Duration::from_secs(4);

/// Forwards only some of its connections, which it numbers from zero. The others wait.
struct Relay {
    address: String,
    forwards: watch::Sender<fn(usize) -> bool>,
    accepted: watch::Receiver<usize>,
}

impl Relay {
    async fn start(server: &Server, forwards: fn(usize) -> bool) -> Self {
        let port = server.address().host_port().unwrap().port;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("auto://{}", listener.local_addr().unwrap());
        let (forwards, rule) = watch::channel(forwards);
        let (count, accepted) = watch::channel(0);

        tokio::spawn(async move {
            for number in 0.. {
                let (mut client, _) = listener.accept().await.unwrap();
                count.send_replace(number + 1);
                let mut rule = rule.clone();
                tokio::spawn(async move {
                    rule.wait_for(|forwards| forwards(number)).await.ok()?;
                    let mut server = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
                    tokio::io::copy_bidirectional(&mut client, &mut server).await.ok()
                });
            }
        });
        Self { address, forwards, accepted }
    }
}

/// What makes the channel connect.
#[derive(Debug, Clone, Copy, PartialEq)]
enum First {
    Stream,
    Call,
    Cluster,
}

pub async fn a_stream_takes_tcp_before_it_would_time_out(over: &Over) {
    let server = Service::default().serve(over);
    let check = async |first| {
        let is_tcp = if first == First::Stream { |number| number == 1 } else { |number| number == 0 };
        let relay = Relay::start(&server, is_tcp).await;
        let builder = match first {
            First::Cluster => Channel::cluster(format!("list://{}", relay.address)),
            _ => Channel::builder(relay.address.as_str()),
        };
        let channel = builder.timeout(TIMEOUT).connect_lazy().unwrap();
        let client = EchoClient::new(channel.clone());
        if first == First::Call {
            client.echo(request("", Duration::ZERO)).await.unwrap();
        }

        let (mut sender, requests) = Streaming::channel(1);
        let mut replies = client.chat(requests).await.unwrap();
        assert_eq!(channel.transports(), ["tcp"], "{first:?}");

        // The attempt that was under way gives later calls their connection, and the stream keeps its own.
        relay.forwards.send_replace(|number| number < 2);
        eventually("the channel is upgraded", || channel.transports() == [over.transport]).await;
        sender.send(request("late", Duration::ZERO)).await.unwrap();
        assert_eq!(replies.next().await.unwrap().unwrap().payload, "late");
    };
    join_all([First::Stream, First::Call, First::Cluster].map(check)).await;
}

pub async fn a_late_call_takes_tcp_together_with_the_stream_before_it(over: &Over) {
    let server = Service::default().serve(over);
    let mut relay = Relay::start(&server, |number| number == 1).await;
    let client = EchoClient::new(Channel::builder(relay.address.as_str()).timeout(HOUR).connect_lazy().unwrap());
    let stream = tokio::spawn(client.list(request("a", Duration::ZERO)).into_future());
    relay.accepted.wait_for(|count| *count == 1).await.unwrap();

    client.echo(request("", Duration::ZERO)).timeout(TIMEOUT).await.unwrap();
    let opened = tokio::time::timeout(TIMEOUT, stream).await.expect("the call has left the stream behind");
    opened.unwrap().unwrap();
}

/// On a slow network, the second connection would come too late.
pub async fn a_late_stream_takes_the_faster_connection_if_that_opens_first(over: &Over) {
    let server = Service::default().serve(over);
    let mut relay = Relay::start(&server, |_| false).await;
    let channel = Channel::builder(relay.address.as_str()).timeout(TIMEOUT).connect_lazy().unwrap();
    let stream = tokio::spawn(EchoClient::new(channel.clone()).list(request("a", Duration::ZERO)).into_future());

    relay.accepted.wait_for(|count| *count == 2).await.unwrap();
    relay.forwards.send_replace(|number| number == 0);
    stream.await.unwrap().unwrap();
    assert_eq!(channel.transports(), [over.transport]);
}
