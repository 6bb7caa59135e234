//! Methods that take or return streams. Each stream ends with a status, whatever ends it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::StreamExt;
use testkit::{
    calls::check_stream,
    echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, Service, Way, echo_server::Echo},
    wait::eventually,
};
use ucrpc::raw::client::RawCaller;
use ucrpc::transport::{Dispatcher, spawn_local};
use ucrpc::{CallContext, Channel, Code, Server, Status, Streaming};

use crate::bed::{Bed, Case, cases};
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] = cases![
    messages_go_both_ways,
    a_list_is_complete_or_ends_with_an_error,
    requests_are_complete_or_end_with_an_error,
    requests_that_outlive_their_call_end_with_an_error,
    a_call_ends_when_the_runtime_that_sends_its_requests_does,
    a_method_that_fails_before_its_first_message_fails_its_call,
    a_slow_reader_holds_the_producer_back,
    a_reader_that_goes_away_stops_the_producer,
    streams_count_as_running_calls,
    a_stream_breaks_when_its_server_stops,
    streams_that_write_while_their_server_stops_learn_why,
];

/// Cases that wait for timers above the transport.
pub const TIMERS: &[Case] = cases![a_timeout_covers_the_whole_stream];

const ALL: usize = 2000;
const HALF_WAY: usize = 10;

fn entry(i: usize) -> EchoResponse {
    EchoResponse { payload: bytes_of(i, i % 300) }
}

/// Serves lists. The request's payload says how each one ends.
struct Lists {
    on: Dispatcher,
    made: Arc<AtomicUsize>,
    /// How many producers exist.
    producers: Arc<()>,
    /// How many requests `join` has received, and how they ended.
    joined: std::sync::mpsc::SyncSender<(usize, Option<Code>)>,
}

impl Lists {
    /// Entries up to `end`, followed by the result of `last`.
    fn list(&self, end: usize, last: fn() -> Option<Result<EchoResponse, Status>>) -> Streaming<EchoResponse> {
        let (made, alive) = (self.made.clone(), self.producers.clone());
        let entries = (0..end).map(move |i| {
            let _ = &alive;
            made.fetch_add(1, SeqCst);
            Ok(entry(i))
        });
        Streaming::iter(entries.chain(std::iter::from_fn(last).take(1)))
    }
}

impl Echo for Lists {
    async fn list(&self, context: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        context.response.metadata.insert("key", "value").unwrap();
        Ok(match &request.payload[..] {
            b"completes" => self.list(ALL, || None),
            b"fails" => self.list(HALF_WAY, || Some(Err(Status::new(Code::EIO, "the disk is gone")))),
            b"panics" => self.list(HALF_WAY, || panic!("as asked")),
            b"is dropped" => {
                let (mut sender, entries) = Streaming::channel(4);
                self.on.spawn_task(move || async move {
                    for i in 0..HALF_WAY {
                        sender.send(entry(i)).await.unwrap();
                    }
                });
                entries
            }
            b"waits" => {
                let waits = futures_util::stream::pending();
                let alive = self.producers.clone();
                Streaming::new(self.list(1, || None).chain(waits.inspect(move |_| drop(alive.clone()))))
            }
            _ => return Err(Status::new(Code::EACCES, "not for you")),
        })
    }

    async fn join(&self, _: &mut CallContext, mut requests: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        for count in 0.. {
            match requests.next().await {
                Some(Ok(request)) => assert!(request.payload == entry(count).payload, "request {count}"),
                end => {
                    let end = end.transpose();
                    let code = end.as_ref().err().map(Status::code);
                    self.joined.send((count, code)).unwrap();
                    end?;
                    break;
                }
            }
        }
        Ok(EchoResponse { payload: "joined".into() })
    }
}

/// Returns at once, while a task reads the requests.
struct Hasty {
    ends: std::sync::mpsc::SyncSender<Option<Code>>,
}

impl Echo for Hasty {
    async fn join(&self, _: &mut CallContext, mut requests: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        requests.next().await.unwrap()?;
        let ends = self.ends.clone();
        spawn_local(async move {
            let end = loop {
                match requests.next().await {
                    Some(Ok(_)) => {}
                    Some(Err(status)) => break Some(status.code()),
                    None => break None,
                }
            };
            ends.send(end).unwrap();
        })?;
        Ok(EchoResponse { payload: "early".into() })
    }
}

