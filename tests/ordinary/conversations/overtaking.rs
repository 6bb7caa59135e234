//! The proxy holds the last frames of a stream on the side connection, and nothing on the main one may make them useless.

use testkit::wait::until;
use ucrpc::Code;

use super::party::{End, Party};
use super::plan::{Kind, Leader, Settings, Windows};
use super::play::PAUSE;
use super::scene::PlannedPair;
use crate::case::Over;
use crate::serving::LONG;
use crate::sides::scene::content;

/// The streams in which one party can end both directions while the other one still writes.
const CLOSING: [(Kind, Leader); 3] =
    [(Kind::Bytes, Leader::Client), (Kind::Bytes, Leader::Server), (Kind::Chat, Leader::Server)];

const TAIL: [usize; 3] = [200_000, 10, 40_000];

/// Returns the leader and the follower of a new stream.
async fn open(scene: &PlannedPair, (kind, leader): (Kind, Leader)) -> (Party, Party) {
    let (index, server) = scene.expect();
    let client = scene.call(index, kind, 0, LONG, false).await.unwrap();
    let server = server.await.unwrap();
    if leader == Leader::Client { (client, server) } else { (server, client) }
}

/// Lets the leader send the tail and end the stream, while the side connection passes nothing. Returns the other party.
async fn hold_tail(scene: &PlannedPair, shape: (Kind, Leader), end: End) -> Party {
    let (mut leader, follower) = open(scene, shape).await;

    scene.proxy.hold(true);
    for len in TAIL {
        assert!(leader.writer.send(content(len, len)).await);
    }
    leader.writer.end(end);

    until("the proxy holds the tail", || scene.proxy.held() == 1).await;
    until("the call has ended", || scene.server.stats().running == 0).await;
    follower
}

async fn read_tail(scene: &PlannedPair, mut follower: Party, end: End) {
    scene.proxy.hold(false);
    for len in TAIL {
        assert!(follower.reader.next().await.unwrap().unwrap() == content(len, len));
    }

    let last = follower.reader.next().await;
    std::assert_matches!((end, &last), (End::Finish, None) | (End::Drop, Some(Err(_))), "{last:?}");
}

pub async fn a_message_to_an_ended_stream_does_not_cut_off_its_tail(over: &'static Over) {
    for shape in CLOSING {
        for end in [End::Finish, End::Drop] {
            let scene = PlannedPair::new(over).await;
            let mut follower = hold_tail(&scene, shape, end).await;

            assert!(follower.writer.send("ok".into()).await);
            scene.round_trips().await;
            read_tail(&scene, follower, end).await;
        }
    }
}

pub async fn a_graceful_stop_does_not_cut_off_the_tail_of_a_stream(over: &'static Over) {
    for shape in CLOSING {
        let scene = PlannedPair::new(over).await;
        let follower = hold_tail(&scene, shape, End::Finish).await;

        let reading = async {
            until("the client has the notice", || scene.client.caller().transports().is_empty()).await;
            read_tail(&scene, follower, End::Finish).await;
        };
        tokio::join!(scene.server.shutdown(LONG), reading);
    }
}

/// The client's stream has ended, so it leaves the stopping server. But its last frame still waits for room in the send queue.
pub async fn a_graceful_stop_does_not_cut_off_the_end_of_a_stream_behind_a_full_queue(over: &'static Over) {
    let narrow = Windows { frames: Some(1), ..Windows::default() };
    let settings = Settings { client_windows: narrow, server_windows: narrow, is_native: true, ..Settings::default() };
    let scene = PlannedPair::with(over, None, settings).await;
    let (mut leader, mut follower) = open(&scene, (Kind::Bytes, Leader::Client)).await;

    let talking = async {
        until("the client has the notice", || scene.client.caller().transports().is_empty()).await;
        scene.proxy.delays.lock().unwrap().main.up = 50;
        for len in 1..5 {
            assert!(leader.writer.send(content(len, len)).await);
        }
        leader.writer.end(End::Finish);

        for len in 1..5 {
            assert!(follower.reader.next().await.unwrap().unwrap() == content(len, len));
        }
        assert_eq!(follower.reader.next().await, None);
    };
    tokio::join!(scene.server.shutdown(LONG), talking);
}

/// The client does not know the server's id of the stream yet, and the call is over before its cancellation arrives.
pub async fn a_stream_that_is_dropped_while_it_opens_is_reset(over: &'static Over) {
    let scene = PlannedPair::new(over).await;
    scene.proxy.delays.lock().unwrap().main.down = 100;

    let (index, server) = scene.expect();
    let mut opening = Box::pin(scene.call(index, Kind::Bytes, 0, LONG, false));
    let early = futures_util::future::poll_immediate(&mut opening).await;
    let mut server = server.await.unwrap();
    assert!(server.writer.send("the response has left".into()).await);
    drop((opening, early));

    assert_eq!(server.reader.next().await.unwrap().unwrap_err().code(), Code::ECONNRESET);
}

/// The fence of a second stream, which wants to leave the main connection meanwhile, must not count for the first.
pub async fn a_stream_whose_messages_become_small_returns_in_order(over: &'static Over) {
    let check = async |leader| {
        let scene = PlannedPair::new(over).await;
        let (mut first, mut follower) = open(&scene, (Kind::Bytes, leader)).await;
        let (mut second, _reader) = open(&scene, (Kind::Bytes, leader)).await;
        // The frame that announces the window comes before the second message, and so before the pause.
        assert!(first.writer.send(content(0, 0)).await);
        scene.proxy.hold(true);
        assert!(first.writer.send(content(0, TAIL[0])).await);
        until("the proxy holds the message", || scene.proxy.held() == 1).await;

        tokio::time::sleep(PAUSE).await;
        assert!(first.writer.send(content(0, 1)).await);
        let others = async {
            scene.round_trips().await;
            assert!(second.writer.send(content(0, TAIL[0])).await);
            scene.round_trips().await;
            scene.proxy.hold(false);
        };
        assert!(tokio::join!(first.writer.send(content(0, 2)), others).0);
        for len in [0, TAIL[0], 1, 2] {
            assert_eq!(follower.reader.next().await.unwrap().unwrap().len(), len);
        }

        scene.proxy.hold(true);
        assert!(first.writer.send(content(0, 100)).await);
        let next = tokio::time::timeout(LONG / 5, follower.reader.next()).await;
        next.expect("the stream has returned").unwrap().unwrap();
    };
    tokio::join!(check(Leader::Client), check(Leader::Server));
}
