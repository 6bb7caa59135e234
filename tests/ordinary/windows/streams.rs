//! The windows of streams.

use std::time::{Duration, Instant};

use fastrand::Rng;
use futures_util::future::join_all;
use testkit::{certs::Authority, scale::scaled};
use ucrpc::{Server, Tls};

use super::scene::{Flow, Lengths, PATIENCE, Scene, dispatcher};
use crate::case::{EchoRequest, Over, echo_client::EchoClient};
use crate::sides::scene::MIB;

const WINDOW: usize = 2 * MIB;
const MESSAGE: usize = 64 << 10;

async fn download(scene: &mut Scene, client: &EchoClient) -> Flow {
    let [_, down] = scene.chat(client, |_| MESSAGE).await;
    down
}

/// Reads until the writer is more than `lead` bytes ahead.
async fn grow(flow: &mut Flow, lead: usize) {
    let began = Instant::now();
    while flow.lead() <= lead {
        assert!(began.elapsed() < PATIENCE, "the window does not grow");
        flow.read(1).await;
    }
}

/// The default windows of these streams nearly fill the quota.
pub async fn growth_fails_no_stream_when_all_readers_stop(over: &'static Over) {
    const QUOTA: usize = 17 * MIB;
    let (mut scene, on) = (Scene::start(over, Server::builder()), dispatcher(QUOTA));
    let clients = join_all((0..2).map(|_| scene.client("tcp", |channel| channel.on(on.clone())))).await;
    let mut flows = Vec::new();
    for client in clients.iter().cycle().take(8) {
        flows.push(download(&mut scene, client).await);
    }

    let began = Instant::now();
    while flows.iter().map(|flow| flow.lead().saturating_sub(MESSAGE)).sum::<usize>() <= QUOTA + MIB / 2 {
        assert!(began.elapsed() < PATIENCE, "the windows do not grow");
        join_all(flows.iter_mut().map(|flow| flow.read(4 * WINDOW))).await;

        // These answers come behind all that the windows allow.
        for client in clients.iter().cycle().take(4) {
            client.echo(EchoRequest::default()).await.unwrap();
        }
    }

    assert!(flows.iter().map(Flow::lead).sum::<usize>() <= flows.len() * (WINDOW + 2 * MESSAGE) + QUOTA / 4);
    join_all(flows.iter_mut().map(Flow::finish)).await;
}

/// The connection has room for one doubled window.
pub async fn growth_passes_from_an_idle_stream_to_a_busy_one(over: &'static Over) {
    let mut scene = Scene::start(over, Server::builder());
    let client = scene.client("tcp", |channel| channel.on(dispatcher(8 * WINDOW))).await;
    let (mut first, mut second) = (download(&mut scene, &client).await, download(&mut scene, &client).await);

    grow(&mut first, WINDOW + MIB).await;
    first.drain().await;
    grow(&mut second, WINDOW + MIB).await;
    second.finish().await;
    grow(&mut first, WINDOW + MIB).await;
}

pub async fn growth_leaves_a_window_alone_that_either_side_has_set(over: &'static Over) {
    let run = async |is_reader: bool| {
        let server = if is_reader { Server::builder() } else { Server::builder().stream_window(WINDOW as u64) };
        let mut scene = Scene::start(over, server);
        let client = scene.client("tcp", |it| if is_reader { it.stream_window(WINDOW as u64) } else { it }).await;

        download(&mut scene, &client).await.read(10 * WINDOW).await;
        assert!(scene.link.peak_delayed() < WINDOW + 2 * MESSAGE, "{}", scene.link.peak_delayed());
    };
    join_all([false, true].map(run)).await;
}

/// The last has runs of messages that share a frame.
const LENGTHS: [Lengths; 3] = [
    |_| MESSAGE,
    |number| [10, 300_000, 0, MIB + 1, 40_000][number % 5],
    |number| if number % 40 == 0 { 500_000 } else { number % 100 },
];

/// No default window explains this with those lengths.
const GROWN: usize = WINDOW + 3 * MIB;

/// Lets a window grow, and then changes the pace of its reader and its writer.
async fn play(flow: &mut Flow, mut random: Rng, most: usize) {
    grow(flow, GROWN).await;
    for _ in 0..scaled(4, 20) {
        match random.u8(..4) {
            0 => flow.drain().await,
            1 => tokio::time::sleep(Duration::from_millis(random.u64(400..1100))).await,
            _ => flow.read(random.usize(..16 * MIB)).await,
        }
        assert!(flow.lead() <= most, "the writer is {} bytes ahead", flow.lead());
    }
    flow.drain().await;
}

/// Checks that each message arrives once and in order, that no writer exceeds its connection's share, and that calls still succeed.
pub async fn growth_keeps_generated_streams_whole(over: &'static Over) {
    const QUOTA: usize = 96 * MIB;
    let seed = std::env::var("UCRPC_SEED").map_or(1, |text| text.parse().expect("a number"));
    let mut random = Rng::with_seed(crc32c::crc32c_append(seed, over.name.as_bytes()).into());

    let authority = Authority::new("test");
    let own = authority.issue_with(&[], |_| {});
    let tls = Tls::from_pem(&own.certificate, &own.key).unwrap().trust_pem(authority.pem()).unwrap();

    for lengths in LENGTHS {
        let (scheme, has_tls) = (["tcp", "auto"][random.usize(..2)], random.bool());
        println!("{scheme}, TLS: {has_tls}");
        let server = if has_tls { Server::builder().tls(tls.clone()) } else { Server::builder() };
        let mut scene = Scene::start(over, server);
        let client =
            scene.client(scheme, |it| if has_tls { it.tls(tls.clone()) } else { it }.on(dispatcher(QUOTA))).await;

        let [mut up, mut down] = scene.chat(&client, lengths).await;
        let calls = async {
            for _ in 0..10 {
                client.echo(EchoRequest::default()).await.unwrap();
            }
        };
        let upload = play(&mut up, random.fork(), GROWN + 62 * MIB);
        tokio::join!(upload, play(&mut down, random.fork(), GROWN + QUOTA / 8), calls);
        up.finish().await;
        down.finish().await;
    }
}
