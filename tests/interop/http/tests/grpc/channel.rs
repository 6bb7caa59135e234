//! `GrpcChannel`, with the servers of ucrpc, tonic and grpcio.

use std::sync::mpsc;

use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use ucrpc::{
    Bytes, ClientInterceptor, Code, CompressType, Origin, Streaming,
    raw::{call::RawResponse, client::RawCall},
};
use ucrpc_http::{GrpcChannelBuilder, GrpcCode};
use ucrpc_http_interop::{
    api::mirror_client::MirrorClient, example::echo_service_client::EchoServiceClient, serve_with_tonic,
};

use crate::*;

type Client = MirrorClient<GrpcChannel>;

pub(crate) async fn suite(channel: GrpcChannelBuilder) {
    let client = MirrorClient::new(channel.timeout(PATIENCE).connect().await.unwrap());
    soon(kinds(&client)).await;
    soon(codes(&client)).await;
    soon(contents(&client)).await;
    soon(endings(&client)).await;
}

/// One request, and then no end.
fn only(note: Note) -> Streaming<Note> {
    Streaming::new(stream::iter([Ok(note)]).chain(stream::pending()))
}

async fn kinds(client: &Client) {
    // More than a connection to ucrpc has streams.
    let all = try_join_all((0..600).map(|count| client.echo(Note { count, ..note("") }).into_future())).await.unwrap();
    assert!(all.iter().map(|response| response.count).eq(0..600));
    for (count, bytes) in [(0, 0), (100, 10), (30, 100_000)] {
        let one = note(vec![7; bytes]);
        let notes = client.repeat(Note { count: count as u32, ..one.clone() }).await.unwrap();
        assert!(notes.try_collect::<Vec<_>>().await.unwrap() == vec![one.clone(); count]);
        assert_eq!(client.join(Streaming::iter(vec![Ok(one); count])).await.unwrap().payload.len(), count * bytes);
    }
    // Small and large messages of one batch keep their order.
    let mixed = [1, 9000, 0, 2, 20_000, 3, 100_000, 4].map(|bytes| Ok(note(vec![7; bytes])));
    assert!(client.chat(Streaming::iter(mixed.clone())).await.unwrap().collect::<Vec<_>>().await == mixed);
    let (mut sender, requests) = Streaming::channel(1);
    let mut replies = client.chat(requests).compress(CompressType::Gzip).await.unwrap();
    for word in ["one", "", "three"] {
        sender.send(note(word)).await.unwrap();
        assert_eq!(replies.next().await, Some(Ok(note(word))));
    }
    sender.finish();
    assert_eq!(replies.next().await, None);
}

async fn codes(client: &Client) {
    let expected = "ECANCELED EINTERNAL EINVAL ERPCTIMEDOUT ENOENT EEXIST EPERM ELIMIT \
                    EINTERNAL EINTERNAL EINTERNAL ENOSERVICE EINTERNAL EAGAIN EINTERNAL ERPCAUTH";
    for (fail, code) in (1..).zip(expected.split(' ')) {
        let asked = Note { fail, count: 1, ..note(ODD_TEXT) };
        let mut notes = client.repeat(asked.clone()).await.unwrap();
        assert_eq!(notes.next().await, Some(Ok(note(ODD_TEXT))));
        let early = client.join(only(asked.clone())).await.unwrap_err();
        for status in [client.echo(asked).await.unwrap_err(), notes.next().await.unwrap().unwrap_err(), early] {
            let got = (status.kind() as u32, status.code().name(), status.message());
            assert_eq!(got, (fail, Some(code), ODD_TEXT));
        }
    }
}

