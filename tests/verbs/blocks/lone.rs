//! Short blocks that are sent eagerly because their connection has no other one.

use fastrand::Rng;
use futures_util::future::join_all;
use ucrpc::Channel;

use super::{CONTENT, KIB, SHORTEST, connect, dial_with, request};
use crate::{
    child::Peer,
    counts::Counts,
    store::{self, PATIENCE, echo_client::EchoClient},
};

/// Sends calls with blocks of these lengths together, and checks that the server begins them in their order.
///
/// Returns how many reads its card has made.
async fn reads_for(server: &Peer, client: &EchoClient, lengths: &[usize]) -> u64 {
    let before = Counts::of(server.pid());
    let call = |len: &usize| client.echo(request("count", &(0..*len))).attachment(CONTENT.slice(..*len)).into_future();
    let responses = join_all(lengths.iter().map(call)).await;

    let place = |payload: &[u8]| str::from_utf8(payload).expect("text").parse::<usize>().expect("a number");
    let places: Vec<_> = responses.into_iter().map(|response| place(&response.expect("a call").payload)).collect();
    assert!(places.is_sorted(), "blocks of {lengths:?} bytes have begun as {places:?}");
    Counts::of(server.pid()).since(&before).get("reads")
}

pub async fn mix_with_reads() {
    let mut server = Peer::start_with("blocks", "serve", &[("ORDERED", "1")]);
    let client = connect(Channel::builder(server.read_address())).await;
    let mut random = Rng::with_seed(1);

    for _ in 0..20 {
        // The first block after a batch is read, and so is one that a late receipt keeps from being alone.
        let lone = [random.usize(SHORTEST..=32 * KIB)];
        let mut attempts = 1;
        while reads_for(&server, &client, &lone).await > 0 {
            attempts += 1;
            assert!(attempts < 100, "no lone block of {lone:?} bytes goes eagerly");
        }

        let mut lengths = vec![SHORTEST, 64 * KIB, 1, 32 * KIB, 300 * KIB, 24 * KIB];
        random.shuffle(&mut lengths);
        assert!(reads_for(&server, &client, &lengths).await >= 2);
    }

    // UCX 1.13 sends all of these eagerly.
    let reads = reads_for(&server, &client, &[SHORTEST; 32]).await;
    assert!(reads >= 16 || store::ucx_version() < (1, 14, 0), "32 blocks at once have taken {reads} reads");
}

pub async fn read_with_a_chosen_threshold() {
    let mut server = Peer::start("blocks", "serve");
    let config = store::connection(PATIENCE / 2).rendezvous_from(SHORTEST as u64);
    let client = dial_with(Channel::builder(server.read_address()), config).await;

    for _ in 0..3 {
        assert!(reads_for(&server, &client, &[SHORTEST]).await > 0);
    }
}
