//! What a client learns about the end of a call: in its interceptors, in its counters, and from `did_not_run`.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use testkit::echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, Service, UNTIL_OPEN, Way, echo_server::Echo};
use testkit::wait::eventually;
use ucrpc::raw::{call::MethodName, client::RawCaller, service::StreamOffer, streaming::StreamConfig, tower::Layered};
use ucrpc::{
    Call, CallContext, Channel, ClientInterceptor, Code, EndedClientCall, Metadata, RawCall, RawResponse, Reply,
    RetryOn, RetryPolicy, Server, ServerInterceptor, Status, Streaming,
};

use crate::bed::{Bed, Case, cases};

pub const CASES: &[Case] = cases![
    an_interceptor_sees_each_call_end_once,
    a_panic_of_one_interceptor_fails_the_call_and_the_others_see_that,
    an_interceptor_and_the_counter_see_a_response_that_cannot_be_decoded,
    an_interceptor_and_the_counter_see_how_each_typed_stream_ends,
    an_interceptor_and_the_counter_see_how_each_stream_of_bytes_ends,
    a_call_that_the_server_rejects_did_not_run,
    a_call_whose_response_fails_has_run,
];

/// Records the responses and the ends that it sees.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    fn take(&self) -> String {
        std::mem::take(&mut *self.0.lock().unwrap()).join(", ")
    }
}

fn name(result: Result<(), &Status>) -> &'static str {
    result.err().map_or("ok", |status| status.code().name().unwrap())
}

impl ClientInterceptor for Log {
    fn request(&self, call: &mut RawCall) -> Result<(), Status> {
        if call.options.metadata.get("grow").is_some() {
            call.options.metadata.insert("grow", vec![0; Metadata::MAX_ENTRY])?;
        }
        Ok(())
    }

    fn response(&self, result: &mut Result<RawResponse, Status>) {
        self.0.lock().unwrap().push(format!("response {}", name(result.as_ref().map(drop))));
    }

    fn end(&self, call: &EndedClientCall<'_>) {
        assert!(!call.latency.is_zero());
        self.0.lock().unwrap().push(format!("{} {}", call.method.method, name(call.result)));
    }
}

struct Panics;

impl ClientInterceptor for Panics {
    fn end(&self, _: &EndedClientCall<'_>) {
        panic!("as asked");
    }
}

fn good() -> EchoRequest {
    EchoRequest { payload: "ab".into(), ..EchoRequest::default() }
}

fn failing() -> EchoRequest {
    EchoRequest { fail_with: Code::EIO.to_wire(), ..EchoRequest::default() }
}

fn echo_server(bed: &Bed) -> Server {
    bed.serve(Server::builder().service(EchoServer::new(Service::new(Way::Local).0)))
}

fn an_interceptor_sees_each_call_end_once(bed: &Bed) {
    let server = echo_server(bed);
    let log = Log::default();
    let client =
        EchoClient::new(bed.channel(&server).interceptor(log.clone()).interceptor(Panics).connect_lazy().unwrap());

    client.echo(good()).blocking().unwrap();
    assert_eq!(log.take(), "response ok, Echo ok");
    client.echo(failing()).blocking().unwrap_err();
    assert_eq!(log.take(), "response EIO, Echo EIO");
    client.echo(good()).metadata("grow", "").blocking().unwrap_err();
    assert_eq!(log.take(), "response EREQUEST, Echo EREQUEST");
    drop(client.echo(EchoRequest { sleep_ms: UNTIL_OPEN, ..good() }).into_future());
    assert_eq!(log.take(), "response ECANCELED, Echo ECANCELED");
    assert_eq!(client.caller().stats().failed, 2);
}