async fn contents(client: &Client) {
    let binary: Bytes = (0..=255).collect();
    let one = client.echo(note("")).metadata("Echo-Bin", binary.clone()).await.unwrap();
    let many = client.repeat(note("")).metadata("echo-bin", binary.clone()).await.unwrap();
    let failed = client.echo(Note { fail: 5, ..note("") }).metadata("echo-bin", binary.clone()).await.unwrap_err();
    for metadata in [one.metadata(), &many.response().unwrap().metadata, failed.metadata()] {
        assert_eq!(metadata.get_bytes("echo-bin"), Some(&binary));
    }
    let asked = Note { gzip: true, ..note(vec![7; 200_000]) };
    let packed = client.echo(asked.clone()).compress(CompressType::Gzip).await.unwrap();
    assert!(packed.message == asked);
    assert!([packed.stats().bytes_sent, packed.stats().bytes_received].iter().all(|bytes| (50..5000).contains(bytes)));
    for asked in [4 << 20, 64 << 20].map(sized) {
        assert!(client.echo(asked.clone()).await.unwrap().message == asked);
    }
}

async fn endings(client: &Client) {
    let streams = (client.repeat(hang()).await.unwrap(), client.chat(only(hang())).await.unwrap());
    tokio::select! {
        _ = client.echo(hang()) => panic!("it hangs"),
        _ = client.join(only(hang())) => panic!("it hangs"),
        all = client.echo(until_hanging(4)) => drop((all.unwrap(), streams)),
    }
    client.echo(until_hanging(0)).await.unwrap();
    let short = Duration::from_millis(100);
    assert_eq!(client.echo(hang()).timeout(short).await.unwrap_err().code(), Code::ERPCTIMEDOUT);
    let late = async { client.repeat(hang()).timeout(short).await?.try_next().await };
    assert_eq!(late.await.unwrap_err().code(), Code::ERPCTIMEDOUT);
    client.echo(until_hanging(0)).await.unwrap();
    let broken = Status::new(Code::EIO, "the disk is gone");
    assert_eq!(client.join(Streaming::iter([Ok(note("a")), Err(broken.clone())])).await.unwrap_err(), broken);
    let panics = Streaming::iter(std::iter::from_fn(|| panic!("as asked")));
    assert_eq!(client.join(panics).await.unwrap_err().code(), Code::ECANCELED);
}

#[tokio::test]
async fn with_ucrpc() {
    let (_server, address) = start(builder());
    suite(GrpcChannel::builder(address)).await;
}

#[tokio::test]
async fn with_tonic() {
    suite(GrpcChannel::builder(serve_with_tonic(None))).await;
}

#[tokio::test]
async fn unread_streams_hold_up_no_other_call() {
    let (_server, address) = start(builder());
    let (client, large) = (MirrorClient::new(channel(address)), note(vec![7; 1 << 20]));
    let mut unread = Vec::new();
    for _ in 0..8 {
        unread.push(client.repeat(Note { count: 1000, ..large.clone() }).await.unwrap());
        client.echo(large.clone()).await.unwrap();
    }
}

#[test]
fn a_call_ends_when_the_runtime_that_sends_its_requests_does() {
    let (_server, address) = start(builder());
    let client = MirrorClient::new(channel(address));
    for has_begun in [false, true] {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut replies = runtime.block_on(async {
            let mut replies = client.chat(only(note("one"))).timeout(Duration::from_secs(20)).await.unwrap();
            if has_begun {
                assert_eq!(replies.next().await, Some(Ok(note("one"))));
            }
            replies
        });
        drop(runtime);
        assert_eq!(replies.blocking_next().unwrap().unwrap_err().code(), Code::ECANCELED, "has_begun: {has_begun}");
    }
}

#[test]
fn without_an_executor_each_code_arrives_as_it_is() {
    let (_server, address) = start(builder());
    let client = EchoServiceClient::new(channel(address));
    let fails = |what: &str| client.ask(text(what)).blocking().unwrap_err();
    for code in Code::ALL[1..].iter().chain([&Code::from_wire(-7)]) {
        let status = fails(&format!("code {}", code.to_wire()));
        assert_eq!((status.code(), status.stats().unwrap().attempts), (*code, 1));
    }
    assert_eq!(GrpcCode::of(&fails("code 104")), GrpcCode::Unavailable);
    assert_eq!(fails("details").metadata().get("grpc-status-details-bin"), Some("\x08\x05"));
    assert_eq!(fails("panic").code(), Code::EINTERNAL);
    assert!(fails("attach").message().contains("attachment"));
    let joined = MirrorClient::new(channel(address)).join(Streaming::iter(vec![Ok(note("a")); 3])).blocking();
    assert_eq!(joined.unwrap().payload, "aaa");
}

