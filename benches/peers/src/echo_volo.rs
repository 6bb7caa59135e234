//! Echo over volo's Thrift. As by default, a client opens a connection for each call that is in flight.

use std::net::SocketAddr;

use pilota::{Bytes, FastStr};
use volo::net::incoming::DefaultIncoming;

use crate::echo::{REQUEST_ID, TENANT, TIMEOUT, count_call};

mod generated {
    #![allow(warnings, clippy::all)]
    include!(concat!(env!("OUT_DIR"), "/volo_gen.rs"));
}

use generated::volo_gen::peers::{Echo, EchoClient, EchoClientBuilder, EchoServer};

struct Service;

impl Echo for Service {
    async fn echo(&self, payload: Bytes) -> Result<Bytes, volo_thrift::ServerError> {
        Ok(payload)
    }

    async fn usual(&self, payload: Bytes, tenant: FastStr, _: FastStr) -> Result<Bytes, volo_thrift::ServerError> {
        count_call(&tenant).await;
        Ok(payload)
    }
}

pub(crate) async fn serve() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    println!("{}", listener.local_addr().expect("bound"));
    EchoServer::new(Service).run(DefaultIncoming::from(listener)).await.expect("serving");
}

#[derive(Clone)]
pub(crate) struct Client {
    client: EchoClient,
    is_usual: bool,
}

pub(crate) async fn connect(address: &str, is_usual: bool) -> Client {
    let address: SocketAddr = address.parse().expect("an address");
    let mut client = EchoClientBuilder::new("echo").address(address);
    if is_usual {
        client = client.rpc_timeout(Some(TIMEOUT));
    }
    Client { client: client.build(), is_usual }
}

impl crate::echo::Echo for Client {
    async fn echo(&mut self, payload: Bytes) -> usize {
        let response = if self.is_usual {
            self.client.usual(payload, FastStr::from_static_str(TENANT), FastStr::from_static_str(REQUEST_ID)).await
        } else {
            self.client.echo(payload).await
        };
        response.expect("a response").len()
    }
}
