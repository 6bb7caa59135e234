//! A channel on `auto://` moves from TCP to a faster transport while its first calls are under way.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use testkit::{
    echo::{EchoClient, EchoServer, Seen, Service, UNTIL_OPEN, Way},
    relay::{Pass, Relay},
    wait::{CALL_TIMEOUT, until},
};
use tokio::sync::watch;
use ucrpc::{CallContext, Channel, Server, Status};

use crate::case::{CONCURRENT_SHM, Case, EchoRequest, EchoResponse, Over, SHM, cases, echo_server::Echo};

pub const CASES: &[Case] = cases![
    a_first_call_without_an_answer_does_not_keep_a_channel_on_tcp: &[SHM, CONCURRENT_SHM],
    calls_keep_their_order_during_the_first_move: &[SHM],
];

fn client(address: &str) -> EchoClient<Channel> {
    EchoClient::new(Channel::builder(address).timeout(CALL_TIMEOUT).connect_lazy().unwrap())
}

async fn await_move(client: &EchoClient<Channel>, over: &Over) {
    until("the channel moves", || client.caller().transports().contains(&over.transport)).await;
}

async fn a_first_call_without_an_answer_does_not_keep_a_channel_on_tcp(over: &'static Over) {
    for is_cancelled in [false, true] {
        let (service, seen) = Service::new(Way::Local);
        let server = (over.server)(Server::builder()).service(EchoServer::new(service));
        let server = server.listen(over.listen).start().unwrap();
        let client = client(&server.address().to_string());

        let first = tokio::spawn(client.echo(EchoRequest { sleep_ms: UNTIL_OPEN, ..Default::default() }).into_future());
        until("the first handler starts", || Seen::get(&seen.started) == 1).await;
        if is_cancelled {
            first.abort();
            until("the first handler is dropped", || Seen::get(&seen.dropped) == 1).await;
        }

        await_move(&client, over).await;
        assert_eq!(client.echo(EchoRequest::default()).await.unwrap().stats().transport, over.transport);
        seen.gate.send_replace(true);
        assert_eq!(first.await.is_ok_and(|answer| answer.is_ok()), !is_cancelled);
    }
}

/// Notes the payloads in the order in which their handlers start.
struct Journal(Arc<Mutex<Vec<u8>>>);

impl Echo for Journal {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.0.lock().unwrap().extend(request.payload);
        Ok(EchoResponse::default())
    }
}

async fn calls_keep_their_order_during_the_first_move(over: &'static Over) {
    let journal = Arc::<Mutex<Vec<u8>>>::default();
    let server = Server::builder().service(EchoServer::new(Journal(journal.clone())));
    let server = server.listen(over.listen).start().unwrap();

    // The relay holds back the requests that take TCP, but no handshake.
    let (release, released) = watch::channel(false);
    let runtime = tokio::runtime::Handle::current();
    let relay = Relay::start(server.address(), move |link| {
        let hold = |bytes: &[u8]| {
            if bytes.windows(4).any(|magic| magic == b"PRPC") {
                _ = runtime.block_on(released.clone().wait_for(|is_released| *is_released));
            }
            Pass::All
        };
        link.forward_through(hold, |_| Pass::All);
    });

    let client = client(relay.address());
    let start =
        |number: u8| client.echo(EchoRequest { payload: vec![number].into(), ..Default::default() }).into_future();
    let mut calls = vec![start(1), start(2)];
    await_move(&client, over).await;
    calls.extend([start(3), start(4)]);

    // A call that could overtake would do so in this time.
    tokio::time::sleep(Duration::from_millis(200)).await;
    release.send_replace(true);
    let transports: Vec<_> =
        join_all(calls).await.into_iter().map(|answer| answer.unwrap().stats().transport).collect();
    assert_eq!(transports, ["tcp", "tcp", over.transport, over.transport]);
    assert_eq!(*journal.lock().unwrap(), [1, 2, 3, 4]);
}
