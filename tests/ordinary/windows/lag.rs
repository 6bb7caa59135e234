//! A client that reads more slowly than its server answers. One thread turns both dispatchers, and gives the server more turns.

use std::task::{Context, Waker};
use std::time::Instant;

use futures_util::{StreamExt, stream::FuturesUnordered};
use testkit::echo::{EchoClient, EchoRequest, EchoServer, Seen, Service, Way};
use ucrpc::{Channel, DispatcherConfig, LocalDispatcher, Server};

use super::scene::PATIENCE;
use crate::case::Over;
use crate::serving::LONG;
use crate::sides::scene::{MIB, content};

const CALLS: usize = 64;

/// Returns the most responses that were on their way at once.
fn echo_all(over: &Over) -> u64 {
    let [calling, serving] = [(); 2].map(|()| LocalDispatcher::new(DispatcherConfig::default().ucx(false)).unwrap());
    let (service, seen) = Service::new(Way::Inline);
    let server = Server::builder().on(serving.handle()).service(EchoServer::new(service));
    let server = server.listen(over.listen).start().unwrap();
    let channel = Channel::builder(server.address()).on(calling.handle()).timeout(LONG);
    let client = EchoClient::new(channel.connect_lazy().unwrap());

    let echo = async |number| {
        let response = client.echo(EchoRequest::default()).attachment(content(number, MIB)).await.unwrap();
        assert!(*response.attachment() == content(number, MIB));
    };
    let mut calls: FuturesUnordered<_> = (0..CALLS).map(echo).collect();

    let began = Instant::now();
    let cx = &mut Context::from_waker(Waker::noop());
    let mut most = 0;
    while !calls.is_empty() {
        assert!(began.elapsed() < PATIENCE, "{} calls have not ended", calls.len());
        _ = calls.poll_next_unpin(cx);
        calling.turn();
        (0..16).for_each(|_| _ = serving.turn());
        most = most.max(Seen::get(&seen.ended) - (CALLS - calls.len()) as u64);
    }
    most
}

/// If requests never waited, more than 32 responses would, until the server stopped reading. The client lags only once the kernel has
/// enlarged its socket's buffer, which takes a varying number of calls.
pub async fn the_requests_of_a_client_that_lags_wait_in_its_own_queue(over: &'static Over) {
    let mut counts = tokio::task::spawn_blocking(|| [(); 5].map(|()| echo_all(over))).await.unwrap();
    counts.sort_unstable();
    assert!(counts[2] <= 24, "so many of {CALLS} responses have waited for the client: {counts:?}");
}
