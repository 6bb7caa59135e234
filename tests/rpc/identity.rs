//! Authenticators that wait, and credentials that change.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use futures_util::future::join_all;
use testkit::{
    echo::{self, EchoClient, EchoRequest, EchoResponse, EchoServer},
    wait::eventually,
};
use tokio::sync::Semaphore;
use ucrpc::ConnectionType::{Pooled, Shared};
use ucrpc::raw::client::{Group, RawCaller};
use ucrpc::transport::{Dispatchers, Placement};
use ucrpc::{Bytes, CallContext, Channel, Code, Server, ServerBuilder, ServerInterceptor, Status};

use crate::bed::{Bed, Case, cases};

pub const CASES: &[Case] = cases![
    an_authenticator_that_waits_holds_up_only_its_client,
    an_authenticator_that_cannot_decide_does_not_blame_the_client,
    every_call_with_a_wrong_token_gets_the_refusal,
    credentials_change_while_calls_run,
    calls_that_wait_keep_their_credentials,
    a_repeated_call_keeps_its_credentials_and_closes_no_connection,
    new_credentials_keep_a_channel_on_ucx_and_on_its_dispatcher,
];

/// This takes 10 s and does not depend on the transport, so it runs only on `mem`.
pub const SLOW: &[Case] = cases![an_authenticator_that_hangs_is_dropped];

/// Returns the caller's identity.
struct Who;

impl echo::echo_server::Echo for Who {
    async fn echo(&self, context: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        Ok(EchoResponse { payload: context.peer().identity::<Bytes>().expect("an identity").clone() })
    }
}

pub fn server() -> ServerBuilder {
    Server::builder().service(EchoServer::new(Who))
}

/// Makes `count` calls at once.
pub fn who(channel: &Channel, count: usize) -> Vec<Result<Bytes, Code>> {
    let client = EchoClient::new(channel.clone());
    let call = |_| async { client.echo(EchoRequest::default()).await };
    let answers = channel.block_on(join_all((0..count).map(call)));
    answers.into_iter().map(|answer| answer.map(|a| a.into_message().payload).map_err(|s| s.code())).collect()
}

fn an_authenticator_that_waits_holds_up_only_its_client(bed: &Bed) {
    let state = Arc::new((Semaphore::new(0), AtomicU64::new(0)));
    let shared = state.clone();
    let server = bed.serve(server().identify(move |token, peer| {
        let state = shared.clone();
        async move {
            assert!(peer.transport().is_some());
            if token == "slow" {
                state.1.fetch_add(1, SeqCst);
                drop(state.0.acquire().await);
            }
            if token == "wrong" { Err(Status::not_found("no such token")) } else { Ok(token) }
        }
    }));
    let [slow, quick, wrong] =
        ["slow", "quick", "wrong"].map(|token| bed.channel(&server).credentials(token).connect_lazy().unwrap());
    slow.block_on(slow.connected()).unwrap();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| who(&slow, 50));
        eventually("the authenticator waits", || state.1.load(SeqCst) == 1);
        assert_eq!(who(&quick, 1), [Ok("quick".into())]);
        assert_eq!(who(&wrong, 1), [Err(Code::ERPCAUTH)]);
        assert!(!waiting.is_finished());
        state.0.add_permits(1);
        assert_eq!(waiting.join().unwrap(), vec![Ok("slow".into()); 50]);
    });
    assert_eq!(state.1.load(SeqCst), 1, "once for each connection");
}

fn an_authenticator_that_cannot_decide_does_not_blame_the_client(bed: &Bed) {
    let down = Arc::new(AtomicBool::new(true));
    let is_down = down.clone();
    let server = bed.serve(server().identify(move |token, _| {
        std::future::ready(if is_down.load(SeqCst) { Err(Code::ECONNREFUSED.into()) } else { Ok(token) })
    }));
    let channel = bed.channel(&server).credentials("ada").connect_lazy().unwrap();
    assert_eq!(who(&channel, 50), vec![Err(Code::EAGAIN); 50]);
    down.store(false, SeqCst);
    assert_eq!(who(&channel, 1), [Ok("ada".into())]);
}

fn every_call_with_a_wrong_token_gets_the_refusal(bed: &Bed) {
    let verdicts = Arc::new(Semaphore::new(0));
    let shared = verdicts.clone();
    let server = bed.serve(server().identify(move |token, _| {
        let verdicts = shared.clone();
        async move {
            drop(verdicts.acquire().await);
            if token == "wrong" { Err(Status::unauthenticated("no such token")) } else { Ok(token) }
        }
    }));
    let client = EchoClient::new(bed.channel(&server).credentials("wrong").connect_lazy().unwrap());
    let channel = client.caller();
    channel.block_on(channel.connected()).unwrap();

    // The server cannot read all of these before it answers the first.
    let calls = [(); 50].map(|()| client.echo(EchoRequest::default()).attachment(vec![7; 10_000]).into_future());
    verdicts.add_permits(1);
    for result in channel.block_on(join_all(calls)) {
        let status = result.unwrap_err();
        assert!(status.code() == Code::ERPCAUTH && status.did_not_run(), "{status}");
    }
    channel.set_credentials("ada");
    assert_eq!(who(channel, 1), [Ok("ada".into())]);
}

fn an_authenticator_that_hangs_is_dropped(bed: &Bed) {
    let lock = Arc::new(Semaphore::new(1));
    let asked = AtomicU64::new(0);
    let server = bed.serve(server().identify(move |token, _| {
        let (held, is_first) = (lock.clone().try_acquire_owned(), asked.fetch_add(1, SeqCst) == 0);
        async move {
            let _held = held.expect("the first one was dropped");
            if is_first { std::future::pending().await } else { Ok(token) }
        }
    }));
    let channel = bed.channel(&server).credentials("ada").connect_lazy().unwrap();
    assert_eq!([who(&channel, 1), who(&channel, 1)], [[Err(Code::EAGAIN)], [Ok("ada".into())]]);
}