/// Panics in the method that it names.
struct PanicsIn(&'static str);

impl ClientInterceptor for PanicsIn {
    fn request(&self, _: &mut RawCall) -> Result<(), Status> {
        assert_ne!(self.0, "request");
        Ok(())
    }

    fn response(&self, _: &mut Result<RawResponse, Status>) {
        assert_ne!(self.0, "response");
    }
}

fn a_panic_of_one_interceptor_fails_the_call_and_the_others_see_that(bed: &Bed) {
    let server = echo_server(bed);
    let log = Log::default();
    for method in ["request", "response"] {
        let channel = bed.channel(&server).interceptor(log.clone()).interceptor(PanicsIn(method));
        let client = EchoClient::new(channel.connect_lazy().unwrap());
        let status = client.echo(good()).blocking().unwrap_err();
        assert_eq!((status.code(), log.take().as_str()), (Code::EINTERNAL, "response EINTERNAL, Echo EINTERNAL"));
        assert!(method == "request" || !status.did_not_run());
        client.list(good()).blocking().unwrap_err();
        assert_eq!(log.take(), "response EINTERNAL, List EINTERNAL");
    }
}

fn an_interceptor_and_the_counter_see_a_response_that_cannot_be_decoded(bed: &Bed) {
    // The payload is the response's first field, so it does not decode as a number.
    fn call<Req, Resp>(channel: &Channel, method: &'static str, request: Req) -> Call<Channel, Req, Resp> {
        Call::new(channel.clone(), MethodName::from_static("ucrpc.example.Echo", method), request)
    }
    let server = echo_server(bed);
    let log = Log::default();
    let channel = bed.channel(&server).interceptor(log.clone()).connect_lazy().unwrap();
    let ended = |status: Status, seen: &str, failed: u64| {
        assert_eq!((status.code(), log.take().as_str(), channel.stats().failed), (Code::ERESPONSE, seen, failed));
    };

    // The first call waits for the connection, and the second does not.
    for failed in [1, 2] {
        ended(call::<_, u64>(&channel, "Echo", good()).blocking().unwrap_err(), "response ok, Echo ERESPONSE", failed);
    }
    let upload = call::<_, u64>(&channel, "Join", Streaming::iter([Ok(good())]));
    ended(upload.blocking().unwrap_err(), "response ok, Join ERESPONSE", 3);
    let mut replies = call::<_, Streaming<u64>>(&channel, "List", good()).blocking().unwrap();
    ended(replies.blocking_next().unwrap().unwrap_err(), "response ok, List ERESPONSE", 4);

    let plain = bed.channel(&server).connect_lazy().unwrap();
    call::<_, u64>(&plain, "Echo", good()).blocking().unwrap_err();
    assert_eq!(plain.stats().failed, 1);
}

fn read_all(mut replies: Streaming<EchoResponse>) {
    while replies.blocking_next().is_some() {}
}

fn an_interceptor_and_the_counter_see_how_each_typed_stream_ends(bed: &Bed) {
    let server = echo_server(bed);
    let log = Log::default();
    let channel = bed.channel(&server).interceptor(log.clone()).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let ended = |seen: &str, failed: u64| assert_eq!((log.take().as_str(), channel.stats().failed), (seen, failed));
    let breaking = || Streaming::iter([Ok(good()), Ok(failing())]);

    let mut replies = client.list(good()).blocking().unwrap();
    replies.blocking_next().unwrap().unwrap();
    ended("response ok", 0);
    read_all(replies);
    ended("List ok", 0);
    drop(client.list(good()).blocking().unwrap());
    ended("response ok, List ECANCELED", 0);
    drop(client.list(good()).into_future());
    ended("response ECANCELED, List ECANCELED", 0);
    client.list(failing()).blocking().unwrap_err();
    ended("response EIO, List EIO", 1);

    read_all(client.chat(breaking()).blocking().unwrap());
    ended("response ok, Chat EIO", 2);
    read_all(EchoClient::new(Layered::new(channel.clone())).chat(breaking()).blocking().unwrap());
    ended("response ok, Chat EIO", 3);

    client.join(Streaming::iter([Ok(good())])).blocking().unwrap();
    ended("response ok, Join ok", 3);
    client.join(breaking()).blocking().unwrap_err();
    ended("response ok, Join EIO", 4);

    // The counter needs no interceptor.
    let plain = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    read_all(plain.chat(breaking()).blocking().unwrap());
    assert_eq!(plain.caller().stats().failed, 1);
}

/// Accepts a stream of bytes, unless the request is empty. The first message says whether to close the stream or to break it.
struct Accepts;

impl Echo for Accepts {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if !request.payload.is_empty() {
            let mut stream = StreamOffer::from_context(cx)?.accept(cx, StreamConfig::default())?;
            let obey = async move {
                if stream.next().await.is_some_and(|message| message.is_ok_and(|order| order == "close")) {
                    stream.close();
                }
            };
            ucrpc::transport::spawn_local(obey)?;
        }
        Ok(EchoResponse::default())
    }
}