fn requests_that_outlive_their_call_end_with_an_error(bed: &Bed) {
    let (ends, hear) = std::sync::mpsc::sync_channel(1);
    let server = bed.serve(Server::builder().service(EchoServer::new(Hasty { ends })));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    let (mut sender, requests) = Streaming::channel(1);
    client.caller().block_on(sender.send(EchoRequest::default())).unwrap();
    assert_eq!(client.join(requests).blocking().unwrap().payload, "early");
    assert_eq!(hear.recv_timeout(Duration::from_secs(20)).unwrap(), Some(Code::ECANCELED));
    assert!(client.caller().block_on(sender.send(EchoRequest::default())).is_err(), "the server has answered");
}

fn a_call_ends_when_the_runtime_that_sends_its_requests_does(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Service::new(Way::Inline).0)));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    for has_begun in [false, true] {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (mut sender, requests) = Streaming::channel(1);
        let mut replies = runtime.block_on(async {
            let mut replies = client.chat(requests).timeout(Duration::from_secs(20)).await.unwrap();
            if has_begun {
                sender.send(EchoRequest::default()).await.unwrap();
                replies.next().await.unwrap().unwrap();
            }
            replies
        });
        drop(runtime);
        let end = replies.blocking_next().map(|end| end.map_err(|status| status.code()));
        assert_eq!(end, Some(Err(Code::ECANCELED)), "has_begun: {has_begun}");
        eventually("the server's call has ended", || server.stats().running == 0);
    }
}

struct StreamPair {
    server: Server,
    channel: Channel,
    client: EchoClient,
    made: Arc<AtomicUsize>,
    producers: Arc<()>,
    joined: std::sync::mpsc::Receiver<(usize, Option<Code>)>,
}

fn scene(
    bed: &Bed,
    configure: impl FnOnce(ucrpc::raw::server::ServerBuilder) -> ucrpc::raw::server::ServerBuilder,
) -> StreamPair {
    let (made, producers) = (Arc::<AtomicUsize>::default(), Arc::new(()));
    let (joined, hear) = std::sync::mpsc::sync_channel(10);
    let lists = Lists { on: bed.server.clone(), made: made.clone(), producers: producers.clone(), joined };
    let server = bed.serve(configure(Server::builder().service(EchoServer::new(lists))));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    StreamPair { server, channel, client, made, producers, joined: hear }
}

impl StreamPair {
    fn list(&self, how: &'static str) -> Streaming<EchoResponse> {
        self.client.list(request(how.into())).blocking().unwrap()
    }

    /// Reads to the end. Returns how many entries came, and the error that ended them.
    fn read(&self, mut entries: Streaming<EchoResponse>) -> (usize, Option<Status>) {
        self.channel.block_on(async {
            let mut count = 0;
            loop {
                match entries.next().await {
                    Some(Ok(got)) => assert!(got == entry(count), "entry {count}"),
                    Some(Err(status)) => {
                        assert!(entries.next().await.is_none(), "nothing comes after an error");
                        return (count, Some(status));
                    }
                    None => return (count, None),
                }
                count += 1;
            }
        })
    }

    /// Checks that no producer and no running call is left.
    fn at_rest(&self) {
        eventually("the producers are dropped", || Arc::strong_count(&self.producers) == 2);
        eventually("nothing runs", || self.server.stats().running == 0);
    }
}

fn messages_go_both_ways(bed: &Bed) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    for way in [Way::Local, Way::Tokio] {
        let (service, _) = Service::new(way);
        let mut server = Server::builder().service(EchoServer::new(service));
        if way == Way::Tokio {
            server = server.handlers_on(runtime.handle().clone());
        }
        let server = bed.serve(server);
        let channel = bed.channel(&server).connect_lazy().unwrap();
        let client = EchoClient::new(channel.clone());
        let (requests, mut responses) = check_stream(&client);
        // Calls continue while streams are open.
        client.echo(request(bytes_of(1, 10))).blocking().unwrap();
        requests.finish();
        assert!(channel.block_on(responses.next()).is_none(), "complete on both sides");
        eventually("the call has ended", || server.stats().running == 0);
        let joined = client.join(Streaming::iter(["a", "b", "c"].map(|part| Ok(request(part.into()))))).blocking();
        assert_eq!(joined.unwrap().payload, "abc");
        let failing = EchoRequest { fail_with: 4242, ..EchoRequest::default() };
        let mut responses = client.chat(Streaming::iter([Ok(failing.clone())])).blocking().unwrap();
        let end = channel.block_on(responses.next()).unwrap().unwrap_err();
        assert_eq!((end.code().to_wire(), end.message()), (4242, "as asked"));
        assert_eq!(client.join(Streaming::iter([Ok(failing)])).blocking().unwrap_err().code().to_wire(), 4242);
    }
}

