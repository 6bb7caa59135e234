//! Tests that small calls overtake blocks in both directions. Preemption can distort an attempt, so the tests check the median.

use std::{cell::Cell, time::Duration};

use futures_util::{StreamExt, future::try_join_all, stream::FuturesUnordered};
use testkit::wait::until;
use tokio::time::{sleep, timeout};
use ucrpc::{Bytes, Channel, ChannelBuilder, raw::client::ConnectionType};

use super::{
    BLOCK, KIB, NEVER, ask, connect, dial, dispatcher, request,
    server::{CONTENT, in_new_region},
};
use crate::{cable::Cable, child::Peer, store::echo_client::EchoClient};

/// The most blocks that may end before a later small call: those of a connection's 48 sends, and one that waits for a send.
const MOST_AHEAD: usize = 49;

/// Starts `blocks` puts of an `attachment`, or gets if that is empty, and then a small call. Returns how many blocks end before it.
async fn blocks_before_a_small_call(client: &EchoClient, attachment: &Bytes, blocks: usize) -> usize {
    let command = if attachment.is_empty() { "get" } else { "ignore" };
    let ended = Cell::new(0);
    let call = async |number| {
        if number == blocks {
            client.echo(request("ignore", &BLOCK)).await.expect("a small call");
            return ended.get();
        }
        client.echo(request(command, &BLOCK)).attachment(attachment.clone()).await.expect("a block");
        ended.set(ended.get() + 1);
        0
    };
    let results: Vec<usize> = (0..=blocks).map(call).collect::<FuturesUnordered<_>>().collect().await;
    results.iter().sum()
}

async fn median(attempts: usize, mut attempt: impl AsyncFnMut() -> usize) -> usize {
    let mut counts = Vec::new();
    for _ in 0..attempts {
        counts.push(attempt().await);
    }

    println!("{counts:?}");
    counts.sort_unstable();
    counts[attempts / 2]
}

pub async fn pass_one_block() {
    for (environment, attempts, expected) in [(&[("ORDERED", "1")][..], 3, 1), (&[], 9, 0)] {
        let mut server = Peer::start_with("blocks", "serve", environment);
        let client = dial(Channel::builder(server.read_address())).await;
        let block = in_new_region(&CONTENT[BLOCK]).await;
        for attachment in [&Bytes::new(), &block] {
            let attempt = async || blocks_before_a_small_call(&client, attachment, 1).await;
            assert_eq!(median(attempts, attempt).await, expected);
        }

        let cancelled = client.echo(request("stay", &BLOCK)).timeout(NEVER).attachment(block.clone());
        _ = timeout(Duration::ZERO, cancelled.into_future()).await;
        client.echo(request("echo", &BLOCK)).attachment(block).await.expect("a call");
        until("the handler is cancelled", || ask(&mut server, "staying") == 0).await;
    }
}

/// Without pacing, the small call would wait for all blocks but the last 48.
pub async fn pass_a_queue() {
    pass_a_queue_with(&[], |channel| channel).await;
    pass_a_queue_with(&[("OWN_DISPATCHER", "1")], |channel| channel.on(dispatcher())).await;
    pass_a_queue_with(&[], |channel| channel.connections(ConnectionType::Shared(1))).await;
}

async fn pass_a_queue_with(environment: &[(&str, &str)], set_up: fn(ChannelBuilder) -> ChannelBuilder) {
    let mut server = Peer::start_with("blocks", "serve", environment);
    let client = dial(set_up(Channel::builder(server.read_address()))).await;
    client.echo(request("renew", &BLOCK)).await.expect("a call");

    for attachment in [Bytes::new(), in_new_region(&CONTENT[BLOCK]).await] {
        let count = median(3, async || blocks_before_it_in_a_full_queue(&mut server, &client, &attachment).await).await;
        assert!(
            count <= MOST_AHEAD,
            "a small call has waited for {count} blocks; puts have {} bytes",
            attachment.len()
        );
    }
    assert_eq!(ask(&mut server, "side connections"), 0);
}

/// No block moves until all of them and the small call are queued, so the count does not depend on how quickly the queue fills.
/// Puts wait for the paused server. The responses of gets wait for this process's card, which delays its reads.
async fn blocks_before_it_in_a_full_queue(server: &mut Peer, client: &EchoClient, attachment: &Bytes) -> usize {
    const BLOCKS: usize = 600;

    let gets = ask(server, "gets") + if attachment.is_empty() { BLOCKS } else { 0 };
    server.pause();
    Cable::LateReads.set_here();

    let release = async {
        // No event says that the requests have left. One that leaves after a delayed read is stuck behind it, and spoils this attempt.
        sleep(Duration::from_millis(200)).await;
        server.resume();
        _ = timeout(Duration::from_secs(1), until("the gets are answered", || ask(server, "gets") == gets)).await;
        Cable::Working.set_here();
    };
    tokio::join!(biased; blocks_before_a_small_call(client, attachment, BLOCKS), release).0
}

/// The blocks that wait for a paused server must neither get ahead of a later small call, nor open a side connection.
pub async fn pass_a_queue_after_a_pause() {
    const BLOCKS: usize = 400;

    let mut server = Peer::start("blocks", "serve");
    let client = dial(Channel::builder(server.read_address())).await;
    let content = in_new_region(&CONTENT).await;

    for len in [64 * KIB, 128 * KIB] {
        let put = || client.echo(request("count", &BLOCK)).attachment(content.slice(..len)).into_future();
        // Its response follows the server's word that calls may pass.
        put().await.expect("a block");

        let mut counts = Vec::new();
        for _ in 0..3 {
            let before = ask(&mut server, "counted");
            server.pause();
            let blocks = tokio::spawn(try_join_all((0..BLOCKS).map(|_| put())));
            sleep(Duration::from_millis(200)).await;

            let small = client.echo(request("count", &BLOCK)).into_future();
            let (small, ()) = tokio::join!(small, async { server.resume() });
            let counted: usize = String::from_utf8_lossy(&small.expect("a call").payload).parse().expect("a number");
            counts.push(counted - before);
            blocks.await.expect("no panic").expect("all blocks");
        }

        counts.sort_unstable();
        assert!(counts[1] <= MOST_AHEAD, "so many blocks of {len} bytes have run before a small call: {counts:?}");
    }
    assert_eq!(ask(&mut server, "side connections"), 0);
}

/// So many gets fill the server's backlog of responses, so it takes requests only as fast as those leave. The requests of gets are
/// small, and would get nearly all credit if they could pass the puts.
pub async fn share_a_congested_connection() {
    const CALLERS: usize = 2500;
    const CALLS: usize = 8 * CALLERS;

    let mut server = Peer::start("blocks", "serve");
    let client = connect(Channel::builder(server.read_address())).await;
    client.echo(request("renew", &BLOCK)).await.expect("a call");
    let block = in_new_region(&CONTENT[BLOCK]).await;

    let (puts, gets) = (Cell::new(0), Cell::new(0));
    let call = async |caller: usize| {
        let (command, attachment, count) =
            if caller.is_multiple_of(2) { ("ignore", block.clone(), &puts) } else { ("get", Bytes::new(), &gets) };
        while puts.get() + gets.get() < CALLS {
            client.echo(request(command, &BLOCK)).attachment(attachment.clone()).await.expect("a call");
            count.set(count.get() + 1);
        }
    };
    (0..2 * CALLERS).map(call).collect::<FuturesUnordered<_>>().collect::<()>().await;

    println!("{puts:?} puts and {gets:?} gets");
    assert!(puts.get() * 2 > gets.get() && gets.get() * 2 > puts.get());
}
