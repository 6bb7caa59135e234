//! Clients whose loops run only during their calls, while the server closes their connections gracefully.

use std::net::TcpListener;
use std::time::Duration;

use ucrpc::{Channel, DispatcherConfig, LocalDispatcher};

use super::scene::{HOUR, SOON, Service};
use crate::case::{EchoRequest, Over, echo_client::EchoClient};

/// Where a program starts its call.
#[derive(Debug, Clone, Copy)]
enum Start {
    InLoop,
    BeforeLoop,
}

struct Client {
    client: EchoClient,
    start: Start,
    local: LocalDispatcher,
}

impl Client {
    /// One for each way to start a call. All have made some.
    fn all(address: &str, config: &DispatcherConfig, transport: &str) -> [Self; 2] {
        [Start::InLoop, Start::BeforeLoop].map(|start| {
            let local = LocalDispatcher::new(config.clone()).unwrap();
            let channel = Channel::builder(address).on(local.handle()).timeout(HOUR).connect_lazy().unwrap();
            local.block_on(channel.connected()).unwrap();

            let client = Self { client: EchoClient::new(channel), start, local };
            for _ in 0..2 {
                client.call();
            }
            assert_eq!(client.call(), transport);
            client
        })
    }

    /// Returns the call's transport.
    fn call(&self) -> &'static str {
        let call = self.client.echo(EchoRequest::default());
        let result = match self.start {
            Start::InLoop => self.local.block_on(async { call.await }),
            Start::BeforeLoop => self.local.block_on(call.into_future()),
        };
        result.unwrap_or_else(|status| panic!("{:?}: {status}", self.start)).stats().transport
    }
}

pub async fn a_resting_loop_loses_no_call_to_a_restart_on_an_inherited_socket(_: &Over) {
    let (socket, service) = (TcpListener::bind("127.0.0.1:0").unwrap(), Service::default());
    let serve = || service.builder().listen_on(socket.try_clone().unwrap()).start().unwrap();
    let (old, at) = (serve(), socket.local_addr().unwrap());

    let (near, far) = (DispatcherConfig::default(), DispatcherConfig::default().shared_memory(false));
    let clients = [("tcp", &near, "tcp"), ("auto", &far, "tcp"), ("auto", &near, "shared memory")]
        .map(|(scheme, config, transport)| Client::all(&format!("{scheme}://{at}"), config, transport));

    let new = serve();
    old.shutdown(HOUR).await;
    for client in clients.as_flattened() {
        client.call();
        assert_eq!(client.client.caller().stats().retries, 0);
    }
    assert_eq!(new.stats().started, 6);
}

pub async fn a_resting_loop_loses_no_call_to_the_maximum_age(over: &Over) {
    let (age, grace) = (Duration::from_millis(1500), Duration::from_secs(1));
    let ageing = Service::default().builder().max_connection_age(age).max_connection_age_grace(grace);
    let server = ageing.listen(over.listen).start().unwrap();
    let clients = Client::all(&server.address().to_string(), &DispatcherConfig::default(), over.transport);

    SOON.until("the server has closed the connections", || server.connection_infos().is_empty()).await;
    for client in &clients {
        client.call();
    }
}
