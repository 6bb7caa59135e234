//! What a server knows about calls: the client, the transport, how each call ends, and which handler is slow.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use testkit::{
    echo::{self, EchoClient, EchoRequest, EchoResponse, EchoServer, Seen, Service, Way},
    wait::{eventually, yield_once},
};
use ucrpc::raw::call::RawResponse;
use ucrpc::raw::client::{RawCall, RawCaller};
use ucrpc::raw::{ClientInterceptor, EndedCall, ServerInterceptor};
use ucrpc::{CallContext, Code, Server, Service as _, Status};

use crate::bed::{Bed, Case, cases};
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] = cases![
    every_call_carries_the_identity_of_its_client,
    interceptors_see_each_call_begin_and_end_once,
    client_interceptors_see_the_end_of_dropped_calls,
    an_interceptor_can_belong_to_one_service,
    a_handler_that_blocks_is_named_in_the_log,
];

struct User(String);

/// A value that an interceptor leaves for the handler.
struct Number(u32);

/// Returns the caller's identity.
struct Who;

impl echo::echo_server::Echo for Who {
    async fn echo(&self, context: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        let peer = context.peer();
        let User(name) = peer.identity().ok_or_else(|| Status::unauthenticated("nobody"))?;
        let transport = peer.transport().map(ToString::to_string).unwrap_or_default();
        let Number(number) = context.extensions().get().ok_or_else(|| Status::internal("no number"))?;
        Ok(EchoResponse { payload: format!("{name} {number} {} {transport}", peer.address().is_some()).into() })
    }
}

struct Counts(std::sync::atomic::AtomicU32);

impl ServerInterceptor for Counts {
    fn request(&self, context: &mut CallContext) -> Result<(), Status> {
        assert!(context.peer().identity::<User>().is_some(), "interceptors know the client");
        context.extensions_mut().insert(Number(0));
        context.extensions_mut().insert(Number(self.0.fetch_add(1, std::sync::atomic::Ordering::SeqCst)));
        Ok(())
    }
}

fn every_call_carries_the_identity_of_its_client(bed: &Bed) {
    let verify = |token: &[u8]| match token {
        b"" => Err(Status::unauthenticated("no token")),
        token => Ok(User(String::from_utf8_lossy(token).into_owned())),
    };
    let server = Server::builder().service(EchoServer::new(Who)).authenticate(verify);
    let server = bed.serve(server.interceptor(Counts(1.into())));
    let clients = ["ada", "bob"].map(|token| {
        let channel = bed.channel(&server).credentials(token).connect_lazy().unwrap();
        channel.block_on(channel.connected()).unwrap();
        (token, EchoClient::new(channel))
    });
    let has_address = !["mem", "unix", "shared memory"].contains(&bed.backend.transport);
    for number in 0..6 {
        let (name, client) = &clients[number % 2];
        let said = client.echo(EchoRequest::default()).blocking().unwrap().into_message().payload;
        let said = String::from_utf8(said.to_vec()).unwrap();
        let expected = format!("{name} {} {has_address} {}", number + 1, bed.backend.transport);
        assert!(said.starts_with(&expected), "{said}");
    }
    let infos = server.connection_infos();
    assert_eq!(infos.len(), 2, "{infos:?}");
    assert!(infos.iter().all(|info| info.transport.to_string().starts_with(bed.backend.transport)));
    drop(clients);
    eventually("no connection is left", || server.connection_infos().is_empty());
}

type Ends = Arc<Mutex<HashMap<u64, Vec<Code>>>>;

/// Records how calls end.
struct Ledger(Ends);

struct Key(u64);

fn key(metadata: &ucrpc::Metadata) -> u64 {
    metadata.get("key").unwrap().parse().unwrap()
}

impl ServerInterceptor for Ledger {
    fn request(&self, context: &mut CallContext) -> Result<(), Status> {
        let key = key(context.metadata());
        assert!(self.0.lock().unwrap().insert(key, Vec::new()).is_none());
        context.extensions_mut().insert(Key(key));
        match context.metadata().get("refuse") {
            Some(_) => Err(Status::permission_denied("not you")),
            None => Ok(()),
        }
    }

    fn end(&self, call: &EndedCall<'_>) {
        assert_eq!(call.method.method, "Echo");
        let Key(key) = call.extensions.get().unwrap();
        self.0.lock().unwrap().get_mut(key).unwrap().push(call.result.map_or_else(Status::code, |()| Code::OK));
    }
}