#[tokio::test]
async fn what_grpc_cannot_carry_fails_the_call() {
    let (server, address) = start(builder());
    let client = MirrorClient::new(GrpcChannel::builder(address).max_message(100).connect().await.unwrap());
    let call = || client.echo(note(""));
    for call in [
        call().attachment(Bytes::from("a")),
        call().compress(CompressType::Snappy),
        call().metadata("a key", "a"),
        call().metadata("key", "a\r\nb: c"),
    ] {
        assert_eq!(call.await.unwrap_err().code(), Code::EINVAL);
    }
    assert_eq!(server.stats().started, 0);
    let attached = Streaming::iter([Ok((note("a"), Bytes::from("lost?")))]).attach();
    let status = client.join(attached).await.unwrap_err();
    assert!(status.kind() == GrpcCode::FailedPrecondition && status.message().contains("`bytes` field"), "{status:?}");
    for gzip in [false, true] {
        assert_eq!(client.echo(Note { gzip, ..note(vec![7; 200]) }).await.unwrap_err().code(), Code::EMSGSIZE);
    }
}

#[tokio::test]
async fn each_call_has_its_own_credentials() {
    let (server, address) = start(guarded());
    let client = EchoServiceClient::new(channel(address));
    assert_eq!(client.ask(text("identity")).await.unwrap_err().code(), Code::ERPCAUTH);
    for (token, expected) in [("of ada", Ok(text("ada"))), ("wrong", Err(Code::ERPCAUTH)), ("of bob", Ok(text("bob")))]
    {
        client.caller().set_credentials(token);
        assert_eq!(client.ask(text("identity")).await.map(|got| got.message).map_err(|status| status.code()), expected);
    }
    assert_eq!((server.stats().started, server.connection_infos().len()), (2, 1));

    let started = client.ask(text("identity")).into_future();
    client.caller().set_credentials("of ada");
    assert_eq!(started.await.unwrap().message, text("bob"));
    drop(client);
    PATIENTLY.until("the connection closes", || server.connection_infos().is_empty()).await;
}

#[tokio::test]
async fn it_outlives_its_server_and_repeats_no_call_that_has_run() {
    let folder = tempfile::tempdir().unwrap();
    let address = format!("unix://{}/socket", folder.path().display());
    let client = MirrorClient::new(GrpcChannel::builder(&address).timeout(PATIENCE).connect_lazy().unwrap());
    for _ in 0..2 {
        assert_eq!(client.echo(note("")).await.unwrap_err().origin(), Origin::Connection);
        let server = builder().listen(&address).start().unwrap();
        PATIENTLY.until("calls succeed again", || client.echo(note("")).blocking().is_ok()).await;
        let hanging = tokio::spawn(client.echo(hang()).into_future());
        client.echo(until_hanging(1)).await.unwrap();
        soon(server.shutdown(Duration::from_millis(50))).await;
        assert_eq!(server.stats().running, 0);
        let status = hanging.await.unwrap().unwrap_err();
        assert_eq!((GrpcCode::of(&status), status.stats().unwrap().attempts), (GrpcCode::Unavailable, 1));
        PATIENTLY.until("the socket is removed", || !folder.path().join("socket").exists()).await;
    }
}

#[tokio::test]
async fn a_refused_call_is_sent_again_and_a_proxys_error_gets_its_code() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = MirrorClient::new(channel(listener.local_addr().unwrap()));
    tokio::spawn(async move {
        let mut proxy = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        proxy.accept().await.unwrap().unwrap().1.send_reset(h2::Reason::REFUSED_STREAM);
        while let Some(Ok((_, mut respond))) = proxy.accept().await {
            respond
                .send_response(tonic::codegen::http::Response::builder().status(503).body(()).unwrap(), true)
                .unwrap();
        }
    });
    let status = client.echo(note("")).await.unwrap_err();
    assert_eq!((status.code(), status.stats().unwrap().attempts), (Code::EAGAIN, 2), "{status}");
}

