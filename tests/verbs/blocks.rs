//! Calls that pass each other, and direct reads, together with cancellations, kills and regions that come and go.
//!
//! Before UCX 1.19, the same cases test UCX's rendezvous. The card fails a case that uses a dead key.

mod lone;
mod passing;
mod server;

use std::{ops::Range, time::Duration};

use fastrand::Rng;
use libtest_mimic::Trial;
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, setrlimit};
use testkit::{backends::card_lane, scale::scaled, wait::until};
use tokio::{task::JoinSet, time::timeout};
use ucrpc::{
    Bytes, Channel, ChannelBuilder, Dispatcher, DispatcherConfig, MemoryRegion,
    transport::{ConnectionConfig, PoolConfig},
};

use self::server::{CONTENT, GATHERED, fill, in_new_region};
use crate::{
    child::{self, Peer},
    counts::Counts,
    store::{self, EchoRequest, PATIENCE, echo_client::EchoClient},
};

const KIB: usize = 1 << 10;
const BLOCK: Range<usize> = 0..64 * KIB;

/// The length of the shortest block.
const SHORTEST: usize = 16 * KIB;

/// No deadline may end a handler whose cancellation was lost.
const NEVER: Duration = Duration::from_secs(3600);

const PASSING: &str = "a_small_call_passes_a_block_only_at_a_concurrent_server_and_a_cancellation_never";
const QUEUE: &str = "a_small_call_passes_a_deep_queue_of_blocks";
const PAUSED: &str = "a_small_call_passes_the_blocks_that_have_waited_for_a_paused_server";
const CONGESTED: &str = "thousands_of_gets_do_not_starve_as_many_puts";
const GATHER: &str = "handlers_may_wait_for_more_blocks_than_a_connection_sends_at_once";
const SIDES: &str = "a_side_connection_opens_only_when_either_end_needs_it";
const ABANDONED: &str = "a_peer_that_resumes_after_the_close_reads_no_reused_memory";
const UNREGISTERED: &str = "a_target_that_cannot_be_registered_gets_its_bytes";
const LONE: &str = "lone_blocks_go_eagerly_and_keep_their_place_among_those_that_are_read";
const CHOSEN: &str = "a_threshold_of_the_program_holds_for_lone_blocks";
const SEEDED: &str = "every_byte_is_right_with_seed_";

pub fn trials() -> Vec<Trial> {
    let names = (0..scaled(6, 30))
        .map(|seed| format!("{SEEDED}{seed}"))
        .chain([PAUSED, CONGESTED, GATHER, SIDES, ABANDONED, UNREGISTERED, LONE, CHOSEN].map(String::from));
    let passing = child::trial(format!("blocks/{PASSING}"), &[("CARD_DELAY_NS", "10000000")]);
    let queue = child::trial(format!("blocks/{QUEUE}"), &[("CARD_DELAY_NS", "4000000")]);
    names
        .map(|name| child::trial(format!("blocks/{name}"), &[("CARD_DELAY_NS", "100000")]))
        .chain([passing, queue])
        .collect()
}

pub async fn run(name: &str) {
    // UCX starts far more quickly with the small queues that it gets under a limit.
    setrlimit(Resource::Memlock, Rlimit { current: Some(256 << 20), maximum: Some(256 << 20) })
        .expect("the card fakes the limit");

    match name {
        PASSING => passing::pass_one_block().await,
        SIDES => open_sides_on_demand().await,
        QUEUE => passing::pass_a_queue().await,
        PAUSED => passing::pass_a_queue_after_a_pause().await,
        CONGESTED => passing::share_a_congested_connection().await,
        GATHER => gather().await,
        ABANDONED => abandon().await,
        UNREGISTERED => receive_unregistered().await,
        LONE => lone::mix_with_reads().await,
        CHOSEN => lone::read_with_a_chosen_threshold().await,
        "serve" => server::serve().await,
        "victim" => call_until_killed().await,
        _ => draw(name.strip_prefix(SEEDED).and_then(|seed| seed.parse().ok()).expect("a case")).await,
    }
}

fn request(command: &str, block: &Range<usize>) -> EchoRequest {
    store::request(format!("{command} {} {}", block.start, block.end))
}

fn ask(server: &mut Peer, name: &str) -> usize {
    server.write_line(name);
    server.read_line().parse().expect("a number")
}

fn dispatcher() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default()).expect("a dispatcher")
}

fn signal(peer: &Peer, signal: Signal) {
    kill_process(Pid::from_raw(peer.pid() as i32).expect("a process"), signal).expect("it is our child");
}

/// Returns when both sides have seen a block, and have offered direct reads if they can.
async fn connect(channel: ChannelBuilder) -> EchoClient {
    show_a_block(dial(channel).await).await
}

