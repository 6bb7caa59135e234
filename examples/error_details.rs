//! Sends typed details with an error, and reads them on the client, over ucrpc's protocol and over gRPC.
//!
//! The details travel as in gRPC's richer error model: a `google.rpc.Status` in the metadata `grpc-status-details-bin`.
//! Your own program needs the crate `prost`, and `ucrpc-http` with its feature `grpc` for gRPC's number of the code.

use std::error::Error;

use prost::{Message, Name};
use ucrpc::{CallContext, Server, Status, prost_types::Any};
use ucrpc_http::{GrpcChannel, GrpcCode, Http};

#[allow(unreachable_pub, reason = "generated code is public")]
mod hello {
    ucrpc::include_proto!("hello");
}
use hello::{
    HelloReply, HelloRequest,
    greeter_client::GreeterClient,
    greeter_server::{Greeter, GreeterServer},
};

/// gRPC carries a binary value only if its key ends in `-bin`.
const DETAILS_KEY: &str = "grpc-status-details-bin";

/// `google.rpc.Status`. These three messages could also be generated from Google's `.proto` files.
#[derive(Clone, PartialEq, Message)]
struct RichStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

/// `google.rpc.BadRequest`, one of the standard details.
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

    fn type_url() -> String {
        format!("type.googleapis.com/{}", Self::full_name())
    }
}

/// Adds a detail to an error that has none yet.
fn with_detail<T: Name>(status: Status, detail: &T) -> Status {
    // Clients of gRPC expect the same code and text here as in the error itself.
    let rich = RichStatus {
        code: GrpcCode::of(&status) as i32,
        message: status.message().to_owned(),
        details: vec![Any { type_url: T::type_url(), value: detail.encode_to_vec() }],
    };
    status.with_metadata(DETAILS_KEY, rich.encode_to_vec())
}

/// Returns the first detail of this type. Errors that do not come from the handler, such as a timeout, have none.
fn detail<T: Name + Default>(status: &Status) -> Option<T> {
    let rich = RichStatus::decode(status.metadata().get_bytes(DETAILS_KEY)?.clone()).ok()?;
    rich.details.iter().find_map(|any| any.to_msg().ok())
}

struct Hello;

impl Greeter for Hello {
    async fn greet(&self, _cx: &mut CallContext, request: HelloRequest) -> Result<HelloReply, Status> {
        if request.name.is_empty() {
            let violation = FieldViolation { field: "name".into(), description: "must not be empty".into() };
            let status = Status::invalid_argument("the request is not valid");
            return Err(with_detail(status, &BadRequest { field_violations: vec![violation] }));
        }
        Ok(HelloReply { greeting: format!("Hello, {}!", request.name) })
    }
}

fn explain(protocol: &str, status: &Status) {
    println!("{protocol}: {status}");
    for violation in detail::<BadRequest>(status).unwrap_or_default().field_violations {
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
