//! Side connections that break and lose frames, which are then sent again.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::try_join_all;
use testkit::wait::until;
use tokio::time::timeout;
use ucrpc::raw::__private::force_flows;
use ucrpc::{SendLoan, Streaming};

use super::scene::*;
use crate::case::{EchoRequest, Over};

/// Lets the open side connections drop the bytes of some frame, and then closes them all.
async fn lose_frames(scene: &Scene) {
    let before = scene.proxy.swallowed.load(SeqCst);
    scene.proxy.swallows_below.store(scene.proxy.sides.load(SeqCst), SeqCst);
    until("a frame is lost", || scene.proxy.swallowed.load(SeqCst) > before + 30_000).await;
    scene.proxy.cut_sides();
}

pub async fn a_call_whose_request_or_response_is_lost_runs_once(over: &'static Over) {
    let scene = Scene::new(over).await;
    let connects = scene.client.caller().stats().connects;
    for (up, down) in [(LARGE, 0), (0, LARGE)] {
        scene.open_side().await;
        let started = scene.server.stats().started;
        let call = async |seed| {
            let request = EchoRequest { sleep_ms: down as u32, ..EchoRequest::default() };
            let call = scene.client.echo(request).attachment(content(seed, up)).max_attempts(1);
            let (response, list) = call.receive_into_list(vec![vec![0; LARGE]]).await?;
            assert!(list[0].as_slice() == content(if up > 0 { seed } else { LARGE }, LARGE));
            Ok::<_, ucrpc::Status>(response)
        };

        // This one arrives, and must not come again.
        call(0).await.unwrap();
        tokio::join!(biased; lose_frames(&scene), try_join_all((1..4).map(call))).1.unwrap();
        assert_eq!(scene.server.stats().started, started + 4);
    }
    let stats = scene.client.caller().stats();
    assert_eq!((stats.connects, stats.stray_responses), (connects, 0));
}

pub async fn a_loan_that_was_taken_back_is_sent_again_as_it_was(over: &'static Over) {
    let scene = Scene::new(over).await;
    let block = bytes::Bytes::from(content(1, LARGE).to_vec());
    let loan = SendLoan::new(vec![block.clone()]);
    scene.proxy.hold(true);
    let call = scene.client.echo(EchoRequest::default()).attachment(&loan).max_attempts(1).into_future();
    scene.until_held(1).await;

    loan.take_back().await;
    block.try_into_mut().expect("nobody else has it").fill(0);
    scene.proxy.cut_sides();
    scene.proxy.hold(false);
    assert!(*call.await.unwrap().attachment() == content(1, LARGE));
}

/// A stream on one side connection has no turns. Among several, it has.
pub async fn streams_keep_their_order_while_flows_break_again_and_again(over: &'static Over) {
    for flows in [1, 4] {
        force_flows(flows);
        let scene = Scene::new(over).await;
        let (mut requests, all) = Streaming::channel(1);
        let mut replies = scene.client.chat(all).await.unwrap();

        let is_over = AtomicBool::new(false);
        let breaking = async {
            let carries_stream = async || {
                let before = scene.proxy.on_sides.load(SeqCst);
                until("they carry the stream", || scene.proxy.on_sides.load(SeqCst) > before + 3 * MIB).await;
            };
            let mut losses = 0;
            while losses < 3 {
                carries_stream().await;
                scene.proxy.cut_oldest_side();
                carries_stream().await;
                // No large frame comes if the cut has hit only now, or if the writer waits for feedback that was swallowed.
                match timeout(Duration::from_secs(1), lose_frames(&scene)).await {
                    Ok(()) => losses += 1,
                    Err(_) => scene.proxy.cut_sides(),
                }
            }
            is_over.store(true, SeqCst);
        };
        let writing = async {
            let mut count = 0;
            while !is_over.load(SeqCst) {
                requests.send(message(count)).await.unwrap();
                count += 1;
            }
            requests.finish();
            count
        };
        let reading = async {
            let mut count = 0;
            while let Some(reply) = replies.next().await {
                assert!(reply.unwrap().payload == nth(count), "message {count} is wrong");
                count += 1;
            }
            count
        };
        let ((), sent, count) = tokio::join!(breaking, writing, reading);
        assert_eq!(count, sent);
    }
}