async fn show_a_block(client: EchoClient) -> EchoClient {
    client.echo(request("echo", &BLOCK)).attachment(CONTENT.slice(BLOCK)).await.expect("a call");
    client
}

async fn dial(channel: ChannelBuilder) -> EchoClient {
    dial_with(channel, store::connection(PATIENCE / 2)).await
}

/// Its windows and queues are so short that a few dozen callers congest a connection.
fn narrow() -> ConnectionConfig {
    store::connection(PATIENCE / 2).recv_window_frames(16).send_queue_frames(8)
}

async fn dial_with(channel: ChannelBuilder, mut config: ConnectionConfig) -> EchoClient {
    config.linger = Duration::from_millis(10);
    let channel = channel.transport(config).timeout(PATIENCE).connect().await.expect("a connection");
    channel.connected().await.expect("a connection");

    let client = EchoClient::new(channel);
    assert!(store::path(&client).contains(card_lane()), "{}", store::path(&client));
    client
}

async fn open_sides_on_demand() {
    const LARGE: Range<usize> = 0..256 * KIB;

    for cause in ["heap put", "heap get", "postponed body"] {
        let is_postponed = cause == "postponed body";
        let mut server = Peer::start_with("blocks", "serve", &[("ON_DEMAND", "1")][..is_postponed.into()]);
        let client = dial(Channel::builder(server.read_address())).await;
        let block = in_new_region(&CONTENT[LARGE]).await;
        for _ in 0..50 {
            client.echo(request("ignore", &LARGE)).attachment(block.clone()).await.expect("a block");
            client.echo(request("ignore", &BLOCK)).await.expect("a small call");
        }

        if !is_postponed {
            tokio::time::sleep(Duration::from_millis(500)).await;
            assert_eq!(ask(&mut server, "side connections"), 0);

            let call = match cause {
                "heap put" => client.echo(request("ignore", &LARGE)).attachment(CONTENT.slice(LARGE)),
                _ => client.echo(request("get", &LARGE)),
            };
            call.await.expect("a block");
        }
        until(&format!("a {cause} opens a side connection"), || ask(&mut server, "side connections") == 1).await;
    }
}

/// A server with a dispatcher of its own offers no side connection.
async fn gather() {
    for environment in [&[("ON_DEMAND", "1"), ("OWN_DISPATCHER", "1")][..], &[("ON_DEMAND", "1")]] {
        let mut server = Peer::start_with("blocks", "serve", environment);
        let client = connect(Channel::builder(server.read_address())).await;
        let content = in_new_region(&CONTENT).await;

        for len in [64 * KIB, 256 * KIB] {
            let call = async |start| {
                let block = start..start + len;
                let call = client.echo(request("gather", &block)).attachment(content.slice(block.clone()));
                assert!(call.await.expect("a call").attachment()[..] == CONTENT[block]);
            };
            futures_util::future::join_all((0..GATHERED).map(call)).await;
        }
    }
}

async fn abandon() {
    let mut server = Peer::start("blocks", "serve");
    let address = server.read_address();

    // UCX cannot stop a queue pair that is full, so the paused peer may then read for as long as it likes.
    for filling_calls in [0, 400] {
        let client = connect(Channel::builder(&address)).await;
        let region = store::registered_region(BLOCK.len()).await;
        signal(&server, Signal::STOP);

        let block = client.echo(request("echo", &BLOCK)).attachment(fill(&region, &CONTENT[BLOCK]).await);
        let filling =
            (0..filling_calls).map(|_| client.echo(request("ignore", &BLOCK)).attachment(CONTENT.slice(..12_000)));
        let calls = std::iter::once(block).chain(filling).map(IntoFuture::into_future);
        _ = timeout(Duration::from_millis(200), futures_util::future::join_all(calls)).await;
        drop(client);

        let zeros = vec![0; BLOCK.len()];
        let patience = if filling_calls == 0 { PATIENCE / 2 } else { Duration::from_millis(500) };
        let is_reused = timeout(patience, fill(&region, &zeros)).await.is_ok();
        signal(&server, Signal::CONT);
        assert!(is_reused || filling_calls > 0, "a paused peer keeps the memory of a closed connection");

        timeout(PATIENCE / 2, fill(&region, &zeros)).await.expect("the range returns");
        until("the server has noticed the end", || ask(&mut server, "connections") == 0).await;
        assert_eq!(ask(&mut server, "wrong blocks"), 0);
    }
}