#[tokio::test]
async fn a_server_without_grpc_is_named_as_such() {
    let (_server, address) = start(Server::builder().protocol(Http::new()));
    let status = GrpcChannel::builder(address).timeout(PATIENCE).connect().await.unwrap_err();
    assert!(status.message().contains("did not begin http/2"), "{status}");
}

#[tokio::test]
async fn interceptors_see_how_each_stream_ends() {
    struct Tell(mpsc::Sender<(String, Option<Code>)>);
    impl ClientInterceptor for Tell {
        fn end(&self, call: &ucrpc::EndedClientCall<'_>) {
            self.0.send((call.method.method.to_string(), call.result.err().map(Status::code))).unwrap();
        }
    }
    let ((_server, address), (tell, told)) = (start(builder()), mpsc::channel());
    let client = MirrorClient::new(GrpcChannel::builder(address).interceptor(Tell(tell)).connect().await.unwrap());
    let ended = |method: &str, code| assert_eq!(told.try_iter().collect::<Vec<_>>(), [(method.to_owned(), code)]);

    client.echo(note("")).await.unwrap();
    ended("Echo", None);

    let mut replies = client.repeat(note("")).await.unwrap();
    assert!(told.try_recv().is_err(), "the stream is still open");
    while replies.next().await.transpose().unwrap().is_some() {}
    ended("Repeat", None);

    drop(client.repeat(hang()).await.unwrap());
    ended("Repeat", Some(Code::ECANCELED));

    let mut replies = client.chat(Streaming::iter([Err(Status::not_found("no note"))])).await.unwrap();
    let status = replies.next().await.unwrap().unwrap_err();
    ended("Chat", Some(status.code()));

    // A note begins with its payload, so it does not decode as a number.
    fn call<Req, Resp>(client: &Client, method: &'static str, request: Req) -> ucrpc::Call<GrpcChannel, Req, Resp> {
        ucrpc::Call::new(
            client.caller().clone(),
            ucrpc::raw::call::MethodName::from_static("interop.Mirror", method),
            request,
        )
    }
    call::<_, u64>(&client, "Echo", note("a")).await.unwrap_err();
    ended("Echo", Some(Code::ERESPONSE));
    call::<_, u64>(&client, "Join", Streaming::iter([Ok(note("a"))])).await.unwrap_err();
    ended("Join", Some(Code::ERESPONSE));
    let mut replies = call::<_, Streaming<u64>>(&client, "Repeat", Note { count: 2, ..note("a") }).await.unwrap();
    replies.next().await.unwrap().unwrap_err();
    ended("Repeat", Some(Code::ERESPONSE));
    assert!(replies.next().await.is_none());
}

#[tokio::test]
async fn interceptors_see_each_call_begin_and_end_once() {
    struct Tell(mpsc::Sender<Option<Code>>);
    impl ClientInterceptor for Tell {
        fn request(&self, call: &mut RawCall) -> Result<(), Status> {
            call.options.metadata.insert("echo", "added").unwrap();
            Ok(())
        }
        fn response(&self, result: &mut Result<RawResponse, Status>) {
            self.0.send(result.as_ref().err().map(Status::code)).unwrap();
        }
    }
    let ((_server, address), (tell, told)) = (start(builder()), mpsc::channel());
    let client = MirrorClient::new(GrpcChannel::builder(address).interceptor(Tell(tell)).connect().await.unwrap());
    assert_eq!(client.echo(note("")).await.unwrap().metadata().get("echo"), Some("added"));
    drop(client.echo(hang()).into_future());
    drop(client.repeat(hang()).await.unwrap());
    assert_eq!(told.try_iter().collect::<Vec<_>>(), [None, Some(Code::ECANCELED), None]);
}
