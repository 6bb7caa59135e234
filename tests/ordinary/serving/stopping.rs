//! Servers that stop, and start again.

use std::{sync::Arc, time::Duration};

use testkit::wait::until;
use ucrpc::{
    CallContext, Server, ServerBuilder, Status, Streaming,
    transport::{ConnectionConfig, Keepalive, ListenConfig},
};

use super::{LONG, connect, serve};
use crate::case::{
    EchoRequest, EchoResponse, Over,
    echo_server::{Echo, EchoServer},
};

/// Holds something that only one service may have, such as the lock of a database.
struct Holds {
    _lock: Arc<()>,
}

fn holds(lock: &Arc<()>) -> Holds {
    Holds { _lock: lock.clone() }
}

impl Echo for Holds {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if request.sleep_ms > 0 {
            tokio::time::sleep(Duration::from_millis(request.sleep_ms.into())).await;
        }
        Ok(EchoResponse::default())
    }

    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::new(futures_util::stream::pending()))
    }
}

pub async fn a_dropped_server_frees_its_addresses_at_once(over: &'static Over) {
    let path = std::env::temp_dir().join(format!("ucrpc-restart-{}.sock", std::process::id()));
    for mut address in [over.listen.to_owned(), format!("unix://{}", path.display()), "mem://restart".to_owned()] {
        for _ in 0..30 {
            let server = Server::builder().service(EchoServer::new(holds(&Arc::default()))).listen(&address);
            let server = server.start().expect("the address is free");
            address = server.address().to_string();
            connect(&server).await.echo(EchoRequest::default()).await.unwrap();
        }
    }
    assert!(!path.exists());
}

/// Each server has a call and a stream that are still running, and one of the settings that give it further tasks.
pub async fn a_stopped_server_drops_its_services(over: &'static Over) {
    let settings: [fn(ServerBuilder) -> ServerBuilder; 6] = [
        |server| server,
        |server| server.concurrent(true),
        |server| server.on_runtime(tokio::runtime::Handle::current()),
        |server| server.measure_latency(true),
        |server| server.handlers_on(tokio::runtime::Handle::current()),
        |server| server.attachments_on_demand("Echo", "Echo"),
    ];
    for round in 0..24 {
        let lock = Arc::new(());
        let server = settings[round % 6](Server::builder().service(EchoServer::new(holds(&lock))));
        let server = server.listen(over.listen).start().unwrap();
        let client = connect(&server).await;
        client.echo(EchoRequest::default()).await.unwrap();
        let _stream = client.list(EchoRequest::default()).await.unwrap();
        let _call =
            tokio::spawn(client.echo(EchoRequest { sleep_ms: 600_000, ..EchoRequest::default() }).into_future());
        until("both run", || server.stats().running == 2).await;
        server.shutdown(Duration::ZERO).await;
        drop(server);
        assert_eq!(Arc::strong_count(&lock), 1, "round {round}");
    }
}

/// Works and awaits by turns, once the case lets it.
struct Gated(tokio::sync::watch::Receiver<bool>);

impl Echo for Gated {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.0.clone().wait_for(|is_open| *is_open).await.unwrap();
        for _ in 0..2 {
            super::work(request.sleep_ms);
            tokio::task::yield_now().await;
        }
        Ok(EchoResponse { payload: request.payload })
    }
}

pub async fn a_graceful_stop_loses_no_call_that_has_arrived(over: &'static Over) {
    let (open, is_open) = tokio::sync::watch::channel(false);
    let server = serve(over, Server::builder(), Gated(is_open));
    let client = connect(&server).await;
    client.caller().connected().await.unwrap();
    let request = |number: u8| EchoRequest { payload: vec![number].into(), sleep_ms: 2, fail_with: 0 };
    let calls: Vec<_> = (0..100).map(|number| tokio::spawn(client.echo(request(number)).into_future())).collect();
    until("all calls have arrived", || server.stats().running == 100).await;
    tokio::join!(biased; server.shutdown(LONG), async { open.send_replace(true) });
    for (call, number) in calls.into_iter().zip(0..) {
        assert_eq!(call.await.unwrap().unwrap().payload, [number][..]);
    }
    assert_eq!((server.stats().running, server.stats().cancelled), (0, 0));
}

pub async fn the_longest_durations_mean_no_limit(over: &'static Over) {
    // The second one can be added to the present, but hardly anything to the sum.
    for long in [Duration::MAX, Duration::from_secs(i64::MAX as u64 - (1 << 32))] {
        let connection = ConnectionConfig::default().connect_timeout(long).prove_timeout(long).frame_timeout(long);
        let connection = connection.linger(long).keepalive(Keepalive { interval: long, deadline: long });
        let builder =
            || Server::builder().grace(long).transport(ListenConfig::default().connection(connection.clone()));
        let server = serve(over, builder(), holds(&Arc::default()));
        let client = connect(&server).await;
        let slow = client.echo(EchoRequest { sleep_ms: 100, ..EchoRequest::default() }).attachment(vec![0; 4 << 20]);
        let slow = tokio::spawn(slow.into_future());
        until("the call has started", || server.stats().started == 1).await;
        server.shutdown(long).await;
        slow.await.unwrap().expect("the server has waited for the call");
        builder().listen(over.listen).serve_until(async {}).await.unwrap();
    }
}
