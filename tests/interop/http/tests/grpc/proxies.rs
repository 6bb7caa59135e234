//! `GrpcChannel` behind proxies, which go silent, refuse calls and route by name.

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use futures_util::{TryStreamExt, stream};
use h2::{RecvStream, server::SendResponse};
use tonic::codegen::http::{Request, Response};
use ucrpc::{Bytes, Code, Origin, Streaming};
use ucrpc_http::GrpcCode;
use ucrpc_http_interop::api::mirror_client::MirrorClient;

use crate::*;

/// A TCP balancer in front of one server.
#[derive(Default)]
struct Balancer {
    connections: AtomicUsize,
    /// So many of the first connections lose all their bytes.
    silent: AtomicUsize,
}

fn balancer(server: SocketAddr) -> (Arc<Balancer>, SocketAddr) {
    let (listener, balancer) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Balancer>::default());
    let (address, shared) = (listener.local_addr().unwrap(), balancer.clone());
    std::thread::spawn(move || {
        for front in listener.incoming().flatten() {
            let (back, number) = (TcpStream::connect(server).unwrap(), shared.connections.fetch_add(1, SeqCst));
            for (mut from, mut to) in [(front.try_clone().unwrap(), back.try_clone().unwrap()), (back, front)] {
                let (shared, mut bytes) = (shared.clone(), [0; 4096]);
                std::thread::spawn(move || {
                    while let Ok(len @ 1..) = from.read(&mut bytes) {
                        if number >= shared.silent.load(SeqCst) {
                            let _ = to.write_all(&bytes[..len]);
                        }
                    }
                });
            }
        }
    });
    (balancer, address)
}

#[tokio::test]
async fn new_calls_leave_a_silent_connection_but_not_one_with_a_slow_handler() {
    let (_server, address) = start(builder());
    let [(cut, cut_address), (whole, whole_address)] = [balancer(address), balancer(address)];
    let [client, patient] = [cut_address, whole_address].map(|address| MirrorClient::new(channel(address)));
    let slow = tokio::spawn(patient.echo(until_hanging(2)).into_future());
    let running = tokio::spawn(client.echo(hang()).into_future());
    client.echo(until_hanging(1)).await.unwrap();
    cut.silent.store(1, SeqCst);
    soon(async { while client.echo(note("")).timeout(Duration::from_secs(1)).await.is_err() {} }).await;
    let _second = client.repeat(hang()).await.unwrap();
    soon(slow).await.unwrap().unwrap();
    assert!(!running.is_finished());
    assert_eq!([cut, whole].map(|balancer| balancer.connections.load(SeqCst)), [2, 1]);
}

#[tokio::test]
async fn keepalive_fails_the_calls_of_a_silent_connection() {
    let (server, address) = start(builder());
    let (balancer, address) = balancer(address);
    let channel = GrpcChannel::builder(address).keepalive(Duration::ZERO, Duration::from_secs(2)).timeout(PATIENCE);
    let client = MirrorClient::new(channel.connect().await.unwrap());
    let mut watching = client.repeat(hang()).await.unwrap();
    let received = || server.monitor().connections()[0].stats().bytes_received;
    // Two pings of 17 bytes follow what the client may still have to say, and their answers keep the call alive.
    let before = received();
    PATIENTLY.until("two more frames have arrived", || received() >= before + 2 * 17).await;
    assert!(futures_util::FutureExt::now_or_never(watching.next()).is_none());
    balancer.silent.store(1, SeqCst);
    let status = soon(watching.next()).await.unwrap().unwrap_err();
    assert!(GrpcCode::of(&status) == GrpcCode::Unavailable && status.message().contains("keepalive"), "{status}");
    client.echo(note("")).await.unwrap();
}

/// Serves one connection, and gives `answer` each request with its number.
async fn proxy<F>(answer: fn(usize, Request<RecvStream>, SendResponse<Bytes>) -> F) -> SocketAddr
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let mut proxy = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        for number in 0.. {
            let Some(Ok((request, respond))) = proxy.accept().await else { return };
            tokio::spawn(answer(number, request, respond));
        }
    });
    address
}

fn grpc() -> tonic::codegen::http::response::Builder {
    Response::builder().header("content-type", "application/grpc")
}

