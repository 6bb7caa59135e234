//! The obvious program is right without an option: nothing is lost at its exit, and no success is stale.

use futures_util::TryStreamExt;
use testkit::echo::{Service, Way};
use testkit::relay::{Pass, Relay};
use tokio::sync::mpsc;
use ucrpc::raw::{service::StreamOffer, streaming::StreamConfig};
use ucrpc::{Bytes, CallContext, Channel, Dispatcher, DispatcherConfig, MemoryRegion, Server, Status};

use crate::case::{
    Case, EVERYWHERE, EchoRequest, EchoResponse, Over, Peer, SHM, TCP, cases, echo_client::EchoClient,
    echo_server::Echo, parent_line,
};
use crate::serving::{LONG, serve};

pub const CASES: &[Case] = cases![
    a_retry_fills_the_range_that_a_broken_response_has_torn: &[TCP],
    a_closed_stream_arrives_although_its_sender_exits: EVERYWHERE,
    an_exit_waits_for_as_long_as_a_slow_link_takes: &[TCP],
    an_exit_does_not_wait_for_a_busy_server_that_has_confirmed_its_stream: &[TCP, SHM],
    sends_and_exits: &[],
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

/// Short messages, and then some that are large enough for side connections.
fn lengths(large: usize) -> impl Iterator<Item = usize> {
    std::iter::repeat_n(1000, 1000).chain(std::iter::repeat_n(1 << 20, large))
}

/// Reports the lengths of a stream's messages, and how it has ended.
struct Reads(mpsc::UnboundedSender<Result<Vec<usize>, Status>>);

impl Echo for Reads {
    async fn echo(&self, cx: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        let stream = StreamOffer::from_context(cx)?.accept(cx, StreamConfig::default())?;
        let report = self.0.clone();
        tokio::spawn(async move { report.send(stream.map_ok(|message| message.len()).try_collect().await) });
        Ok(EchoResponse::default())
    }
}

async fn a_closed_stream_arrives_although_its_sender_exits(over: &'static Over) {
    let (report, mut reports) = mpsc::unbounded_channel();
    let server = serve(over, Server::builder(), Reads(report));
    // The short messages fit into the kernel's buffer, which a reset of the socket drops.
    let only_short = std::iter::repeat_n(("return", 0), if over.name == TCP.name { 20 } else { 1 });
    for (end, large) in [("return", 32), ("exit", 32)].into_iter().chain(only_short) {
        let mut sender = Peer::start(over.name, "sends_and_exits");
        sender.write_line(&format!("{end} {large} {}", server.address()));
        assert!(reports.recv().await.unwrap().unwrap().into_iter().eq(lengths(large)));
        assert!(tokio::task::spawn_blocking(move || sender.wait()).await.unwrap().success());
    }
}

/// The messages take longer than a connection's `linger`.
async fn an_exit_waits_for_as_long_as_a_slow_link_takes(over: &'static Over) {
    const BYTES_A_SECOND: f64 = 140_000.0;
    let (report, mut reports) = mpsc::unbounded_channel();
    let server = serve(over, Server::builder(), Reads(report));
    let slowly = |bytes: &[u8]| {
        std::thread::sleep(std::time::Duration::from_secs_f64(bytes.len() as f64 / BYTES_A_SECOND));
        Pass::All
    };
    let relay = Relay::start(server.address(), move |link| link.forward_through(slowly, |_| Pass::All));

    let mut sender = Peer::start(over.name, "sends_and_exits");
    sender.write_line(&format!("return 0 {}", relay.address()));
    assert!(tokio::task::spawn_blocking(move || sender.wait()).await.unwrap().success());
    assert!(reports.recv().await.unwrap().unwrap().into_iter().eq(lengths(0)));
}

/// The server's dispatcher is blocked from before the exit until after it.
async fn an_exit_does_not_wait_for_a_busy_server_that_has_confirmed_its_stream(over: &'static Over) {
    /// An exit that waits for the connection to close takes the whole `linger`.
    const LINGER: std::time::Duration = std::time::Duration::from_secs(5);
    let (report, mut reports) = mpsc::unbounded_channel();
    let on = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let server = serve(over, Server::builder().on(&on), Reads(report));
    let mut sender = Peer::start(over.name, "sends_and_exits");
    sender.write_line(&format!("stay 0 {}", server.address()));
    assert!(reports.recv().await.unwrap().unwrap().into_iter().eq(lengths(0)));
    assert_eq!(sender.read_line(), "confirmed");

    let ((release, released), (blocks, is_blocked)) =
        (std::sync::mpsc::channel::<()>(), tokio::sync::oneshot::channel());
    on.spawn_task(move || async move { _ = (blocks.send(()), released.recv()) });
    is_blocked.await.unwrap();
    let began = std::time::Instant::now();
    sender.write_line("leave");
    assert!(tokio::task::spawn_blocking(move || sender.wait()).await.unwrap().success());
    assert!(began.elapsed() < LINGER, "{:?}", began.elapsed());
    drop(release);
}

async fn sends_and_exits(_: &'static Over) {
    let order = parent_line().unwrap();
    let [end, large, address] = Vec::from_iter(order.split(' ')).try_into().unwrap();
    let client = EchoClient::new(Channel::builder(address).timeout(LONG).connect_lazy().unwrap());
    let (_, mut stream) = client.echo(EchoRequest::default()).open_stream(StreamConfig::default()).await.unwrap();
    let bytes = Bytes::from(vec![7; 1 << 20]);
    for len in lengths(large.parse().unwrap()) {
        stream.send(bytes.slice(..len)).await.unwrap();
    }
    if end == "stay" {
        stream.finish().await.unwrap();
        println!("confirmed");
        parent_line().unwrap();
        return;
    }
    stream.close();
    if end == "exit" {
        std::process::exit(0);
    }
}
