//! How a call ends: its trailers, and what metrics and load balancers make of it.

use futures_util::TryStreamExt;
use ucrpc::{
    Channel, Code, CompressType, Streaming,
    cluster::{Balance, Hash},
};
use ucrpc_http::GrpcCode;
use ucrpc_http_interop::{api::mirror_client::MirrorClient, example::echo_service_client::EchoServiceClient};

use crate::*;

#[tokio::test]
async fn trailers_follow_every_kind_of_call_also_after_an_error() {
    let (_server, address) = start(builder());
    let (client, one) = (MirrorClient::new(channel(address)), || Streaming::iter([Ok(note("a"))]));
    let unary = client.echo(note("")).metadata("trail", "a").await.unwrap();
    let joined = client.join(one()).metadata("trail", "a").await.unwrap();
    let failed = client.echo(Note { fail: 5, ..note("") }).metadata("trail", "a").await.unwrap_err();
    assert_eq!([unary.metadata(), joined.metadata(), failed.metadata()].map(|all| all.get("trail")), [Some("a"); 3]);
    for fail in [0, 5] {
        let notes = Streaming::iter([Ok(note("a")), Ok(Note { fail, ..note("") })]);
        let chat = client.chat(notes).metadata("echo", "first").metadata("trail", "last").await;
        let repeat =
            client.repeat(Note { count: 2, fail, ..note("a") }).metadata("echo", "first").metadata("trail", "last");
        for mut replies in [chat.unwrap(), repeat.await.unwrap()] {
            replies.next().await.unwrap().unwrap();
            let headers = replies.headers().unwrap();
            assert_eq!((headers.get("echo"), headers.get("trail"), replies.trailers()), (Some("first"), None, None));
            assert_eq!((&mut replies).try_collect::<Vec<_>>().await.is_ok(), fail == 0);
            let trailers = replies.trailers().unwrap();
            assert_eq!((trailers.get("echo"), trailers.get("trail")), (None, Some("last")));
        }
    }
}

#[tokio::test]
async fn a_key_that_only_http_allows_still_travels() {
    let (_server, address) = start(builder());
    let response = MirrorClient::new(channel(address)).echo(note("")).metadata("echo+b", "a").await.unwrap();
    assert_eq!(response.metadata().get("echo+b"), Some("a"));
}

