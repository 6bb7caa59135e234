//! Echo over capnp-rpc.

use std::rc::Rc;

use capnp_rpc::{RpcSystem, rpc_twoparty_capnp::Side, twoparty::VatNetwork};
use futures::io::{AsyncReadExt, BufReader, BufWriter};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::compat::TokioAsyncReadCompatExt;

mod peers_capnp {
    #![allow(warnings, clippy::all)]
    include!(concat!(env!("OUT_DIR"), "/proto/peers_capnp.rs"));
}

use peers_capnp::echo;

struct Service;

impl echo::Server for Service {
    async fn echo(self: Rc<Self>, call: echo::EchoParams, mut reply: echo::EchoResults) -> Result<(), capnp::Error> {
        reply.get().set_payload(call.get()?.get_payload()?);
        Ok(())
    }
}

/// Speaks on one connection. `service` is what this side offers.
fn system(stream: TcpStream, side: Side, service: Option<capnp::capability::Client>) -> RpcSystem<Side> {
    stream.set_nodelay(true).expect("a socket");
    let (reader, writer) = stream.compat().split();
    let network = VatNetwork::new(BufReader::new(reader), BufWriter::new(writer), side, Default::default());
    RpcSystem::new(Box::new(network), service)
}

pub(crate) async fn serve() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    println!("{}", listener.local_addr().expect("bound"));
    let service: echo::Client = capnp_rpc::new_client(Service);
    while let Ok((stream, _)) = listener.accept().await {
        tokio::task::spawn_local(system(stream, Side::Server, Some(service.client.clone())));
    }
}

#[derive(Clone)]
pub(crate) struct Client(echo::Client);

pub(crate) async fn connect(address: &str) -> Client {
    let mut system = system(TcpStream::connect(address).await.expect("connected"), Side::Client, None);
    let client = Client(system.bootstrap(Side::Server));
    tokio::task::spawn_local(system);
    client
}

impl crate::echo::Echo for Client {
    async fn echo(&mut self, payload: bytes::Bytes) -> usize {
        let mut request = self.0.echo_request();
        request.get().set_payload(&payload);
        let response = request.send().promise.await.expect("a response");
        response.get().and_then(|response| response.get_payload()).expect("a payload").len()
    }
}
