//! The code that each caller gets for each failure. A client of brpc, whose recorded request is played over raw TCP, must not
//! take a handler's failure for news of its connection.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use testkit::{echo::EchoResponse, wait::eventually};
use ucrpc::raw::call::{MethodName, Reply};
use ucrpc::raw::client::{Call, RawCaller, RetryOn, RetryPolicy};
use ucrpc::raw::service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor};
use ucrpc::raw::{
    __private::wire::{ResponseMeta, RpcMeta, Step, parse},
    wire::Limits,
};
use ucrpc::raw::{Origin, ServerInterceptor};
use ucrpc::{CallContext, Code, Server, Service, Status};

use crate::bed::{Bed, Case, cases};
use crate::hostile::{connect, prpc, read_frame};

use crate::recorded::{PLAIN, bytes};
use crate::unary::request;

/// Only on `tcp`, as `hostile`.
pub const CASES: &[Case] = cases![
    only_refusals_reach_a_brpc_client_as_codes_on_which_it_acts,
    a_brpc_client_learns_that_the_server_has_stopped,
    a_call_to_a_brpc_server_is_repeated_after_a_refusal,
];

/// What brpc's client acts on if it comes in a response: the numbers in `RpcRetryPolicy::DoRetry`, in
/// `does_error_affect_main_socket`, and in the conditions of `Controller`, `ParallelChannel` and `SelectiveChannel`.
const ACTED_ON: &[i32] = &[2, 22, 32, 61, 101, 104, 110, 111, 112, 113, 1006, 1007, 1009, 1011, 1014, 1017, 2003, 2004];

/// What a brpc client gets for some of them. For all others that report trouble with a connection, it is `EAGAIN`.
const INSTEAD: &[(Code, Code)] = &[
    (Code::ENOENT, Code::ENXIO),
    (Code::ENODATA, Code::ENXIO),
    (Code::EINVAL, Code::EREQUEST),
    (Code::ELIMIT, Code::EDQUOT),
    (Code::ETIMEDOUT, Code::ERPCTIMEDOUT),
    (Code::EBACKUPREQUEST, Code::EINTERNAL),
    (Code::EPCHANFINISH, Code::EINTERNAL),
];

const WORK: &ServiceDescriptor = &ServiceDescriptor {
    name: "interop.Work",
    methods: &[MethodDescriptor { name: "Do", client_streaming: false, server_streaming: false }],
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Handler,
    /// An interceptor, before the handler.
    Door,
    /// The same, with an error that another server gave.
    PassedOn,
}

/// Fails each call with the next status.
#[derive(Clone)]
struct Fails(Arc<Mutex<(Place, Code)>>);

impl Service for Fails {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        WORK
    }

    fn call(&self, _: MethodId, context: CallContext, _: bytes::Bytes) -> ReplyFuture {
        let (_, code) = *self.0.lock().unwrap();
        Box::pin(std::future::ready(Reply { result: Err(Status::new(code, "as asked")), context }))
    }
}

impl ServerInterceptor for Fails {
    fn request(&self, _: &mut CallContext) -> Result<(), Status> {
        match *self.0.lock().unwrap() {
            (Place::Handler, _) => Ok(()),
            (Place::Door, code) => Err(Status::new(code, "as asked")),
            (Place::PassedOn, code) => Err(Status::from_wire(code.to_wire(), b"as asked").unwrap()),
        }
    }
}

/// Sends the recorded request of a brpc client.
fn ask(client: &mut TcpStream) {
    client.write_all(&bytes(PLAIN)).unwrap();
}

/// The code and the text of the next response.
fn answer(client: &mut TcpStream) -> (Code, String) {
    let frame = read_frame(client).unwrap();
    let Ok(Step::Prpc(head)) = parse(&frame, &Limits::DEFAULT) else { panic!("no PRPC frame: {frame:?}") };
    let response = head.meta.response.unwrap();
    (Code::from_wire(response.error_code), String::from_utf8(response.error_text.to_vec()).unwrap())
}