#[tokio::test]
async fn each_failed_call_is_counted_once_with_its_code() {
    let (server, address) = start(guarded().max_message(1000).measure_latency(true));
    let channel = GrpcChannel::builder(address).credentials("of ada").timeout(PATIENCE).connect().await.unwrap();
    let (mirror, asking) = (MirrorClient::new(channel.clone()), EchoServiceClient::new(channel.clone()));
    let long = || note(vec![0; 2000]);
    mirror.echo(long()).await.unwrap_err();
    mirror.echo(long()).compress(CompressType::Gzip).await.unwrap_err();
    mirror.echo(note("")).metadata("long", "a".repeat(20_000)).await.unwrap_err();
    mirror.echo(Note { fail: 5, ..note("") }).await.unwrap_err();
    mirror.join(Streaming::iter([Ok(long())])).await.unwrap_err();
    asking.ask(text("attach")).await.unwrap_err();
    mirror.echo(note("")).await.unwrap();
    mirror.repeat(note("")).await.unwrap().try_collect::<Vec<_>>().await.unwrap();
    channel.set_credentials("wrong");
    mirror.echo(note("")).await.unwrap_err();
    let activity = server.monitor().activity();
    let names = |errors: &ucrpc::raw::server::ErrorCounts| {
        errors
            .iter()
            .map(|(code, count)| format!("{count} {}", code.and_then(Code::name).unwrap()))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let methods =
        activity.methods.iter().map(|one| format!("{}: {} OK, {}", one.method, one.succeeded, names(&one.errors)));
    let expected = ["Ask: 0 OK, 1 EINTERNAL", "Echo: 1 OK, 1 ENOENT", "Join: 0 OK, 1 EMSGSIZE", "Repeat: 1 OK, "];
    assert_eq!(methods.collect::<Vec<_>>(), expected);
    assert_eq!(names(&activity.refused), "3 EMSGSIZE, 1 ERPCAUTH");
}

#[tokio::test]
async fn each_kind_and_its_detail_arrive_in_both_protocols() {
    let (server, address) = start(builder());
    let own = MirrorClient::connect(server.address()).await.unwrap();
    let grpc = MirrorClient::new(channel(address));
    for fail in 1..=16 {
        let asked = Note { fail, ..note("with a detail") };
        let mut replies = own.repeat(asked.clone()).await.unwrap();
        let of_stream = (&mut replies).try_collect::<Vec<_>>().await.unwrap_err();
        for status in [own.echo(asked.clone()).await.unwrap_err(), grpc.echo(asked).await.unwrap_err(), of_stream] {
            assert_eq!((status.kind() as u32, status.detail()), (fail, Some(fail)), "{status:?}");
        }
    }
}

#[tokio::test]
async fn the_codes_that_only_grpc_has_move_no_key_of_a_ring() {
    let servers = [(); 3].map(|()| start(builder()));
    let list = servers.iter().map(|(_, address)| format!("tcp://{address}")).collect::<Vec<_>>().join(",");
    let channel = Channel::cluster(format!("list://{list}")).balance(Balance::Ring(Hash::Murmur3)).timeout(PATIENCE);
    let client = MirrorClient::new(channel.connect().await.unwrap());
    let started = || servers.each_ref().map(|(server, _)| server.stats().started);
    for key in (0..).map(|key: u32| key.to_string()).take_while(|_| started().contains(&0)) {
        client.echo(note("")).key(key).await.unwrap();
    }
    let before = started();
    for code in [GrpcCode::Aborted, GrpcCode::FailedPrecondition, GrpcCode::OutOfRange].repeat(20) {
        let status = client.echo(Note { fail: code as u32, ..note("") }).key("user:7").await.unwrap_err();
        assert_eq!((status.code(), GrpcCode::of(&status)), (Code::EINTERNAL, code));
    }
    assert!((0..3).any(|at| started()[at] == before[at] + 60), "{before:?} {:?}", started());
}

/// The channel's timeout limits a unary call and not a stream, and an interceptor may set a deadline of its own.
#[tokio::test]
async fn both_channels_have_the_same_rule_for_deadlines() {
    struct Extend;
    impl ucrpc::ClientInterceptor for Extend {
        fn request(&self, call: &mut ucrpc::raw::client::RawCall) -> Result<(), Status> {
            assert_eq!(call.options.deadline, ucrpc::Deadline::NEVER);
            if call.options.metadata.get("patient").is_some() {
                call.options.deadline = ucrpc::Deadline::after(std::time::Instant::now(), PATIENCE);
            }
            Ok(())
        }
    }
    macro_rules! check {
        ($channel:ty) => {
            async {
                let (_server, address) = start(builder());
                let channel = <$channel>::builder(format!("tcp://{address}")).timeout(Duration::from_secs(2));
                let client = MirrorClient::new(channel.interceptor(Extend).connect_lazy().unwrap());
                let patient = tokio::spawn(client.echo(until_hanging(2)).metadata("patient", "").into_future());
                let mut stream = client.repeat(Note { count: 0, ..until_hanging(2) }).await.unwrap();
                assert_eq!(client.echo(hang()).await.unwrap_err().code(), Code::ERPCTIMEDOUT);
                soon(client.echo(until_hanging(0)).metadata("patient", "")).await.unwrap();
                let _hanging = (client.repeat(hang()).await.unwrap(), client.repeat(hang()).await.unwrap());
                assert_eq!(soon(stream.next()).await, None);
                soon(patient).await.unwrap().unwrap();
            }
        };
    }
    tokio::join!(check!(Channel), check!(GrpcChannel));
}

#[tokio::test]
async fn an_idle_timeout_ends_a_stream_of_grpc_that_hangs() {
    let (server, address) = start(builder());
    let client = MirrorClient::new(GrpcChannel::builder(format!("tcp://{address}")).connect_lazy().unwrap());
    // On a busy machine, a short timeout may end the stream before it has opened.
    let mut timeout = Duration::from_millis(50);
    let mut notes = loop {
        match client.repeat(Note { count: 0, ..hang() }).idle_timeout(timeout).await {
            Ok(notes) => break notes,
            Err(status) => assert!(timeout < PATIENCE && status.message().contains("idle_timeout"), "{status}"),
        }
        timeout *= 2;
    };

    let status = soon(notes.next()).await.unwrap().unwrap_err();
    assert!(status.code() == Code::ERPCTIMEDOUT && status.message().contains("idle_timeout"), "{status}");
    assert_eq!(notes.next().await, None);
    PATIENTLY.until("the handler ends", || server.stats().running == 0).await;
}

/// The alert for calls that get no answer leaves these methods out, because subscriptions end by being cancelled.
#[tokio::test]
async fn the_metrics_name_the_methods_that_return_streams() {
    let (_server, address) = start(builder().measure_latency(true));
    let client = ucrpc_http_interop::api::mirror_client::MirrorClient::new(channel(address));
    client.echo(note("")).await.unwrap();
    let mut notes = client.repeat(Note { count: 1, ..hang() }).await.unwrap();
    notes.next().await.unwrap().unwrap();
    drop(notes);
    let metrics = || http1::ask(address, "GET /metrics", "").body;
    let cancelled = r#"ucrpc_server_calls_total{service="interop.Mirror",method="Repeat",code="ECANCELED"} 1"#;
    PATIENTLY.until("the subscription has ended", || metrics().contains(cancelled)).await;
    let metrics = metrics();
    let streams: Vec<_> = metrics.lines().filter(|line| line.starts_with("ucrpc_server_method_streams")).collect();
    assert_eq!(streams, [r#"ucrpc_server_method_streams{service="interop.Mirror",method="Repeat"} 1"#]);
}

#[tokio::test]
async fn the_status_page_takes_no_subscription_for_a_method_that_always_fails() {
    let (server, address) = start(builder().measure_latency(true));
    let client = MirrorClient::new(channel(address));
    for _ in 0..10 {
        let (notes, call) = (client.repeat(hang()).await.unwrap(), tokio::spawn(client.echo(hang()).into_future()));
        PATIENTLY.until("both run", || server.stats().running == 2).await;
        drop(notes);
        call.abort();
        PATIENTLY.until("both have ended", || server.stats().running == 0).await;
    }
    let shows = |text| http1::ask(address, "GET /status", "").body.contains(text);
    PATIENTLY.until("the unary method is in trouble", || shows("Mirror/Echo fail, mostly with ECANCELED")).await;
    assert!(!shows("Mirror/Repeat fail"));
}
