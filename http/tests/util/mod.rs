//! A server with one method, and its clients.

#![allow(dead_code, reason = "each test uses a part of it")]

use std::{
    future::ready,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use ucrpc_http::Http;
use ucrpc_rpc::{
    CallContext, Channel, Server, Service, Status,
    call::{MethodName, Reply},
    client::Call,
    server::ServerBuilder,
    service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor},
    wire::MessageBuf,
};

/// Returns the message that it gets. It blocks its dispatcher while somebody else holds the lock.
#[derive(Default)]
pub(crate) struct Echo(pub(crate) Arc<Mutex<()>>);

impl Service for Echo {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        const SAY: MethodDescriptor =
            MethodDescriptor { name: "Say", client_streaming: false, server_streaming: false };
        &ServiceDescriptor { name: "demo.Echo", methods: &[SAY] }
    }

    fn call(&self, _: MethodId, context: CallContext, message: Bytes) -> ReplyFuture {
        drop(self.0.lock());
        let result = match &message[..] {
            [] => Err(Status::invalid_argument("nothing to say")),
            said => Ok(MessageBuf::copy_from_slice(said, 0)),
        };
        Box::pin(ready(Reply { result, context }))
    }
}

pub(crate) fn builder() -> ServerBuilder {
    Server::builder().service(Echo::default()).listen("auto://127.0.0.1:0")
}

pub(crate) fn start() -> Server {
    builder().protocol(Http::new().pages(true)).measure_latency(true).start().unwrap()
}

pub(crate) fn socket_address(server: &Server) -> SocketAddr {
    server.address().host_port().unwrap().literal().unwrap()
}

/// A call of the method with a `StringValue`.
pub(crate) fn saying(channel: &Channel, text: &str) -> Call<Channel, String, String> {
    let call = Call::new(channel.clone(), MethodName::from_static("demo.Echo", "Say"), text.into());
    call.timeout(Duration::from_secs(20))
}

/// Makes that call, and waits for its answer.
pub(crate) fn say(channel: &Channel, text: &str) -> Result<String, Status> {
    saying(channel, text).blocking().map(|response| response.into_message())
}

pub(crate) fn connect(server: &Server) -> TcpStream {
    let stream = TcpStream::connect(socket_address(server)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    stream
}

/// Sends bytes, and returns everything that the server answers until it closes the connection.
pub(crate) fn ask(server: &Server, request: &str) -> String {
    let mut stream = connect(server);
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Gets a page as `curl` on this host would.
pub(crate) fn get(server: &Server, path: &str) -> String {
    ask(server, &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"))
}