fn interceptors_see_each_call_begin_and_end_once(bed: &Bed) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    for way in [Way::Inline, Way::Local, Way::Tokio] {
        let (service, seen) = Service::new(way);
        let ends = Ends::default();
        let mut server = Server::builder().service(EchoServer::new(service)).interceptor(Ledger(ends.clone()));
        if way == Way::Tokio {
            server = server.handlers_on(runtime.handle().clone());
        }
        let server = bed.serve(server);
        let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
        let call = |key: u64, request: EchoRequest| client.echo(request).metadata("key", key.to_string());
        let asked = |sleep_ms, fail_with| EchoRequest { sleep_ms, fail_with, ..EchoRequest::default() };
        call(0, asked(0, 0)).blocking().unwrap();
        call(1, asked(0, 4242)).blocking().unwrap_err();
        call(2, asked(0, -1)).blocking().unwrap_err();
        call(3, asked(0, 0)).metadata("refuse", "").blocking().unwrap_err();
        call(4, asked(60_000, 0)).timeout(Duration::from_millis(400)).blocking().unwrap_err();
        eventually("it has ended", || ends.lock().unwrap().get(&4).is_some_and(|codes| !codes.is_empty()));
        let started = Seen::get(&seen.started);
        let dropped = call(5, asked(60_000, 0)).into_future();
        eventually("it runs", || Seen::get(&seen.started) > started);
        drop(dropped);
        eventually("nothing runs", || server.stats().running == 0);
        let stopped = call(6, asked(60_000, 0)).into_future();
        eventually("it runs", || Seen::get(&seen.started) > started + 1);
        client.caller().block_on(server.shutdown(Duration::ZERO));
        client.caller().block_on(stopped).unwrap_err();
        let mut ends: Vec<_> = std::mem::take(&mut *ends.lock().unwrap()).into_iter().collect();
        ends.sort_by_key(|(key, _)| *key);
        let codes: Vec<_> = ends.iter().map(|(_, codes)| codes.as_slice()).collect();
        let expired = codes[4];
        // The client may notice the deadline first. Then it cancels the call, and may close a connection that has no other.
        assert!(
            [[Code::ERPCTIMEDOUT], [Code::ECANCELED], [Code::EEOF]].iter().any(|code| code == expired),
            "{expired:?}"
        );
        let other = [&codes[..4], &codes[5..]].concat();
        let failed = Code::from_wire(4242);
        let expected = [Code::OK, failed, Code::EINTERNAL, Code::EPERM, Code::ECANCELED, Code::ELOGOFF];
        assert_eq!(other, expected.map(|code| vec![code]), "{way:?}");
    }
}

impl ClientInterceptor for Ledger {
    fn request(&self, call: &mut RawCall) -> Result<(), Status> {
        assert!(self.0.lock().unwrap().insert(key(&call.options.metadata), Vec::new()).is_none());
        Ok(())
    }

    fn response(&self, result: &mut Result<RawResponse, Status>) {
        let code = result.as_ref().map_or_else(Status::code, |_| Code::OK);
        self.0.lock().unwrap().entry(0).or_default().push(code);
    }
}

fn client_interceptors_see_the_end_of_dropped_calls(bed: &Bed) {
    let (service, _) = Service::new(Way::Local);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let ends = Ends::default();
    let channel = bed.channel(&server).interceptor(Ledger(ends.clone())).connect_lazy().unwrap();
    let client = EchoClient::new(channel);
    client.echo(request(bytes_of(1, 1))).metadata("key", "1").blocking().unwrap();
    let slow = EchoRequest { sleep_ms: 60_000, ..EchoRequest::default() };
    drop(client.echo(slow).metadata("key", "2").into_future());
    assert_eq!(ends.lock().unwrap()[&0], [Code::OK, Code::ECANCELED]);
}

