//! Starts a server and calls it once. The service is in `proto/hello.proto`.

use ucrpc::{CallContext, Server, Status};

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
    async fn greet(&self, _cx: &mut CallContext, request: HelloRequest) -> Result<HelloReply, Status> {
        Ok(HelloReply { greeting: format!("Hello, {}!", request.name) })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // With port 0, the system chooses a free port. The server runs until it is dropped.
    let server =
        Server::builder().concurrent(true).service(GreeterServer::new(Hello)).listen("auto://127.0.0.1:0").start()?;

    let client = GreeterClient::connect(server.address()).await?;
    let reply = client.greet(HelloRequest { name: "world".into() }).await?;
    println!("{}", reply.greeting);
    Ok(())
}