/// Refuses each other call after its first bytes, and returns the messages of the others.
async fn refuse_or_mirror(number: usize, request: Request<RecvStream>, mut respond: SendResponse<Bytes>) {
    let mut body = request.into_body();
    if number & 1 == 0 {
        body.data().await;
        return respond.send_reset(h2::Reason::REFUSED_STREAM);
    }
    let mut out = respond.send_response(grpc().body(()).unwrap(), false).unwrap();
    while let Some(piece) = body.data().await.transpose().unwrap() {
        body.flow_control().release_capacity(piece.len()).unwrap();
        out.send_data(piece, false).unwrap();
    }
    out.send_trailers(Response::builder().header("grpc-status", 0).body(()).unwrap().headers().clone()).unwrap();
}

#[tokio::test]
async fn a_refused_stream_is_sent_again_from_its_first_message() {
    let client = MirrorClient::new(channel(proxy(refuse_or_mirror).await));
    let large = sized(3 << 20);
    let joined = client.join(Streaming::iter([Ok(large.clone())])).await.unwrap();
    assert!(joined.message == large && joined.stats().attempts == 2);
    // The caller reads only after it has sent everything.
    let (notes, (mut sender, requests)) =
        ((0..100).map(|count| Note { count, ..note(vec![7; 2000]) }), Streaming::channel(1));
    let replies = client.chat(requests).await.unwrap();
    for note in notes.clone() {
        soon(sender.send(note)).await.unwrap();
    }
    sender.finish();
    assert!(soon(replies.try_collect::<Vec<_>>()).await.unwrap().into_iter().eq(notes));
}

#[tokio::test]
async fn a_stream_that_is_refused_too_late_to_repeat_fails() {
    let address = proxy(|_, request, mut respond| async move {
        let (mut body, mut len) = (request.into_body(), 0);
        while len < 3 << 20 {
            let piece = body.data().await.unwrap().unwrap();
            body.flow_control().release_capacity(piece.len()).unwrap();
            len += piece.len();
        }
        respond.send_reset(h2::Reason::REFUSED_STREAM);
    });
    let endless = Streaming::new(stream::repeat(Ok(note(vec![7; 100_000]))));
    let status = soon(MirrorClient::new(channel(address.await)).join(endless)).await.unwrap_err();
    assert_eq!((status.code(), status.origin(), status.stats().unwrap().attempts), (Code::ELOGOFF, Origin::Server, 1));
}

#[tokio::test]
async fn the_authority_can_be_set_and_a_long_error_keeps_its_code() {
    let address = proxy(|_, request, mut respond| async move {
        let text = format!("{} {}", request.uri().authority().unwrap(), "a".repeat(100_000));
        respond
            .send_response(grpc().header("grpc-status", 5).header("grpc-message", text).body(()).unwrap(), true)
            .unwrap();
    });
    let with = |address, authority| GrpcChannel::builder(address).authority(authority).timeout(PATIENCE).connect_lazy();
    let address = address.await;
    let status = MirrorClient::new(with(address, "store.test").unwrap()).echo(note("")).await.unwrap_err();
    assert_eq!(
        (status.code(), &status.message()[..12], status.message().len()),
        (Code::ENOENT, "store.test a", 100_011)
    );
    assert_eq!(with(address, "a b").unwrap_err().code(), Code::EINVAL);
}

#[tokio::test]
async fn addresses_may_have_the_forms_of_grpc() {
    let (_server, address) = start(builder());
    for form in [format!("http://{address}"), format!("HTTP://{address}/"), format!("dns:///{address}")] {
        GrpcChannel::builder(form).timeout(PATIENCE).connect().await.unwrap();
    }
    let lazy = |address: &str| GrpcChannel::builder(address).connect_lazy();
    assert!(format!("{:?}", lazy("http://[::1]").unwrap()).contains("port: 80"));
    for (address, advice) in
        [("https://a:1", "::tls"), ("xds:///a", "dns:///"), ("mem://a", "http://"), ("http://a/b", "host")]
    {
        let status = lazy(address).unwrap_err();
        assert!(status.code() == Code::EINVAL && status.message().contains(advice), "{status}");
    }
}
