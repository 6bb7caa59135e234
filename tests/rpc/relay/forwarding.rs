//! Short messages that go from a worker's connection to the caller's without the relay's task.

use std::time::{Duration, Instant};

use futures_util::{TryStreamExt, future::join_all};
use testkit::calls::bytes_of;
use ucrpc::raw::call::RawMessage;
use ucrpc::raw::client::RawCaller;
use ucrpc::raw::streaming::StreamSender;
use ucrpc::{Channel, Code, Dispatcher, GrpcCode, Relay, Server, Status, Streaming};

use super::Messages;
use super::worker::{Scene, Seen, Worker, call, raw};
use crate::bed::{Bed, Case, cases};

pub const CASES: &[Case] = cases![forwarded_messages_keep_their_order_among_all_others];

/// Only on `tcp` and `shm`, which any thread can write to.
pub const DIRECT: &[Case] =
    cases![tokens_do_not_wake_the_gateways_server, forwarded_tokens_restart_the_gateways_idle_timeout];

/// Opens a stream whose messages the test sends at the worker.
fn driven(channel: &Channel, seen: &Seen) -> (StreamSender<RawMessage>, Messages) {
    let (sender, replies) = Streaming::channel(1);
    *seen.replies.lock().unwrap() = Some(replies);
    (sender, call::<_, Messages>(channel, "Driven", raw("")).blocking().unwrap())
}

fn pass_token(channel: &Channel, (sender, tokens): &mut (StreamSender<RawMessage>, Messages), seed: usize) {
    let token = RawMessage(bytes_of(seed, 8));
    channel.block_on(sender.send(token.clone())).unwrap();
    assert_eq!(tokens.blocking_next().unwrap().unwrap(), token);
}

fn forwarded_messages_keep_their_order_among_all_others(bed: &Bed) {
    let Scene { channel, .. } = &Scene::new(bed);
    let exchange = async |seed| {
        let (mut sender, requests) = Streaming::channel(64);
        let mut replies = call::<_, Messages>(channel, "Chat", requests.attach()).await.unwrap().with_attachments();
        let mut random = fastrand::Rng::with_seed(seed);
        for _ in 0..40 {
            // A burst mixes packs, lone short messages, long ones and attachments.
            let count = random.choice([1, 1, 2, 5, 40]).unwrap();
            let burst = Vec::from_iter((0..count).map(|_| {
                let len = random.choice([0, 8, 8, 8, 8, 6000, 6000, 20_000]).unwrap();
                (RawMessage(bytes_of(random.usize(..1000), len)), bytes_of(1, usize::from(random.u8(..10) == 0)))
            }));
            for message in &burst {
                sender.send(message.clone()).await.unwrap();
            }
            for message in burst {
                assert!(replies.try_next().await.unwrap() == Some(message), "seed {seed}");
            }
        }
        sender.fail(Status::data_loss("as asked"));
        assert_eq!(replies.try_next().await.unwrap_err().kind(), GrpcCode::DataLoss);
    };
    channel.block_on(join_all((0..6).map(exchange)));
}

fn tokens_do_not_wake_the_gateways_server(bed: &Bed) {
    const TOKENS: u64 = 400;
    let seen = std::sync::Arc::<Seen>::default();
    let worker = bed.serve(Server::builder().fallback(Worker(seen.clone())));
    let on = Dispatcher::spawn(bed.config.clone()).unwrap();
    let relay = Relay::new(bed.channel(&worker).connect_lazy().unwrap());
    let gateway = bed.serve_on(&on, Server::builder().fallback(relay));
    let channel = bed.channel(&gateway).connect_lazy().unwrap();

    let mut stream = driven(&channel, &seen);
    let before = on.stats().turns_with_work;
    (0..TOKENS).for_each(|seed| pass_token(&channel, &mut stream, seed as usize));
    // The relay's task would need a turn for each token, because only one is under way at a time.
    let turns = on.stats().turns_with_work - before;
    assert!(turns < TOKENS / 2, "{turns} turns");

    let (sender, mut tokens) = stream;
    sender.finish();
    assert!(tokens.blocking_next().is_none());
    drop((tokens, channel, gateway));
    testkit::bed::finish(&on);
}

fn forwarded_tokens_restart_the_gateways_idle_timeout(bed: &Bed) {
    const TIMEOUT: Duration = Duration::from_millis(1500);
    let Scene { channel, seen, .. } = &Scene::with(bed, |channel| channel.idle_timeout(TIMEOUT));
    let mut stream = driven(channel, seen);
    let began = Instant::now();
    let mut last = began;
    while last - began < TIMEOUT + TIMEOUT / 4 {
        std::thread::sleep(TIMEOUT / 100);
        last = Instant::now();
        pass_token(channel, &mut stream, 0);
    }

    assert_eq!(stream.1.blocking_next().unwrap().unwrap_err().code(), Code::ERPCTIMEDOUT);
    assert!(last.elapsed() >= TIMEOUT);
}
