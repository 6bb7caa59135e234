//! Calls one handler on one port in three ways: with ucrpc's own protocol, with gRPC, and with JSON over HTTP.
//!
//! Your own program needs `ucrpc-http` with the features `grpc` and `json`, and `descriptors(true)` in its `build.rs`.

use std::error::Error;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use ucrpc::{CallContext, Server, Status};
use ucrpc_http::{GrpcChannel, Http};

#[allow(unreachable_pub, reason = "generated code is public")]
mod hello {
    ucrpc::include_proto!("hello");
}
use hello::{
    HelloReply, HelloRequest,
    greeter_client::GreeterClient,
    greeter_server::{Greeter, GreeterServer},
};

struct Hello;

impl Greeter for Hello {
    async fn greet(&self, cx: &mut CallContext, request: HelloRequest) -> Result<HelloReply, Status> {
        Ok(HelloReply { greeting: format!("Hello, {}, over {}!", request.name, cx.protocol()) })
    }
}

/// Does the same as `curl -d JSON ADDRESS/PATH`, and returns the body of the response.
async fn post(address: &str, path: &str, json: &str) -> Result<String, Box<dyn Error>> {
    let headers = format!("host: {address}\r\nconnection: close\r\ncontent-length: {}", json.len());
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\n{json}").as_bytes()).await?;
    let mut response = String::new();
    socket.read_to_string(&mut response).await?;
    Ok(response.split_once("\r\n\r\n").ok_or("the response has no body")?.1.to_owned())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let server = Server::builder().concurrent(true).protocol(Http::new().grpc(true).reflection(true).json(true));
    let server = server.service(GreeterServer::new(Hello)).listen("auto://127.0.0.1:0").start()?;
    let address = format!("127.0.0.1:{}", server.address().host_port().ok_or("the server has no port")?.port);
    let request = HelloRequest { name: "world".into() };

    let native = GreeterClient::connect(&address).await?;
    println!("{}", native.greet(request.clone()).await?.greeting);

    // The same generated client can call any gRPC server through a `GrpcChannel`.
    let grpc = GreeterClient::new(GrpcChannel::connect(&address).await?);
    println!("{}", grpc.greet(request).await?.greeting);

    println!("{}", post(&address, "/hello.Greeter/Greet", r#"{"name": "world"}"#).await?);
    Ok(())
}
