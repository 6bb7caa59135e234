//! Callers of a `GrpcChannel` borrow its dispatcher's loop. A seed draws their executors and what they do, and every answer has to arrive.

use std::{
    future::poll_fn,
    pin::pin,
    task::Poll,
    thread::{self, sleep},
};

use fastrand::Rng;
use futures_util::{TryStreamExt, future::join_all};
use testkit::scale::scaled;
use tokio::runtime::Builder;
use ucrpc::{Dispatcher, DispatcherConfig, Streaming, WaitPolicy, transport::park_on};
use ucrpc_http_interop::api::mirror_client::MirrorClient;

use crate::*;

type Client = MirrorClient<GrpcChannel>;

/// How many acts a caller draws.
const ACTS: usize = 12;

/// A note that no other equals. Few are so long that a task sends them.
fn drawn(random: &mut Rng) -> Note {
    let len = if random.u8(..16) == 0 { random.usize(..200_000) } else { random.usize(..100) };
    note([&random.u64(..).to_le_bytes()[..], &vec![7; len]].concat())
}

async fn act(client: &Client, random: &mut Rng) {
    let notes = Vec::from_iter((0..random.usize(1..8)).map(|_| drawn(random)));
    let echo = async |note: &Note| assert!(client.echo(note.clone()).await.unwrap().message == *note);
    match random.u8(..8) {
        0 | 1 => {
            for note in &notes {
                echo(note).await;
            }
        }
        2 => drop(join_all(notes.iter().map(echo)).await),
        3 => {
            let replies = client.repeat(Note { count: notes.len() as u32, ..notes[0].clone() }).await.unwrap();
            assert!(replies.try_collect::<Vec<_>>().await.unwrap() == vec![notes[0].clone(); notes.len()]);
        }
        4 => {
            let all = Vec::from_iter(notes.iter().flat_map(|note| note.payload.clone()));
            assert!(client.join(Streaming::iter(notes.into_iter().map(Ok))).await.unwrap().payload == all);
        }
        5 => {
            let (mut sender, requests) = Streaming::channel(1);
            let mut replies = client.chat(requests).await.unwrap();
            for note in notes {
                sender.send(note.clone()).await.unwrap();
                assert!(replies.next().await == Some(Ok(note)));
            }
        }
        // A call that is not polled again may be the one that should run the loop next.
        6 => {
            let mut left = pin!(client.echo(hang()).into_future());
            assert!(poll_fn(|cx| Poll::Ready(left.as_mut().poll(cx))).await.is_pending());
            if random.bool() {
                echo(&notes[0]).await;
            }
        }
        // The executor is blocked for about as long as the loop's lease.
        _ => sleep(Duration::from_micros(random.u64(..3000))),
    }
}

async fn call(client: Client, mut random: Rng) {
    for _ in 0..ACTS {
        act(&client, &mut random).await;
    }
}

fn call_from_any_executor(client: Client, mut random: Rng) {
    let calls = call(client, random.fork());
    let workers = || Builder::new_multi_thread().worker_threads(2).build().unwrap();
    match random.u8(..4) {
        0 => park_on(calls),
        1 => Builder::new_current_thread().build().unwrap().block_on(calls),
        2 => workers().block_on(calls),
        _ => workers().block_on(async { tokio::spawn(calls).await.unwrap() }),
    }
}

#[test]
fn drawn_callers_get_their_answers_and_no_wake_up_is_lost() {
    let (_server, address) = start(builder());
    for seed in 0..scaled(12, 300) {
        let mut random = Rng::with_seed(seed);
        let mut config = DispatcherConfig::default().ucx(false);
        config.lends = true;
        // Without optimisation, few answers arrive within the default time for spinning.
        config.wait = WaitPolicy::Adaptive { spin: Duration::from_micros([50, 1000][random.usize(..2)]) };
        let dispatcher = Dispatcher::spawn(config).unwrap();

        // By default, a timer polls the connection every few seconds, which would hide a lost wake-up.
        let channel = GrpcChannel::builder(address).on(&dispatcher).keepalive(10 * PATIENCE, PATIENCE);
        let client = MirrorClient::new(channel.timeout(PATIENCE).connect_lazy().unwrap());
        let spawn = |(client, random)| thread::spawn(|| call_from_any_executor(client, random));
        let callers = Vec::from_iter((0..random.usize(1..4)).map(|_| (client.clone(), random.fork())).map(spawn));
        PATIENTLY.blocking(&format!("the callers of seed {seed} end"), || callers.iter().all(|it| it.is_finished()));
        assert!(callers.into_iter().all(|caller| caller.join().is_ok()), "seed {seed}");

        // The connection ends only if it has sent the resets of the calls that were left.
        drop(client);
        PATIENTLY.blocking(&format!("the connection of seed {seed} closes"), || dispatcher.stats().connections == 0);
        assert_eq!((dispatcher.stats().wake_detector_hits, dispatcher.stats().panics), (0, 0), "seed {seed}");
        dispatcher.shutdown();
    }
}
