//! Callers of gRPC and JSON, whose requests do not say how their method is declared.

use std::io::{Read, Write};

use futures_util::TryStreamExt;
use ucrpc::raw::call::{MethodName, RawMessage};
use ucrpc::raw::client::RawCaller;
use ucrpc::{Call, CallContext, Code, GrpcCode, Relay, Server, Service, Status, Streaming};
use ucrpc_http::{GrpcChannel, Http};

use self::hello::greeter_server::{DESCRIPTOR, Greeter, GreeterServer};
use self::hello::{HelloReply, HelloRequest};
use super::worker::{Worker, raw};
use super::{Messages, endless};
use crate::bed::{Bed, Case, cases};
use crate::hostile::connect;
use crate::raw::Plain;

#[allow(dead_code, reason = "no test needs the generated client")]
mod hello {
    ucrpc::include_proto!("hello");
}

/// Only on `tcp`.
pub const CASES: &[Case] = cases![
    a_relay_serves_grpc_or_says_why_not,
    a_relay_asks_which_methods_of_grpc_stream,
    a_relay_serves_json_or_says_why_not
];

fn a_relay_serves_grpc_or_says_why_not(bed: &Bed) {
    let worker = bed.serve(Server::builder().service(Plain).fallback(Worker::default()));
    let workers = bed.channel(&worker).connect_lazy().unwrap();
    let declared = Relay::of(workers.clone(), Plain.descriptor(), None);
    let http = || Http::new().grpc(true);
    let gateway = bed.serve(Server::builder().service(declared).fallback(Relay::new(workers.clone())).protocol(http()));

    workers.block_on(async {
        let grpc = GrpcChannel::connect(gateway.address()).await.unwrap();
        let name = MethodName::from_static;
        let echo = Call::<_, _, RawMessage>::new(grpc.clone(), name("test.Worker", "Echo"), raw("hi"));
        let response = echo.metadata("authorization", "Bearer secret").request_id("r1").await.unwrap();
        assert_eq!((&response.message, response.metadata().get("authorization")), (&raw("hi"), None));
        assert_eq!(response.metadata().get("ids"), Some(r#"Some("r1") None"#));

        let letters = || Streaming::iter([Ok(raw("a")), Ok(raw("b"))]);
        let joined = Call::<_, _, RawMessage>::new(grpc.clone(), name("raw.Plain", "Join"), letters()).await;
        assert_eq!(joined.unwrap().message, raw("ab"));
        let chat = Call::<_, _, Messages>::new(grpc.clone(), name("raw.Plain", "Chat"), letters()).await.unwrap();
        assert_eq!(chat.try_collect::<Vec<_>>().await.unwrap(), [raw("a"), raw("b")]);
        let mut fail = Call::<_, _, Messages>::new(grpc.clone(), name("raw.Plain", "Fail"), raw("a")).await.unwrap();
        assert_eq!(fail.next().await.unwrap().unwrap(), raw("a"));
        assert_eq!(fail.next().await.unwrap().unwrap_err().code(), Code::EIO);

        let undeclared = Call::<_, _, Messages>::new(grpc, name("test.Worker", "Token"), raw(""));
        let status = async { undeclared.await?.try_collect::<Vec<_>>().await }.await.unwrap_err();
        assert!(status.kind() == GrpcCode::Unimplemented && status.message().contains("Relay::of"), "{status}");
    });
}

fn a_relay_asks_which_methods_of_grpc_stream(bed: &Bed) {
    let relay = |next: &Server| Server::builder().fallback(Relay::new(bed.channel(next).connect_lazy().unwrap()));
    let worker = bed.serve(Plain::server());
    let inner = bed.serve(relay(&worker));
    let gateway = bed.serve(relay(&inner).protocol(Http::new().grpc(true)));
    let grpc = ucrpc::transport::park_on(GrpcChannel::connect(gateway.address())).unwrap();
    let name = |method| MethodName::from_static("raw.Plain", method);

    grpc.block_on(async {
        for _ in 0..2 {
            let echo = Call::<_, _, RawMessage>::new(grpc.clone(), name("Echo"), raw("hi"));
            assert_eq!(echo.await.unwrap().message, raw("hi"));
            let letters = Streaming::iter([Ok(raw("a")), Ok(raw("b"))]);
            let joined = Call::<_, _, RawMessage>::new(grpc.clone(), name("Join"), letters).await;
            assert_eq!(joined.unwrap().message, raw("ab"));
            let mut fail = Call::<_, _, Messages>::new(grpc.clone(), name("Fail"), raw("a")).await.unwrap();
            assert_eq!(fail.next().await.unwrap().unwrap(), raw("a"));
            assert_eq!(fail.next().await.unwrap().unwrap_err().code(), Code::EIO);
            let mut chat = Call::<_, _, Messages>::new(grpc.clone(), name("Chat"), endless("a")).await.unwrap();
            assert_eq!(chat.next().await.unwrap().unwrap(), raw("a"));
        }
    });
    // The questions run no handler at the worker, and each is asked once.
    assert_eq!((worker.stats().started, inner.stats().started), (8, 8 + 4));

    let absent = Call::<_, _, RawMessage>::new(grpc.clone(), name("Absent"), raw("")).blocking().unwrap_err();
    assert!(absent.kind() == GrpcCode::Unimplemented && absent.message().contains("Absent"), "{absent}");
    drop(inner);
    let waiting = Call::<_, _, Messages>::new(grpc.clone(), name("Other"), endless("a"));
    let status = grpc.block_on(async { waiting.await?.try_next().await }).unwrap_err();
    assert!(status.kind() == GrpcCode::Unavailable && status.message().contains("cannot reach"), "{status}");
}

struct Hello;

impl Greeter for Hello {
    async fn greet(&self, _: &mut CallContext, request: HelloRequest) -> Result<HelloReply, Status> {
        Ok(HelloReply { greeting: request.name })
    }
}

fn a_relay_serves_json_or_says_why_not(bed: &Bed) {
    let schema = GreeterServer::new(Hello).file_descriptor_set();
    let worker = bed.serve(Server::builder().service(GreeterServer::new(Hello)));
    let workers = bed.channel(&worker).connect_lazy().unwrap();
    let declared = Server::builder().service(Relay::of(workers.clone(), &DESCRIPTOR, schema));
    let undeclared = Server::builder().fallback(Relay::new(workers));

    for (gateway, status, text) in [(declared, " 200 ", r#"{"greeting":"Ada"}"#), (undeclared, " 501 ", "Relay::of")] {
        let gateway = bed.serve(gateway.protocol(Http::new().json(true)));
        let (mut stream, mut answer) = (connect(&gateway), String::new());
        let head = "POST /hello.Greeter/Greet HTTP/1.0\r\nHost: localhost\r\nContent-Type: application/json";
        write!(stream, "{head}\r\nContent-Length: 14\r\n\r\n{{\"name\":\"Ada\"}}").unwrap();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.contains(status) && answer.contains(text), "{answer}");
    }
}
