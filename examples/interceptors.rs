//! Adds metadata in a client interceptor, checks it in a server interceptor, and passes the result to the handler.

use ucrpc::{
    CallContext, Channel, ClientInterceptor, Server, ServerInterceptor, Status,
    raw::{
        call::{RawResponse, Reply},
        client::RawCall,
    },
};

#[allow(unreachable_pub, reason = "generated code is public")]
mod hello {
    ucrpc::include_proto!("hello");
}
use hello::{
    HelloReply, HelloRequest,
    greeter_client::GreeterClient,
    greeter_server::{Greeter, GreeterServer},
};

/// Sends a language with each call, and prints how the call ended.
struct Speak(&'static str);

impl ClientInterceptor for Speak {
    fn request(&self, call: &mut RawCall) -> Result<(), Status> {
        call.options.metadata.insert("language", self.0).map_err(|error| Status::invalid_argument(error.to_string()))
    }

    fn response(&self, result: &mut Result<RawResponse, Status>) {
        match result {
            Ok(response) => println!("{}: served by {}", self.0, response.metadata.get("server").unwrap_or("?")),
            Err(status) => println!("{}: {status}", self.0),
        }
    }
}

/// The value that the server's interceptor leaves for the handler.
struct Salutation(&'static str);

/// Refuses calls in unknown languages, and adds the server's name to each response.
struct Translate;

impl ServerInterceptor for Translate {
    fn request(&self, cx: &mut CallContext) -> Result<(), Status> {
        let salutation = match cx.metadata().get("language") {
            Some("en") => Salutation("Hello"),
            Some("fr") => Salutation("Bonjour"),
            _ => return Err(Status::invalid_argument("unknown language")),
        };
        cx.extensions_mut().insert(salutation);
        Ok(())
    }

    fn reply(&self, reply: &mut Reply) {
        reply.context.response.metadata.insert("server", "node7").expect("the entry is short");
    }
}

struct Hello;

impl Greeter for Hello {
    async fn greet(&self, cx: &mut CallContext, request: HelloRequest) -> Result<HelloReply, Status> {
        let Salutation(word) = cx.extensions().get().ok_or_else(|| Status::internal("the interceptor is missing"))?;
        Ok(HelloReply { greeting: format!("{word}, {}!", request.name) })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let server = Server::builder().concurrent(true).interceptor(Translate).service(GreeterServer::new(Hello));
    let server = server.listen("auto://127.0.0.1:0").start()?;

    for language in ["fr", "la"] {
        let channel = Channel::builder(server.address()).interceptor(Speak(language)).connect().await?;
        if let Ok(reply) = GreeterClient::new(channel).greet(HelloRequest { name: "Ada".into() }).await {
            println!("{}", reply.greeting);
        }
    }
    Ok(())
}
