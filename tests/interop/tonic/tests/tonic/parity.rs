//! Situations and options that a drawn conversation cannot have. Each case must pass with tonic itself, too.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::{StreamExt, future::join_all, stream};
use testkit::{scale::scaled, wait::until};
use tokio::time::{sleep, timeout};
use tonic::codegen::{StdError, http};
use tonic::{Code, Request, Response, Status, body::Body};

use crate::bed::{Build, free_address, spawn};
use crate::puppet::{ECHOES, Gate, ask, code, note, open, pipe, single, sized, start};

/// A limit that a call meets even on a busy machine.
const LIMIT: Duration = Duration::from_millis(1500);

/// How long a test watches for what must not happen.
const WATCH: Duration = Duration::from_millis(100);

pub async fn no_limit_of_ucrpc_applies(build: Build) {
    let server = serve!(build);
    let mut client = connect!(build, server.address, .initial_connection_window_size(1 << 30));

    // ucrpc's own calls have 5 s.
    let slow = sleep(Duration::from_millis(if build == Build::New { scaled(0, 6000) } else { 0 }));
    let (calling, handler) = start(&client, single());

    let large = sized(scaled(17 << 20, 80 << 20));
    assert!(client.echo(large.clone()).await.unwrap().into_inner() == large);

    let idle = join_all((0..scaled(1100, 3000)).map(|_| open(&client, single(), stream::pending().boxed()))).await;
    let endless = || open(&client, single(), stream::repeat(Ok(sized(1 << 20))).boxed());
    let unread = join_all((0..scaled(12, 64)).map(|_| endless())).await;
    assert_eq!(endless().await.0.take(20).map(Result::unwrap).count().await, 20);

    slow.await;
    _ = handler.await.unwrap().respond.send(Err(Status::aborted("")));
    assert_eq!(code(calling.await.unwrap()), Code::Aborted);
    drop((idle, unread));
}

pub async fn a_handler_is_a_task_of_tokio(build: Build) {
    let server = serve!(build);
    let client = connect!(build, server.address);
    for _ in 0..100 {
        assert_eq!(ask(&client, "has a budget").await.unwrap(), "true");
    }

    let before = ECHOES.load(SeqCst);
    let next = async {
        until("the handler blocks", || ECHOES.load(SeqCst) > before).await;
        ask(&client, "").await
    };
    tokio::try_join!(ask(&client, "block until the next call"), next).unwrap();
}

pub async fn a_call_needs_no_runtime(build: Build) {
    let server = serve!(build);
    let mut client = connect!(build, server.address, .timeout(Duration::from_secs(100)));
    let calls = async move {
        ask(&client, "").await.unwrap();
        client.chat(stream::pending()).await.unwrap();
    };
    std::thread::spawn(|| futures::executor::block_on(calls)).join().unwrap();
}

pub async fn handlers_see_the_addresses_of_tcp(build: Build) {
    let server = serve!(build);
    let local = "127.0.0.7".parse().ok();

    let mut seen = Vec::new();
    for _ in 0..2 {
        let client = connect!(build, server.address, .local_address(local));
        assert_eq!(ask(&client, "local").await.unwrap(), server.address.to_string());
        let remote: SocketAddr = ask(&client, "remote").await.unwrap().parse().unwrap();
        assert_eq!(Some(remote.ip()), local);
        seen.push((remote, client));
    }
    assert_ne!(seen[0].0, seen[1].0);
}

pub async fn timeouts_end_with_the_head(build: Build) {
    let (strict, lax) = (serve!(build, .timeout(LIMIT)), serve!(build));
    let cases = [
        (connect!(build, strict.address), None),
        (connect!(build, lax.address, .timeout(LIMIT)), None),
        (connect!(build, lax.address), Some(LIMIT)),
    ];

    join_all(cases.map(async |(client, limit)| {
        let request = || {
            let mut request = single();
            limit.inspect(|limit| request.set_timeout(*limit));
            request
        };
        let (sender, replies) = pipe();
        let (mut replies, _) = open(&client, request(), replies).await;

        let (calling, handler) = start(&client, request());
        handler.await.unwrap().respond.closed().await;
        let status = calling.await.unwrap().unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::Cancelled, "Timeout expired"));

        sender.send(Ok(note("late"))).unwrap();
        assert_eq!(replies.message().await.unwrap(), Some(note("late")));
    }))
    .await;
}