fn a_list_is_complete_or_ends_with_an_error(bed: &Bed) {
    let scene = scene(bed, |server| server);
    for _ in 0..3 {
        let entries = scene.list("completes");
        assert_eq!(entries.response().unwrap().metadata.get("key"), Some("value"));
        assert_eq!(scene.read(entries), (ALL, None));
        let broken = |how| {
            let (count, status) = scene.read(scene.list(how));
            assert_eq!(count, HALF_WAY, "{how}");
            status.unwrap_or_else(|| panic!("half of a list looks complete: it {how}"))
        };
        assert_eq!(broken("fails"), Status::new(Code::EIO, "the disk is gone"));
        assert_eq!(broken("panics").code(), Code::EINTERNAL);
        assert_eq!(broken("is dropped").code(), Code::EINTERNAL);
    }
    scene.at_rest();
}

fn requests_are_complete_or_end_with_an_error(bed: &Bed) {
    let scene = scene(bed, |server| server);
    let requests = |end| (0..end).map(|i| Ok(request(entry(i).payload)));
    let seen = || scene.joined.recv_timeout(Duration::from_secs(20)).unwrap();
    let join = |requests| scene.client.join(requests).blocking().map(|response| response.into_message().payload);
    assert_eq!(join(Streaming::iter(requests(ALL))).unwrap(), "joined");
    assert_eq!(seen(), (ALL, None));

    let failure = Status::new(Code::EIO, "the disk is gone");
    let failing = requests(HALF_WAY).chain([Err(failure.clone())]);
    assert_eq!(join(Streaming::iter(failing)).unwrap_err(), failure);
    assert_eq!(seen(), (HALF_WAY, Some(Code::EIO)));

    let (mut sender, dropped) = Streaming::channel(HALF_WAY);
    scene.channel.block_on(async {
        for request in requests(HALF_WAY) {
            sender.send(request.unwrap()).await.unwrap();
        }
    });
    drop(sender);
    assert_eq!(join(dropped).unwrap_err().code(), Code::EINTERNAL);
    assert_eq!(seen(), (HALF_WAY, Some(Code::EINTERNAL)));

    // If the producer panics, the caller gets the panic. The server sees the end of the call, or at least no regular
    // end of the requests.
    let panicking = Streaming::iter(requests(HALF_WAY).chain(std::iter::from_fn(|| panic!("as asked"))));
    let client = scene.client.clone();
    assert!(std::thread::spawn(move || client.join(panicking).blocking()).join().is_err());
    eventually("the handler has ended", || scene.server.stats().running == 0);
    assert!(scene.joined.try_iter().all(|(_, end)| end.is_some()), "half of the requests looked complete");
}

fn a_method_that_fails_before_its_first_message_fails_its_call(bed: &Bed) {
    let scene = scene(bed, |server| server);
    let refused = scene.client.list(request("secrets".into())).blocking().unwrap_err();
    assert_eq!(refused, Status::new(Code::EACCES, "not for you"));
    // The service leaves this method out.
    let absent = scene.client.chat(Streaming::iter([Ok(EchoRequest::default())])).blocking().unwrap_err();
    assert_eq!(absent.code(), Code::ENOMETHOD);
    scene.at_rest();
}

fn a_slow_reader_holds_the_producer_back(bed: &Bed) {
    let scene = scene(bed, |server| server);
    let (service, _) = Service::new(Way::Local);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    let made = scene.made.clone();
    // 1000 messages of 16 KiB are eight windows.
    let requests = (0..1000).map(move |i| {
        made.fetch_add(1, SeqCst);
        Ok(request(bytes_of(i, 16 << 10)))
    });
    let mut responses = client.chat(Streaming::iter(requests)).blocking().unwrap();
    let mut before = 0;
    eventually("the producer waits", || {
        std::thread::sleep(Duration::from_millis(100));
        std::mem::replace(&mut before, scene.made.load(SeqCst)) == before && before > 0
    });
    assert!(before < 500, "{before} messages were made, and none was read");
    client.echo(request(bytes_of(1, 10))).blocking().unwrap();
    for i in 0..1000 {
        let got = scene.channel.block_on(responses.next()).unwrap().unwrap();
        assert!(got.payload == bytes_of(i, 16 << 10), "message {i}");
    }
    assert!(scene.channel.block_on(responses.next()).is_none());
}

