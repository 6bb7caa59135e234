//! Timeouts fire when they should, and only then. Errors at a limit say what to change.

use std::time::Duration;

use ucrpc::{Channel, Code, ConnectionType, Status, Streaming};

use super::scene::{HOUR, SOON, Service, connected, request, silent_server};
use crate::case::{EchoRequest, Over, echo_client::EchoClient};

const SHORT: Duration = Duration::from_millis(200);

/// The error of a call that must not hang.
async fn failure<T: std::fmt::Debug>(call: impl IntoFuture<Output = Result<T, Status>>) -> Status {
    tokio::time::timeout(Duration::from_secs(30), call).await.expect("the call ends").unwrap_err()
}

#[track_caller]
fn check(status: &Status, code: Code, names: &str) {
    assert!(status.code() == code && status.message().contains(names), "{status}");
}

pub async fn a_call_that_cannot_be_sent_leaves_the_timeouts_on(_: &Over) {
    let (_listener, address) = silent_server();
    for (timeout, bytes, code) in [(Duration::ZERO, 0, Code::ERPCTIMEDOUT), (SHORT, 65 << 20, Code::EREQUEST)] {
        let client = EchoClient::new(Channel::connect(&address).await.unwrap());
        // After this, the connection's reader has nothing left to wake up for.
        failure(client.echo(EchoRequest::default()).timeout(SHORT)).await;
        let attachment = vec![0; bytes];
        let unsent = failure(client.echo(EchoRequest::default()).attachment(attachment).timeout(timeout)).await;
        assert_eq!(unsent.code(), code, "{unsent}");
        assert_eq!(failure(client.echo(EchoRequest::default()).timeout(SHORT)).await.code(), Code::ERPCTIMEDOUT);
    }
}

pub async fn a_timeout_ends_a_stream_whose_messages_wait(over: &Over) {
    let server = Service::default().serve(over);
    let client = connected(&server).await;
    let timeout = Duration::from_secs(2);
    let mut unfinished = client.list(request("abc", HOUR)).timeout(timeout).await.unwrap();
    let mut complete = client.list(request("abc", Duration::ZERO)).timeout(timeout).await.unwrap();
    unfinished.next().await.unwrap().unwrap();
    tokio::time::sleep(timeout).await;
    assert_eq!(unfinished.next().await.unwrap().unwrap_err().code(), Code::ERPCTIMEDOUT);
    assert!(unfinished.next().await.is_none());
    // This one had arrived in time.
    for _ in 0..3 {
        complete.next().await.unwrap().unwrap();
    }
    assert!(complete.next().await.is_none());
    SOON.until("both have ended on the server", || server.stats().running == 0).await;
}

pub async fn an_upload_waits_for_a_handler_that_reads_late(over: &Over) {
    let server = Service::default().serve(over);
    let channel = Channel::builder(server.address()).timeout(Duration::from_secs(1)).connect_lazy().unwrap();
    while channel.connected().await.is_err() {}
    let upload = |client: &EchoClient, sleep: &'static str| {
        client.join(Streaming::iter([Ok(request("data", Duration::ZERO))])).metadata("sleep", sleep)
    };
    let client = EchoClient::new(channel);
    assert_eq!(upload(&client, "1300").await.unwrap().payload, "data");
    // The call's own timeout still counts, and so does the channel's if no server runs the call.
    assert_eq!(failure(upload(&client, "3600000").timeout(SHORT)).await.code(), Code::ERPCTIMEDOUT);
    let (_listener, address) = silent_server();
    let unheard = EchoClient::new(Channel::builder(address).timeout(SHORT).connect_lazy().unwrap());
    assert_eq!(failure(upload(&unheard, "0")).await.code(), Code::ERPCTIMEDOUT);
}

pub async fn errors_at_the_limits_of_a_channel_name_the_setting(over: &Over) {
    let server = Service::default().serve(over);
    let client = connected(&server).await;
    let empty = || client.echo(EchoRequest::default());
    let neighbour = client.echo(request("", SHORT)).timeout(HOUR).into_future();
    check(&failure(empty().attachment(vec![0; 65 << 20])).await, Code::EREQUEST, "max_message");
    check(&failure(empty().metadata("key", vec![0; 33 << 10])).await, Code::EREQUEST, "attachment");
    let many = (0..100).fold(empty(), |call, key| call.metadata(key.to_string(), vec![0; 30 << 10]));
    check(&failure(many).await, Code::EREQUEST, "the sender's max_");
    neighbour.await.unwrap();

    let (_listener, silent) = silent_server();
    let hasty = EchoClient::new(Channel::builder(silent).timeout(SHORT).connect_lazy().unwrap());
    check(&failure(hasty.echo(EchoRequest::default())).await, Code::ERPCTIMEDOUT, "ChannelBuilder::timeout");

    let pool = Channel::builder(server.address()).connections(ConnectionType::Pooled(1));
    let pool = EchoClient::new(pool.connect().await.unwrap());
    let _holder = pool.echo(request("", HOUR)).timeout(HOUR).into_future();
    check(&failure(pool.echo(EchoRequest::default()).timeout(SHORT)).await, Code::ERPCTIMEDOUT, "Pooled");
}

/// brpc's server closes a connection that begins with ucrpc's handshake. This one is too busy to answer on the next.
pub async fn a_slow_server_without_the_handshake_is_named(_: &Over) {
    let (listener, address) = silent_server();
    let channel = Channel::builder(address.replace("tcp", "auto")).timeout(HOUR).connect_lazy().unwrap();
    let call = EchoClient::new(channel).echo(EchoRequest::default()).into_future();
    let (mut first, _) = listener.accept().unwrap();
    std::io::Read::read_exact(&mut first, &mut [0]).unwrap();
    drop(first);
    check(&failure(call).await, Code::ECONNRESET, "use tcp://");
}