pub async fn calls_wait_at_each_limit(build: Build) {
    let servers =
        [serve!(build), serve!(build, .concurrency_limit_per_connection(1)), serve!(build, .max_concurrent_streams(1))];
    let cases = [
        (connect!(build, servers[0].address, .concurrency_limit(1)), false),
        (connect!(build, servers[1].address), false),
        (connect!(build, servers[2].address), true),
    ];

    for (server, (client, counts_streams)) in servers.iter().zip(cases) {
        let (calling, first) = start(&client, single());
        let first = first.await.unwrap();
        let (_waiting, mut second) = start(&client, single());
        connect!(build, server.address);
        assert!(timeout(WATCH, &mut second).await.is_err());

        _ = first.respond.send(Ok(Response::new(stream::pending().boxed())));
        let replies = calling.await.unwrap().unwrap();
        if counts_streams {
            assert!(timeout(WATCH, &mut second).await.is_err());
            drop(replies);
        }
        second.await.unwrap();
    }

    let client = connect!(build, servers[0].address, .rate_limit(1, WATCH));
    let began = Instant::now();
    for _ in 0..4 {
        ask(&client, "").await.unwrap();
    }
    assert!(began.elapsed() >= 2 * WATCH);

    let shedding = serve!(build, .concurrency_limit_per_connection(1).load_shed(true));
    let client = connect!(build, shedding.address);
    let _running = start(&client, single()).1.await.unwrap();
    assert_eq!(code(ask(&client, "").await), Code::ResourceExhausted);
}

pub async fn headers_have_a_limit(build: Build) {
    for limit in [None, Some(100_000)] {
        let server = serve!(build, .http2_max_header_list_size(limit));
        let mut client = match limit {
            Some(limit) => connect!(build, server.address, .http2_max_header_list_size(limit)),
            None => connect!(build, server.address),
        };

        let limit = limit.unwrap_or(16 << 10) as usize;
        for (len, codes) in [(limit - 600, [Code::Ok, Code::Aborted]), (limit, [Code::Unknown, Code::Internal])] {
            let mut request = Request::new(note(""));
            request.metadata_mut().insert("long", "a".repeat(len).parse().unwrap());
            let before = ECHOES.load(SeqCst);
            let upwards = code(client.echo(request).await);
            assert_eq!(ECHOES.load(SeqCst) > before, upwards == Code::Ok);

            let (calling, handler) = start(&client, single());
            _ = handler.await.unwrap().respond.send(Err(Status::aborted("a".repeat(len))));
            assert_eq!([upwards, code(calling.await.unwrap())], codes);
        }
    }
}

pub async fn calls_pass_the_layers_and_the_trace(build: Build) {
    let guard = tower::layer::layer_fn(|routes: tonic::service::Routes| {
        tower::service_fn(move |request: http::Request<Body>| {
            let verdict: Result<_, StdError> = match request.headers().get("user-agent").unwrap().as_bytes() {
                [b'?', ..] => Err(Status::permission_denied("").into()),
                [b'!', ..] => Err("no status".into()),
                _ => Ok(tower::ServiceExt::oneshot(routes.clone(), request)),
            };
            async { Ok::<_, StdError>(verdict?.await.unwrap()) }
        })
    });
    let (traced, mut traces) = pipe();
    let trace = move |request: &http::Request<()>| {
        _ = traced.send(format!("{} {} {:?}", request.method(), request.uri(), request.headers()["user-agent"]));
        tracing::Span::none()
    };

    let server = serve!(build, .layer(guard).trace_fn(trace));
    let mut client =
        connect!(build, server.address, .origin("https://name.test".parse().unwrap()).user_agent("mine").unwrap());
    assert!(traces.next().await.unwrap().starts_with("POST https://name.test/puppet.Puppet/Echo \"mine tonic/0.14"));

    for (agent, expected) in [("?", Code::PermissionDenied), ("!", Code::Internal)] {
        let mut unary = Request::new(note(""));
        unary.metadata_mut().insert("user-agent", agent.parse().unwrap());
        let upload = Request::from_parts(unary.metadata().clone(), Default::default(), stream::pending());
        assert_eq!([code(client.echo(unary).await), code(client.chat(upload).await)], [expected; 2]);
        for _ in 0..2 {
            assert!(traces.next().await.unwrap().contains(&format!("\"{agent} mine tonic/0.14")));
        }
    }
}

pub async fn a_request_that_cannot_be_encoded_fails_both_ends(build: Build) {
    let server = serve!(build);
    let mut client = connect!(build, server.address).max_encoding_message_size(100);
    assert_eq!(code(client.echo(sized(200)).await), Code::Internal);

    let (sender, notes) = pipe();
    let (mut replies, mut requests) = open(&client, Request::new(notes), stream::pending().boxed()).await;
    sender.send(sized(200)).unwrap();
    assert_eq!([code(replies.message().await), code(requests.message().await)], [Code::Internal; 2]);
}