fn an_interceptor_and_the_counter_see_how_each_stream_of_bytes_ends(bed: &Bed) {
    let (server, log) = (bed.serve(Server::builder().service(EchoServer::new(Accepts))), Log::default());
    let channel = bed.channel(&server).interceptor(log.clone()).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let ended = |seen: &str, failed: u64| assert_eq!((log.take().as_str(), channel.stats().failed), (seen, failed));
    let open =
        async |request| client.echo(request).open_stream(StreamConfig::default()).await.map(|(_, stream)| stream);

    channel.block_on(async {
        open(good()).await.unwrap().close();
        ended("response ok, Echo ok", 0);

        let (reader, writer) = open(good()).await.unwrap().split();
        drop(reader);
        ended("response ok", 0);
        drop(writer);
        ended("Echo ECANCELED", 0);

        for (order, seen, failed) in
            [("close", "response ok, Echo ok", 0), ("break", "response ok, Echo ECONNRESET", 1)]
        {
            let mut stream = open(good()).await.unwrap();
            stream.send(Bytes::from(order)).await.unwrap();
            stream.next().await;
            ended(seen, failed);
        }

        // A caller that only writes never reads the end.
        let mut stream = open(good()).await.unwrap();
        while stream.send(Bytes::from("break")).await.is_ok() {}
        drop(stream);
        ended("response ok, Echo ECONNRESET", 2);

        open(EchoRequest::default()).await.unwrap_err();
        ended("response ok, Echo EREQUEST", 3);
    });
    eventually("nothing runs", || server.stats().running == 0);
}

/// Fails a call before or after its handler, if its metadata asks for that.
struct Guard;

impl ServerInterceptor for Guard {
    fn request(&self, cx: &mut CallContext) -> Result<(), Status> {
        match cx.metadata().get("guard") {
            Some("deny") => Err(Status::permission_denied("not you")),
            Some("later") => Err(Status::unavailable("not now")),
            _ => Ok(()),
        }
    }

    fn reply(&self, reply: &mut Reply) {
        if reply.context.metadata().get("guard") == Some("too late") {
            reply.result = Err(Status::permission_denied("not you"));
        }
    }
}

fn a_call_that_the_server_rejects_did_not_run(bed: &Bed) {
    let server = Server::builder().service(EchoServer::new(Service::new(Way::Local).0)).interceptor(Guard);
    let server = bed.serve(
        server.authenticate(|token| if token == b"new" { Ok(()) } else { Err(Status::unauthenticated("expired")) }),
    );
    let channel = bed.channel(&server).credentials("old").connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let outcome = |status: Status| (status.code(), status.did_not_run(), status.stats().unwrap().attempts);

    assert_eq!(outcome(client.echo(good()).blocking().unwrap_err()), (Code::ERPCAUTH, true, 1));
    channel.set_credentials("new");
    let guarded =
        |client: &EchoClient, how| outcome(client.echo(good()).metadata("guard", how).blocking().unwrap_err());
    assert_eq!(guarded(&client, "deny"), (Code::EPERM, true, 1));
    assert_eq!(guarded(&client, "later"), (Code::EAGAIN, true, 1));
    assert_eq!(guarded(&client, "too late"), (Code::EPERM, false, 1));
    assert_eq!(outcome(client.echo(failing()).blocking().unwrap_err()), (Code::EIO, false, 1));

    let retrying = bed.channel(&server).credentials("new").retry(RetryPolicy::default().on(RetryOn::Retryable));
    let retrying = EchoClient::new(retrying.connect_lazy().unwrap());
    assert_eq!(guarded(&retrying, "later"), (Code::EAGAIN, true, 4));
    let stream = retrying.list(good()).metadata("guard", "later").blocking();
    assert_eq!(outcome(stream.unwrap_err()), (Code::EAGAIN, true, 1));
}

/// Answers with more metadata than a response can hold.
struct Wordy;

impl Echo for Wordy {
    async fn echo(&self, cx: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        for number in 0..100 {
            cx.response.metadata.insert(number.to_string(), vec![b'x'; Metadata::MAX_ENTRY / 2])?;
        }
        Ok(EchoResponse::default())
    }
}

/// The server does not mark this error as one that comes after the handler.
fn a_call_whose_response_fails_has_run(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Wordy)));
    let status = EchoClient::new(bed.channel(&server).connect_lazy().unwrap()).echo(good()).blocking().unwrap_err();
    assert_eq!((status.code(), status.did_not_run()), (Code::ERESPONSE, false), "{status:?}");
}