fn a_reader_that_goes_away_stops_the_producer(bed: &Bed) {
    let scene = scene(bed, |server| server);
    for read in [0, 1] {
        let mut entries = scene.list("waits");
        for i in 0..read {
            assert_eq!(scene.channel.block_on(entries.next()).unwrap().unwrap(), entry(i));
        }
        drop(entries);
        scene.at_rest();
    }
    let mut entries = scene.list("completes");
    scene.channel.block_on(entries.next()).unwrap().unwrap();
    drop(entries);
    scene.at_rest();
    // The same for requests, when the call ends before them.
    let (sender, requests) = Streaming::channel(1);
    let call = scene.client.join(requests).timeout(Duration::from_millis(50));
    assert_eq!(call.blocking().unwrap_err().code(), Code::ERPCTIMEDOUT);
    scene.channel.block_on(sender.closed());
    scene.at_rest();
}

fn a_timeout_covers_the_whole_stream(bed: &Bed) {
    let scene = scene(bed, |server| server);
    let connect = |channel: &Channel| eventually("connected", || channel.block_on(channel.connected()).is_ok());
    connect(&scene.channel);
    // The channel's own timeout covers only the opening, so this stream outlives the next one.
    let timeout = Duration::from_secs(1);
    let channel = bed.channel(&scene.server).timeout(timeout).connect_lazy().unwrap();
    connect(&channel);
    let mut entries = EchoClient::new(channel.clone()).list(request("waits".into())).blocking().unwrap();
    channel.block_on(entries.next()).unwrap().unwrap();

    let call = scene.client.list(request("waits".into())).timeout(timeout);
    let (count, status) = scene.read(call.blocking().unwrap());
    assert_eq!((count, status.map(|status| status.code())), (1, Some(Code::ERPCTIMEDOUT)));
    std::thread::sleep(Duration::from_millis(100));
    eventually("only the first stream runs", || scene.server.stats().running == 1);
    drop(entries);
    scene.at_rest();
}

fn streams_count_as_running_calls(bed: &Bed) {
    let scene = scene(bed, |server| server.max_concurrency(2).max_streams(1));
    let first = scene.list("waits");
    // The connection has no room for another stream, and the server none for a third call.
    let second = || scene.client.list(request("waits".into())).blocking();
    assert_eq!(second().unwrap_err().code(), Code::ELIMIT);
    let other = bed.channel(&scene.server).connect_lazy().unwrap();
    let third = EchoClient::new(other).list(request("waits".into())).blocking().unwrap();
    assert_eq!(scene.server.stats().running, 2);
    assert_eq!(second().unwrap_err().code(), Code::ELIMIT);
    drop((first, third));
    scene.at_rest();
    drop(second().unwrap());
    scene.at_rest();
}

fn a_stream_breaks_when_its_server_stops(bed: &Bed) {
    let scene = scene(bed, |server| server);
    let entries = scene.list("waits");
    eventually("the entry is made", || scene.made.load(SeqCst) == 1);
    let (server, channel) = (&scene.server, &scene.channel);
    let (count, status) = std::thread::scope(|scope| {
        scope.spawn(|| channel.block_on(server.shutdown(Duration::from_millis(50))));
        scene.read(entries)
    });
    assert_eq!((count, status.map(|status| status.code())), (1, Some(Code::ELOGOFF)));
}

/// A write fails as soon as the server begins to close the connection, which may be before the reader has found the status.
fn streams_that_write_while_their_server_stops_learn_why(bed: &Bed) {
    const STREAMS: usize = 200;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap();
    for _ in 0..testkit::scale::scaled(3, 30) {
        let server = bed.serve(Server::builder().service(EchoServer::new(Service::new(Way::Local).0)));
        let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
        let running = Arc::new(AtomicUsize::new(0));
        let chat = |_| {
            let (client, running) = (client.clone(), running.clone());
            runtime.spawn(async move {
                let (mut sender, requests) = Streaming::channel(1);
                let mut replies = client.chat(requests).await.unwrap();
                running.fetch_add(1, SeqCst);
                loop {
                    _ = sender.send(request(bytes_of(1, 10))).await;
                    if let Err(status) = replies.next().await.expect("the stream is never complete") {
                        return status;
                    }
                }
            })
        };
        let chats: Vec<_> = (0..STREAMS).map(chat).collect();
        eventually("all streams are open", || running.load(SeqCst) == STREAMS);
        client.caller().block_on(server.shutdown(Duration::ZERO));
        for chat in chats {
            let status = runtime.block_on(chat).unwrap();
            assert_eq!(status.code(), Code::ELOGOFF, "{status}");
        }
    }
}