fn only_refusals_reach_a_brpc_client_as_codes_on_which_it_acts(bed: &Bed) {
    let fails = Fails(Arc::new(Mutex::new((Place::Handler, Code::EIO))));
    let server = bed.serve(Server::builder().service(fails.clone()).interceptor(fails.clone()));
    let mut brpc = connect(&server);
    let mut once = RetryPolicy::default();
    once.on = RetryOn::Never;
    let channel = bed.channel(&server).retry(once).connect_lazy().unwrap();
    // All codes with a name, and numbers that brpc or Linux may give a meaning.
    let numbers = (1..=133).chain(1001..=1020).chain(2001..=2008).chain([-1, 3001, 3002]);
    let codes: Vec<_> = numbers.map(Code::from_wire).collect();
    assert!(Code::ALL.iter().all(|code| code.is_ok() || codes.contains(code)));
    for code in codes {
        for place in [Place::Handler, Place::Door, Place::PassedOn] {
            *fails.0.lock().unwrap() = (place, code);
            // ucrpc's client gets the exact code.
            let method = MethodName::from_static("interop.Work", "Do");
            let call = Call::<_, _, EchoResponse>::new(channel.clone(), method, request("hi".into()));
            let status = call.blocking().unwrap_err();
            let origin = if place == Place::Handler { Origin::Handler } else { Origin::Server };
            assert_eq!((status.code(), status.message(), status.origin()), (code, "as asked", origin), "{place:?}");

            ask(&mut brpc);
            let (got, text) = answer(&mut brpc);
            let is_refusal = place == Place::Door && [Code::ELOGOFF, Code::ELIMIT, Code::EOVERCROWDED].contains(&code);
            if is_refusal || !ACTED_ON.contains(&code.to_wire()) {
                assert_eq!((got, &*text), (code, "as asked"), "{place:?}");
                continue;
            }
            let instead = INSTEAD.iter().find(|(from, _)| *from == code).map_or(Code::EAGAIN, |(_, to)| *to);
            assert_eq!((got, text), (instead, format!("{}: as asked", code.name().unwrap())), "{place:?}");
            assert!(!ACTED_ON.contains(&got.to_wire()), "{code:?} became {got:?}");
        }
    }
}

/// Answers never.
struct Waits;

impl Service for Waits {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        WORK
    }

    fn call(&self, _: MethodId, _: CallContext, _: bytes::Bytes) -> ReplyFuture {
        Box::pin(std::future::pending())
    }
}

/// Here it is right that the client repeats the call elsewhere.
fn a_brpc_client_learns_that_the_server_has_stopped(bed: &Bed) {
    let server = bed.serve(Server::builder().service(Waits));
    let mut brpc = connect(&server);
    ask(&mut brpc);
    eventually("the call runs", || server.stats().running == 1);
    bed.channel(&server).connect_lazy().unwrap().block_on(server.shutdown(Duration::ZERO));
    assert_eq!(answer(&mut brpc), (Code::ELOGOFF, "the server stopped before the call ended".to_owned()));
    assert_eq!(read_frame(&mut brpc), None, "the connection is closed");
}

/// brpc's server does not say whether a handler has run. It refuses calls with three codes, and the others come from handlers.
fn a_call_to_a_brpc_server_is_repeated_after_a_refusal(bed: &Bed) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap()).parse().unwrap();
    let refusals = [Code::EOVERCROWDED, Code::ELIMIT, Code::ELOGOFF];
    let answers = [Code::ENOENT, Code::ENODATA, Code::ECONNRESET, Code::EHOSTDOWN, Code::EAGAIN];
    for on in [RetryOn::NotStarted, RetryOn::Retryable] {
        for code in refusals.into_iter().chain(answers) {
            let mut retry = RetryPolicy::default();
            retry.on = on.clone();
            let channel = bed.channel_to(&address).retry(retry).connect_lazy().unwrap();
            let status = std::thread::scope(|scope| {
                scope.spawn(|| refuse_all(&listener, code));
                let method = MethodName::from_static("interop.Work", "Do");
                let status = Call::<_, _, EchoResponse>::new(channel.clone(), method, request("hi".into())).blocking();
                drop(channel);
                status.unwrap_err()
            });
            let is_refusal = refusals.contains(&code);
            let is_repeated = is_refusal || (code == Code::EAGAIN && matches!(on, RetryOn::Retryable));
            let origin = if is_refusal { Origin::Server } else { Origin::Handler };
            assert_eq!((status.code(), status.origin()), (code, origin));
            assert_eq!(status.stats().unwrap().attempts, if is_repeated { 4 } else { 1 }, "{on:?} {code:?}");
        }
    }
}

/// Plays a brpc server that answers each request on the next connection with this code.
fn refuse_all(listener: &TcpListener, code: Code) {
    let mut client = listener.accept().unwrap().0;
    while let Some(frame) = read_frame(&mut client) {
        let Ok(Step::Prpc(head)) = parse(&frame, &Limits::DEFAULT) else { panic!("no PRPC frame: {frame:?}") };
        let response = ResponseMeta { error_code: code.to_wire(), error_text: b"[E] as asked", handler_ran: false };
        let meta = RpcMeta { response: Some(response), correlation_id: head.meta.correlation_id, ..RpcMeta::default() };
        client.write_all(&prpc(&meta, b"", b"")).unwrap();
    }
}
