//! What servers and clients that others wrote learn about the end of a call.

use futures_util::future::{join_all, try_join_all};
use h2::Reason;
use ucrpc::{Code, Streaming};
use ucrpc_http_interop::{api::mirror_client::MirrorClient, serve_as};

use crate::*;

/// tonic's handlers take `CANCEL` for the regular end of their requests, and any other reason for an error.
#[tokio::test]
async fn an_upload_that_breaks_off_never_looks_complete() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = MirrorClient::new(channel(listener.local_addr().unwrap()));
    let (give, mut calls) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut server = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        while let Some(Ok(call)) = server.accept().await {
            give.send(call).unwrap();
        }
    });

    for ending in ["the producer fails", "the producer is dropped", "the caller gives up", "the rest has not left"] {
        let (mut sender, requests) = Streaming::channel(4);
        let upload = tokio::spawn(client.join(requests).into_future());
        // The last one exceeds the server's window.
        sender.send(note(vec![7; if ending == "the rest has not left" { 1 << 20 } else { 1 }])).await.unwrap();
        let (request, mut respond) = soon(calls.recv()).await.unwrap();
        let mut body = request.into_body();
        soon(body.data()).await.unwrap().unwrap();
        match ending {
            "the producer fails" => sender.fail(Status::internal("cannot read the rest")),
            "the producer is dropped" => drop(sender),
            "the caller gives up" => upload.abort(),
            _ => {
                sender.finish();
                tokio::task::yield_now().await;
                upload.abort();
            }
        }
        let reason = soon(std::future::poll_fn(|cx| respond.poll_reset(cx))).await.unwrap();
        assert_eq!(reason, Reason::INTERNAL_ERROR, "{ending}");
    }
}

#[tokio::test]
async fn ucrpc_counts_such_an_upload_as_cancelled() {
    let (server, address) = start(builder().measure_latency(true));
    let (mut sender, requests) = Streaming::channel(1);
    let mut replies = MirrorClient::new(channel(address)).chat(requests).await.unwrap();
    sender.send(note("one")).await.unwrap();
    soon(replies.next()).await.unwrap().unwrap();
    drop(replies);
    // The handler may be dropped, or end by itself with the error of its requests. The method's outcome is the same.
    let outcomes = || {
        let methods = server.monitor().activity().methods;
        Vec::from_iter(methods.into_iter().map(|chat| (chat.succeeded, Vec::from_iter(chat.errors))))
    };
    PATIENTLY.until("the call ends", || outcomes().iter().any(|outcome| *outcome != (0, Vec::new()))).await;
    assert_eq!(outcomes(), [(0, vec![(Some(Code::ECANCELED), 1)])]);
}

#[tokio::test]
async fn calls_that_time_out_without_a_stream_spare_their_connection_to_tonic() {
    let client = MirrorClient::new(channel(serve_as(tonic::transport::Server::builder().max_concurrent_streams(2))));
    let (mut sender, requests) = Streaming::channel(1);
    let mut chat = client.chat(requests).await.unwrap();
    let other = soon(client.repeat(hang())).await.unwrap();
    sender.send(note("before")).await.unwrap();
    assert_eq!(soon(chat.next()).await, Some(Ok(note("before"))));

    let late = join_all((0..100).map(|_| client.echo(note("")).timeout(Duration::from_millis(300)).into_future()));
    assert!(late.await.iter().all(|result| result.as_ref().is_err_and(|status| status.code() == Code::ERPCTIMEDOUT)));
    drop(other);
    soon(try_join_all((0..20).map(|_| client.echo(note("")).into_future()))).await.unwrap();
    sender.send(note("after")).await.unwrap();
    assert_eq!(soon(chat.next()).await, Some(Ok(note("after"))));
}

#[tokio::test]
async fn the_text_of_an_error_leaves_room_for_its_metadata() {
    let (_server, address) = start(builder());
    let client = MirrorClient::new(channel(address));
    let asked = Note { fail: 5, ..note("x".repeat(4500)) };
    // In base64, 4,500 bytes take 6,000 of the 8,192. The last ones exceed that alone.
    for (details, text) in [(10, 4096..4097), (4500, 1700..1900), (7000, 256..257)] {
        let status = client.echo(asked.clone()).metadata("echo-bin", vec![7; details]).await.unwrap_err();
        assert_eq!((status.code(), status.metadata().get_bytes("echo-bin").unwrap().len()), (Code::ENOENT, details));
        assert!(text.contains(&status.message().len()), "{details}: {}", status.message().len());
    }
}