pub async fn a_stream_outlives_its_channel_and_delays_a_stop(build: Build) {
    let mut server = serve!(build);
    let client = connect!(build, server.address);
    let (sender, replies) = pipe();
    let (replies, _) = open(&client, single(), replies).await;
    let (calling, handler) = start(&client, single());
    let Ok(crate::puppet::Handler { respond, .. }) = handler.await else { panic!("no handler") };

    drop((client, server.stop));
    until("the port closes", || std::net::TcpStream::connect(server.address).is_err()).await;

    // This stream opens during the stop.
    _ = respond.send(Ok(Response::new(stream::repeat(Ok(sized(100_000))).take(3).boxed())));
    assert_eq!(calling.await.unwrap().unwrap().into_inner().map(Result::unwrap).count().await, 3);
    assert!(timeout(WATCH, &mut server.task).await.is_err());

    sender.send(Ok(sized(500_000))).unwrap();
    drop(sender);
    server.task.await.unwrap().unwrap();
    assert_eq!(replies.map(Result::unwrap).count().await, 1);
}

pub async fn a_dropped_server_completes_its_calls_and_frees_its_service(build: Build) {
    let (alive, mut dropped) = pipe::<()>();
    let layer = tower::util::MapRequestLayer::new(move |request: http::Request<Body>| {
        _ = alive.is_closed();
        request
    });
    let server = serve!(build, .layer(layer));
    let client = connect!(build, server.address);
    let (sender, replies) = pipe();
    let (replies, _) = open(&client, single(), replies).await;

    server.task.abort();
    assert!(server.task.await.is_err());
    sender.send(Ok(note(""))).unwrap();
    drop(sender);
    assert_eq!(replies.map(Result::unwrap).count().await, 1);
    assert_eq!(dropped.next().await, None);
}

pub async fn a_handle_cancels_an_upload(build: Build) {
    let server = serve!(build);
    let client = connect!(build, server.address);
    let mut request = Request::new(stream::pending().boxed());
    let handle = request.cancellation_handle();
    let (sender, replies) = pipe();
    let (mut replies, _requests) = open(&client, request, replies).await;

    handle.cancel();
    assert_eq!(code(replies.message().await), Code::Cancelled);
    sender.closed().await;
}

pub async fn a_layer_that_cannot_get_ready_resets_its_calls(build: Build) {
    static FAILS: AtomicBool = AtomicBool::new(false);
    let poll = || Poll::Ready(if FAILS.swap(false, SeqCst) { Err(Status::aborted("")) } else { Ok(()) });
    let server = serve!(build, .layer(tower::layer::layer_fn(move |routes| Gate(routes, poll))));
    let client = connect!(build, server.address);

    FAILS.store(true, SeqCst);
    assert_eq!([code(ask(&client, "").await), code(ask(&client, "").await)], [Code::Internal, Code::Ok]);
}

pub async fn a_killed_server_breaks_its_calls(build: Build) {
    let address = free_address();
    let server = spawn(build, &address);
    let mut client = connect!(build, address);
    let mut replies = client.chat(stream::pending()).await.unwrap().into_inner();

    let kill = async {
        // The server has had one call more than ours when the other has begun.
        let mut ours = 1;
        while ask(&client, "count").await.unwrap() == ours.to_string() {
            ours += 1;
        }
        drop(server);
    };
    let (hanging, ()) = tokio::join!(ask(&client, "hang"), kill);
    let status: &(dyn std::error::Error + 'static) = hanging.as_ref().unwrap_err();
    assert!(std::iter::successors(Some(status), |error| (*error).source()).any(|error| error.is::<std::io::Error>()));
    assert_eq!([code(hanging), code(replies.message().await)], [Code::Unknown; 2]);

    // tonic cancels the calls that it sends before it has noticed.
    while code(ask(&client, "").await) != Code::Unavailable {}
}

pub async fn a_keepalive_gives_a_paused_server_up(build: Build) {
    let address = free_address();
    let server = spawn(build, &address);
    let client = connect!(build, address, .http2_keep_alive_interval(WATCH).keep_alive_timeout(LIMIT));
    server.pause();
    assert_eq!(code(ask(&client, "").await), Code::Unavailable);
}

pub async fn a_connection_ends_at_its_age(build: Build) {
    let server = serve!(build, .max_connection_age(LIMIT).max_connection_age_grace(WATCH));
    let client = connect!(build, server.address);
    let (mut replies, _) = open(&client, single(), stream::pending().boxed()).await;
    assert_eq!(code(replies.message().await), Code::Unknown);
}