fn an_interceptor_can_belong_to_one_service(bed: &Bed) {
    struct Closed;
    impl ServerInterceptor for Closed {
        fn request(&self, _: &mut CallContext) -> Result<(), Status> {
            Err(Status::permission_denied("closed"))
        }
    }
    let (service, seen) = Service::new(Way::Inline);
    let ends = Ends::default();
    let service = EchoServer::new(service).with_interceptor(Ledger(ends.clone())).with_interceptor(Closed);
    let other = ucrpc::raw::tower::LayeredService::new(Plain, |inner| inner);
    let server = bed.serve(Server::builder().service(service).service(other));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let refused = EchoClient::new(channel.clone()).echo(EchoRequest::default()).metadata("key", "0").blocking();
    assert_eq!(refused.unwrap_err().code(), Code::EPERM);
    assert_eq!((ends.lock().unwrap()[&0].as_slice(), Seen::get(&seen.started)), (&[Code::EPERM][..], 0));
    let name = ucrpc::raw::call::MethodName::from_static("test.Plain", "Nothing");
    let call = ucrpc::raw::client::Call::<_, (), ()>::new(channel.clone(), name, ());
    assert!(call.blocking().is_ok(), "the other service has no interceptor");
}

/// A service that was written by hand.
struct Plain;

impl ucrpc::Service for Plain {
    fn descriptor(&self) -> &'static ucrpc::raw::service::ServiceDescriptor {
        &ucrpc::raw::service::ServiceDescriptor {
            name: "test.Plain",
            methods: &[ucrpc::raw::service::MethodDescriptor {
                name: "Nothing",
                client_streaming: false,
                server_streaming: false,
            }],
        }
    }

    fn call(
        &self,
        _: ucrpc::raw::service::MethodId,
        context: CallContext,
        _: bytes::Bytes,
    ) -> ucrpc::raw::service::ReplyFuture {
        let result = Ok(ucrpc::raw::wire::MessageBuf::with_capacity(0, 0));
        Box::pin(std::future::ready(ucrpc::raw::call::Reply { result, context }))
    }
}

/// Collects the log.
#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    pub fn start() -> Self {
        let log = Self::default();
        let writer = log.clone();
        tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).init();
        log
    }

    /// The lines that contain `what`.
    pub fn lines(&self, what: &str) -> Vec<String> {
        let text = String::from_utf8_lossy(&self.0.lock().unwrap()).into_owned();
        text.lines().filter(|line| line.contains(what)).map(str::to_owned).collect()
    }
}

impl std::io::Write for Log {
    fn write(&mut self, text: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(text);
        Ok(text.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

struct Blocks;

impl echo::echo_server::Echo for Blocks {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        assert_ne!(request.fail_with, 2, "as asked");
        if request.fail_with != 0 {
            Err(std::io::Error::other("the disk is full"))?;
        }
        yield_once().await;
        std::thread::sleep(Duration::from_millis(request.sleep_ms.into()));
        Ok(EchoResponse::default())
    }
}

fn a_handler_that_blocks_is_named_in_the_log(bed: &Bed) {
    let log = Log::start();
    let logged = |what: &str| log.lines(what);
    let server = bed.serve(Server::builder().service(EchoServer::new(Blocks)));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    let begun = std::time::Instant::now();
    for _ in 0..5 {
        client.echo(EchoRequest { sleep_ms: 100, ..EchoRequest::default() }).blocking().unwrap();
    }
    let lines = logged("a handler held its dispatcher");
    assert!(lines[0].contains("WARN") && lines[0].contains("ucrpc.example.Echo/Echo"), "{lines:?}");
    assert!(lines.len() as u64 <= 1 + begun.elapsed().as_secs(), "at most once in a second: {lines:?}");
    // Each handler is polled twice, and a busy machine may hold up either poll.
    assert!((5..=10).contains(&server.stats().slow));
    // The caller does not get the text of an I/O error, so it is in the log.
    let status = client.echo(EchoRequest { fail_with: 1, ..EchoRequest::default() }).blocking().unwrap_err();
    assert!(!status.to_string().contains("disk"), "{status}");
    assert_eq!(logged("the disk is full").len(), 1);
    client.echo(EchoRequest { fail_with: 2, ..EchoRequest::default() }).blocking().unwrap_err();
    assert!(logged("a handler panicked")[0].contains("ucrpc.example.Echo/Echo"));
    if let Some(at) = server.address().host_port().and_then(|at| at.literal()) {
        let mut stranger = std::net::TcpStream::connect(at).unwrap();
        std::io::Write::write_all(&mut stranger, b"no protocol of ours").unwrap();
        let peer = format!("peer=\"{}\"", stranger.local_addr().unwrap());
        testkit::wait::eventually("the log names the peer", || !logged(&peer).is_empty());
    }
}