/// The region is beyond the limit on locked memory, and the pool has no buffer to copy through.
async fn receive_unregistered() {
    let mut server = Peer::start_with("blocks", "serve", &[("READ_LONE_BLOCKS", "1")]);
    let on =
        Dispatcher::spawn(DispatcherConfig::default().pool(PoolConfig::default().send_quota(0))).expect("a dispatcher");
    let client = connect(Channel::builder(server.read_address()).on(&on)).await;
    client.echo(request("renew", &BLOCK)).await.expect("a call");
    let region = MemoryRegion::new(256 << 20).expect("memory");

    let before = Counts::of(std::process::id());
    for block in [1..16 * KIB + 1, 7..7 + 2 * 16_382, 3..100_000, 0..128 * KIB] {
        let target = region.take(0..block.len()).await.expect("it is free");
        let start = target.as_ptr().addr();
        let response = client.echo(request("get", &block)).receive_into(target).await.expect("a call");
        assert!(response.attachment()[..] == CONTENT[block] && response.attachment().as_ptr().addr() == start);
    }

    let counts = Counts::of(std::process::id()).since(&before);
    assert!(
        !store::reads_directly() || counts.get("reads") > 30,
        "UCX has not read through its own buffers: {counts:?}"
    );
}

async fn make_calls(client: EchoClient, mut random: Rng, calls: usize) {
    let mut content = CONTENT.clone();
    for _ in 0..calls {
        if random.u8(..12) == 0 {
            drop(content);
            content = if random.u8(..4) == 0 { CONTENT.clone() } else { in_new_region(&CONTENT).await };
        }

        let len = [1, 16 * KIB, 32 * KIB, 40 * KIB, 64 * KIB, 128 * KIB, 256 * KIB, 300 * KIB][random.usize(..8)] - 1
            + random.usize(..3);
        let start = random.usize(..CONTENT.len() - len);
        let block = start..start + len;
        let command = ["echo", "echo", "echo", "get", "get", "get", "ignore", "stay", "renew"][random.usize(..9)];
        let attachment = if command == "get" { Bytes::new() } else { content.slice(block.clone()) };
        let call = client.echo(request(command, &block)).attachment(attachment);

        if command == "stay" || random.u8(..8) == 0 {
            _ = timeout(Duration::from_micros(random.u64(..2000)), call.timeout(NEVER).into_future()).await;
            continue;
        }
        let received = match random.u8(..3) {
            0 => call.await.expect("a call").attachment().to_vec(),
            1 => call.receive_into(vec![0; len]).await.expect("a call").attachment().to_vec(),
            _ => {
                let (_, list) = call.receive_into_list(vec![vec![0; len / 2 + 1]; 2]).await.expect("a call");
                [list[0].as_slice(), list[1].as_slice()].concat()
            }
        };
        assert!(matches!(command, "ignore" | "renew") || received == CONTENT[block], "{command} of {len} bytes");
    }
}

async fn make_calls_at_once(client: &EchoClient, random: &mut Rng, callers: usize, calls: usize) {
    (0..callers).map(|_| make_calls(client.clone(), random.fork(), calls)).collect::<JoinSet<_>>().join_all().await;
}

async fn call_until_killed() {
    let client = connect(Channel::builder(std::env::var("SERVER").expect("an address"))).await;
    println!("connected");
    make_calls_at_once(&client, &mut Rng::with_seed(0), 8, 10_000).await;
}

async fn draw(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let is_narrow = [0, 3].contains(&(seed % 5));
    let options = [("ON_DEMAND", seed % 2 == 1), ("OWN_DISPATCHER", seed % 3 == 2), ("NARROW", is_narrow)];
    let environment: Vec<_> = options.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| (*name, "1")).collect();
    let mut server = Peer::start_with("blocks", "serve", &environment);

    let address = server.read_address();
    let channel = Channel::builder(&address);
    let channel = if seed % 4 >= 2 { channel.on(dispatcher()) } else { channel };
    let client = show_a_block(if is_narrow { dial_with(channel, narrow()).await } else { dial(channel).await }).await;

    for _ in 0..2 {
        let mut victim = Peer::start_with("blocks", "victim", &[("SERVER", &address)]);
        assert_eq!(victim.read_line(), "connected");
        for fate in [[Signal::CONT, Signal::STOP][random.usize(..2)], Signal::KILL] {
            let callers = random.usize(1..160);
            make_calls_at_once(&client, &mut random, callers, 400 / callers).await;
            signal(&victim, fate);
        }
        assert_eq!(victim.wait().code(), None, "it has failed before it was killed");
    }

    make_calls_at_once(&client, &mut random, 8, 20).await;
    make_calls_at_once(&client, &mut random, 1, 60).await;
    until("all handlers are cancelled", || ask(&mut server, "staying") == 0).await;
    assert_eq!(ask(&mut server, "wrong blocks"), 0);
    assert!(store::path(&client).contains(card_lane()), "{}", store::path(&client));
}
