//! Sends typed details with an error, and reads them on the client, over ucrpc's protocol and over gRPC.
//!
//! The details travel as in gRPC's richer error model: a `google.rpc.Status` in the metadata `grpc-status-details-bin`.

use std::error::Error;

use prost::{Message, Name};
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

/// `google.rpc.BadRequest`, one of the standard details. It could also be generated from Google's `.proto` files.
#[derive(Clone, PartialEq, Message)]
struct BadRequest {
    #[prost(message, repeated, tag = "1")]
    field_violations: Vec<FieldViolation>,
}

#[derive(Clone, PartialEq, Message)]
struct FieldViolation {
    #[prost(string, tag = "1")]
    field: String,
    #[prost(string, tag = "2")]
    description: String,
}

/// The name tells the receiver which type a detail has.
impl Name for BadRequest {
    const NAME: &str = "BadRequest";
    const PACKAGE: &str = "google.rpc";
}

struct Hello;

impl Greeter for Hello {
    async fn greet(&self, _cx: &mut CallContext, request: HelloRequest) -> Result<HelloReply, Status> {
        if request.name.is_empty() {
            let violation = FieldViolation { field: "name".into(), description: "must not be empty".into() };
            let status = Status::invalid_argument("the request is not valid");
            return Err(status.with_detail(&BadRequest { field_violations: vec![violation] }));
        }
        Ok(HelloReply { greeting: format!("Hello, {}!", request.name) })
    }
}

fn explain(protocol: &str, status: &Status) {
    println!("{protocol}: {status}");
    for violation in status.detail::<BadRequest>().unwrap_or_default().field_violations {
        println!("  {} {}", violation.field, violation.description);
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let server = Server::builder().concurrent(true).service(GreeterServer::new(Hello)).protocol(Http::new().grpc(true));
    let server = server.listen("auto://127.0.0.1:0").start()?;

    let client = GreeterClient::connect(server.address()).await?;
    explain("ucrpc", &client.greet(HelloRequest::default()).await.expect_err("the name is empty"));

    let port = server.address().host_port().ok_or("the server has no port")?.port;
    let client = GreeterClient::new(GrpcChannel::connect(&format!("127.0.0.1:{port}")).await?);
    explain("grpc", &client.greet(HelloRequest::default()).await.expect_err("the name is empty"));
    Ok(())
}
