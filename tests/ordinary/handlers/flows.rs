//! Proxies and firewalls that drop idle connections fail no call.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use testkit::scale::scaled;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::sleep,
};
use ucrpc::{Channel, RetryOn, RetryPolicy, Server, transport::Dispatcher};

use super::service::{LONG, PATIENTLY, open_stream, request, server};
use crate::case::{Over, TCP, echo_client::EchoClient};

/// Longer than any gap between frequent heartbeats.
const SILENCE: Duration = Duration::from_secs(3);

fn port(server: &Server) -> u16 {
    server.address().host_port().unwrap().literal().unwrap().port()
}

/// A client with heartbeats over TCP, which has made one call and repeats none.
async fn client(port: u16) -> EchoClient {
    let channel = Channel::builder(format!("auto://127.0.0.1:{port}")).retry(RetryPolicy::default().on(RetryOn::Never));
    let client = EchoClient::new(channel.timeout(LONG).connect().await.unwrap());
    client.echo(request("")).await.unwrap();
    client
}

/// As many idle connections as keep their heartbeat in a process. Those that are opened afterwards rest.
pub async fn crowd() -> (Server, Vec<EchoClient>) {
    let on = Dispatcher::spawn(Default::default()).unwrap();
    let server = server(TCP.listen, |_| Ok(Vec::new())).on(on).start().unwrap();
    let clients = join_all((0..64).map(|_| client(port(&server)))).await;
    sleep(SILENCE).await;
    (server, clients)
}

/// The client's newest connection through a proxy.
struct Flow {
    last_bytes: Instant,
    /// Nothing passes, and the client's next bytes close it. That is also how a race with an idle timeout ends.
    is_forgotten: bool,
}

struct Proxied {
    client: EchoClient,
    flow: Arc<Mutex<Flow>>,
}

impl Proxied {
    async fn new(server: &Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (from, to) = (listener.local_addr().unwrap().port(), port(server));
        let flow = Arc::new(Mutex::new(Flow { last_bytes: Instant::now(), is_forgotten: false }));
        let of_proxy = flow.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                _ = relay(client, to, &of_proxy).await;
                of_proxy.lock().unwrap().is_forgotten = false;
            }
        });
        Self { client: client(from).await, flow }
    }

    fn silence(&self) -> Duration {
        self.flow.lock().unwrap().last_bytes.elapsed()
    }

    fn forget(&self) {
        self.flow.lock().unwrap().is_forgotten = true;
    }
}

async fn relay(mut client: TcpStream, to: u16, flow: &Mutex<Flow>) -> std::io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", to)).await?;
    let (mut up, mut down) = ([0; 4096], [0; 4096]);
    let passes = || !flow.lock().unwrap().is_forgotten;
    loop {
        tokio::select! {
            len = client.read(&mut up) => match len? {
                len @ 1.. if passes() => server.write_all(&up[..len]).await?,
                _ => return Ok(()),
            },
            Ok(len @ 1..) = server.read(&mut down) => if passes() {
                client.write_all(&down[..len]).await?;
            },
        }
        flow.lock().unwrap().last_bytes = Instant::now();
    }
}

pub async fn an_idle_client_notices_a_forgotten_flow_before_its_next_call(over: &'static Over) {
    let server = server(over.listen, |_| Ok(Vec::new())).start().unwrap();
    let proxied = Proxied::new(&server).await;
    sleep(Duration::from_secs(11)).await;
    assert!(proxied.silence() < SILENCE, "the heartbeat has stopped");

    // Directly after an exchange, the client owes no answer that would close the flow.
    PATIENTLY.until("an exchange has just ended", || (100..400).contains(&proxied.silence().as_millis())).await;
    let forgotten = Instant::now();
    proxied.forget();
    PATIENTLY.until("the client notices", || proxied.client.caller().connection_infos().is_empty()).await;
    assert!(forgotten.elapsed() < Duration::from_secs(30), "only the slow heartbeat has noticed it");
    proxied.client.echo(request("")).await.unwrap();
}

pub async fn calls_outlive_a_flow_that_was_forgotten_during_a_rest(over: &'static Over) {
    let _crowd = crowd().await;
    let handled = Arc::new(Mutex::new(Vec::new()));
    let log = handled.clone();
    let server = server(over.listen, move |payload| {
        log.lock().unwrap().extend_from_slice(payload);
        Ok(Vec::new())
    });
    let server = server.start().unwrap();
    let all = join_all((0..4).map(|_| Proxied::new(&server))).await;
    PATIENTLY.until("all connections rest", || all.iter().all(|proxied| proxied.silence() > SILENCE)).await;
    let [intact, calling, streaming, idle] = &all[..] else { unreachable!() };

    calling.forget();
    for (proxied, connects) in [(intact, 1), (calling, 2)] {
        let calls = ["a", "b", "c", "d", "e"].map(|text| proxied.client.echo(request(text)).into_future());
        for result in join_all(calls).await {
            result.unwrap();
        }

        let mut order = std::mem::take(&mut *handled.lock().unwrap());
        if connects > 1 {
            // Like all retries, they are sent when their callers run.
            order.sort_unstable();
        }
        assert_eq!(order, b"abcde");
        assert_eq!(proxied.client.caller().stats().connects, connects);
    }

    streaming.forget();
    open_stream(&streaming.client).await.await;

    for _ in 0..scaled(0, 100) {
        assert!(idle.silence() < Duration::from_secs(49), "there is no slow heartbeat");
        sleep(Duration::from_secs(1)).await;
    }
}