fn credentials_change_while_calls_run(bed: &Bed) {
    let server = bed.serve(by_token());
    let channel = bed.channel(&server).credentials("first").connect_lazy().unwrap();
    std::thread::scope(|scope| {
        let changing = scope.spawn(|| {
            for token in ["a", "b", "c", "d", "e"] {
                channel.set_credentials(token);
                assert_eq!(who(&channel, 1), [Ok(token.into())]);
            }
        });
        while !changing.is_finished() {
            who(&channel, 8).into_iter().for_each(|answer| drop(answer.unwrap()));
        }
    });
    channel.block_on(channel.connected()).unwrap();
    channel.set_credentials("e");
    assert_eq!(channel.transports().len(), 1, "the same credentials keep the connection");
    eventually("the old connections are closed", || server.connection_infos().len() == 1);
}

fn by_token() -> ServerBuilder {
    server().authenticate(|token| Ok(Bytes::copy_from_slice(token)))
}

/// Starts calls of several users before it awaits any. The first have no token.
fn check_users(caller: impl RawCaller, channel: &Channel) {
    let (client, mut calls) = (EchoClient::new(caller), Vec::new());
    for user in ["", "", "ada", "ada", "bob", "ada", "eve", "eve"] {
        if !user.is_empty() {
            channel.set_credentials(user);
        }
        let call = client.echo(EchoRequest::default()).into_future();
        calls.push(async move { assert_eq!(call.await.unwrap().payload, user) });
    }
    calls.reverse();
    channel.block_on(join_all(calls));
}

fn calls_that_wait_keep_their_credentials(bed: &Bed) {
    let server = bed.serve(by_token());
    for kind in [Shared(1), Shared(3), Pooled(1), Pooled(3)] {
        let channel = bed.channel(&server).connections(kind).connect_lazy().unwrap();
        check_users(channel.clone(), &channel);
    }
    let channel = bed.channel(&server).connect_lazy().unwrap();
    check_users(Group::new([channel.clone()]), &channel);
    let channel = bed.channel(&server).connect_lazy().unwrap();
    check_users(channel.all(), &channel);
}

/// Refuses the next call once the flag is set.
struct Refuser(Arc<AtomicBool>);

impl ServerInterceptor for Refuser {
    fn request(&self, _: &mut CallContext) -> Result<(), Status> {
        if self.0.swap(false, SeqCst) { Err(Code::ELOGOFF.into()) } else { Ok(()) }
    }
}

fn a_repeated_call_keeps_its_credentials_and_closes_no_connection(bed: &Bed) {
    let refuses = Arc::new(AtomicBool::new(false));
    let server = bed.serve(by_token().interceptor(Refuser(refuses.clone())));
    for kind in [Shared(1), Shared(3), Pooled(3)] {
        let channel = bed.channel(&server).connections(kind).credentials("ada").connect_lazy().unwrap();
        channel.block_on(channel.connected()).unwrap();
        let client = EchoClient::new(channel.clone());
        refuses.store(true, SeqCst);
        // Only a poll repeats it.
        let late = client.echo(EchoRequest::default()).repeatable(true).into_future();
        eventually("it is refused", || !refuses.load(SeqCst));

        channel.set_credentials("bob");
        // The refused call still has one connection of a pool.
        let count = match kind {
            Shared(count) => count,
            _ => 2,
        };
        eventually("bob has every connection", || {
            assert_eq!(who(&channel, 6), vec![Ok("bob".into()); 6]);
            channel.transports().len() == count
        });
        let late = channel.block_on(late).unwrap();
        assert_eq!((&late.payload[..], late.stats().retries), (&b"ada"[..], 1));
        assert!(count == 1 || channel.transports().len() >= count);
        assert_eq!(who(&channel, 6), vec![Ok("bob".into()); 6]);
        eventually("no other connection stays", || server.connection_infos().len() == channel.transports().len());
        drop((client, channel));
        eventually("all close", || server.connection_infos().is_empty());
    }
}

fn new_credentials_keep_a_channel_on_ucx_and_on_its_dispatcher(bed: &Bed) {
    let server = bed.serve(server().authenticate(|_| Ok(Bytes::from("ada"))));
    let dispatchers = Dispatchers::spawn(2, &bed.config, Placement::RoundRobin).unwrap();
    let client = EchoClient::new(bed.channel(&server).on(dispatchers.clone()).connect_lazy().unwrap());
    let channel = client.caller();
    channel.block_on(channel.connected()).unwrap();
    let transport = || client.echo(EchoRequest::default()).blocking().unwrap().stats().transport;
    let in_use = || dispatchers.all().iter().map(|it| it.stats().ucx_endpoints > 0).collect::<Vec<_>>();
    let first = transport();
    // A dispatcher publishes its gauges only before it polls or sleeps, which may be after a call's answer.
    eventually("a dispatcher shows the endpoint", || first != "ucx" || in_use().contains(&true));
    let first_in_use = in_use();

    for token in 0..5 {
        channel.set_credentials(token.to_string());
        if token % 2 == 0 && first == "ucx" {
            eventually("the old connection closes", || server.connection_infos().is_empty());
        }
        assert_eq!(transport() == "ucx", first == "ucx");
        eventually("only that dispatcher has an endpoint", || in_use() == first_in_use);
    }
    drop(client);
    dispatchers.all().iter().for_each(testkit::bed::finish);
}
