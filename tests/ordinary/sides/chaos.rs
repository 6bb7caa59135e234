//! Checked calls of all sizes, while side connections are cut, refused and closed, and servers stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::RwLock;
use tokio::time::sleep;
use ucrpc::{Code, Server, Status};

use super::life::{is_connection_error, occupy_descriptors};
use super::proxy::Proxy;
use super::scene::*;
use crate::case::{Over, echo_client::EchoClient};
use crate::scale::scaled;
use crate::serving::{LONG, until};

async fn any_call(client: EchoClient, random: &mut fastrand::Rng) -> Result<(), Status> {
    let (seed, len) = (random.usize(..MIB), random.usize(1..3 * MIB) >> random.usize(..16));
    match random.u8(..40) {
        0 => stream_up(client, random.usize(..8)).await,
        1 => stream_down(client, random.usize(..8)).await,
        2..=4 => tokio::time::timeout(Duration::from_micros(random.u64(..3000)), echo(client, seed, len))
            .await
            .map_or(Ok(()), |echoed| echoed.map(drop)),
        5..=20 => download(client, len).await,
        _ => echo(client, seed, len).await.map(drop),
    }
}

/// The callers open a new side connection 100 ms after a cut, and on a busy machine nobody may have looked in between.
fn has_none_or_cut(server: &Server, proxy: &Proxy) -> bool {
    let has_none = server.stats().side_connections == 0;
    if !has_none {
        proxy.cut.notify_waiters();
    }
    has_none
}

pub async fn calls_end_once_while_side_connections_come_and_go(over: &'static Over) {
    let Scene { mut server, state, proxy, client } = Scene::new(over).await;
    let (calls, ended, failed) = (scaled(2000, 100_000), AtomicUsize::new(0), AtomicUsize::new(0));
    // Only a cut may fail a call. The number is odd during one.
    let (cuts, rounds, pause) = (AtomicU64::new(0), AtomicUsize::new(0), RwLock::new(()));
    let goes_on = || ended.load(SeqCst) < calls || rounds.load(SeqCst) < 4;
    let caller = async |seed| {
        let mut random = fastrand::Rng::with_seed(seed);
        while goes_on() {
            let (_running, cuts_before) = (pause.read().await, cuts.load(SeqCst));
            if let Err(status) = any_call(client.clone(), &mut random).await {
                let was_cut = cuts_before % 2 == 1 || cuts.load(SeqCst) != cuts_before;
                let is_true = is_connection_error(status.code()) || status.code() == Code::ECONNREFUSED;
                assert!(was_cut && is_true, "{status}");
                failed.fetch_add(1, SeqCst);
            }
            ended.fetch_add(1, SeqCst);
        }
    };
    let trouble = async {
        let stranger = serve(over, &Arc::default(), |server| server);
        while goes_on() {
            until("a side connection is open", || server.stats().side_connections > 0 || !goes_on()).await;
            let round = rounds.load(SeqCst);
            match round % 4 {
                0 => {
                    cuts.fetch_add(1, SeqCst);
                    proxy.cut.notify_waiters();
                    // Over shared memory, the proxy has no part in it any more.
                    if over.transport != "shared memory" {
                        until("the server has noticed", || has_none_or_cut(&server, &proxy)).await;
                    }
                    while echo(client.clone(), 0, 1).await.is_err() {}
                    cuts.fetch_add(1, SeqCst);
                }
                1 => {
                    proxy.sides_to.store(port(&stranger), SeqCst);
                    let (refused, most) = (stranger.stats().refused_side_connections, occupy_descriptors(80));
                    until("it has closed", || server.stats().side_connections == 0).await;
                    drop(most);
                    until("one is refused", || stranger.stats().refused_side_connections > refused || !goes_on()).await;
                    proxy.sides_to.store(port(&server), SeqCst);
                }
                2 => {
                    let old = std::mem::replace(&mut server, serve(over, &state, |server| server));
                    [&proxy.mains_to, &proxy.sides_to].iter().for_each(|to| to.store(port(&server), SeqCst));
                    old.shutdown(LONG).await;
                }
                _ if round % 40 == 7 && scaled(false, true) => {
                    let _idle = pause.write().await;
                    until("it has closed for idleness", || server.stats().side_connections == 0).await;
                }
                _ => sleep(Duration::from_millis(50)).await,
            }
            rounds.fetch_add(1, SeqCst);
        }
    };
    tokio::join!(join_all((0..12).map(caller)), trouble);
    until("no call runs", || server.stats().running == 0).await;
    assert!(server.monitor().dispatchers().iter().all(|dispatcher| dispatcher.stats().wake_detector_hits == 0));
    println!("{ended:?} calls and {rounds:?} disturbances; {failed:?} calls failed because of a cut");
}
