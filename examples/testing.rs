//! Tests a service in three ways: by calling its handler, through a channel in memory, and with tokio's clock paused.
//!
//! `cargo test --example testing` runs the tests.

use std::time::Duration;

use ucrpc::{CallContext, Server, Status, testing};

#[allow(unreachable_pub, reason = "generated code is public")]
mod hello {
    ucrpc::include_proto!("hello");
}
use hello::{
    HelloReply, HelloRequest,
    greeter_client::GreeterClient,
    greeter_server::{Greeter, GreeterServer},
};

/// A greeter that waits before it answers.
#[derive(Default)]
struct Hello {
    delay: Duration,
}

impl Greeter for Hello {
    async fn greet(&self, cx: &mut CallContext, request: HelloRequest) -> Result<HelloReply, Status> {
        if request.name.is_empty() {
            return Err(Status::invalid_argument("the name is empty"));
        }
        tokio::time::sleep(self.delay).await;
        let salutation = cx.metadata().get("salutation").unwrap_or("Hello");
        Ok(HelloReply { greeting: format!("{salutation}, {}!", request.name) })
    }
}

/// Serves `hello` inside this process, without a port. Keep the server, because dropping it stops it.
fn start(hello: Hello) -> (Server, GreeterClient) {
    let server = Server::builder().service(GreeterServer::new(hello));
    let (server, channel) = testing::pair(server, |channel| channel).expect("the settings are valid");
    (server, GreeterClient::new(channel))
}

fn ada() -> HelloRequest {
    HelloRequest { name: "Ada".into() }
}

#[tokio::main]
async fn main() -> Result<(), Status> {
    let (_server, client) = start(Hello::default());
    let reply = client.greet(ada()).await?;
    println!("{} ({})", reply.greeting, reply.stats().transport);
    Ok(())
}

#[cfg(test)]
mod tests {
    use ucrpc::Code;

    use super::*;

    #[tokio::test]
    async fn the_handler_uses_the_salutation_in_the_metadata() {
        let mut cx = CallContext::default().with_metadata("salutation", "Hi");
        let reply = Hello::default().greet(&mut cx, ada()).await.unwrap();
        assert_eq!(reply.greeting, "Hi, Ada!");
    }

    #[tokio::test]
    async fn the_client_gets_the_error_of_the_handler() {
        let (_server, client) = start(Hello::default());
        let status = client.greet(HelloRequest::default()).await.unwrap_err();
        assert_eq!(status, Status::invalid_argument("the name is empty"));
    }

    /// The clock is paused, so this test does not take a minute.
    #[tokio::test(start_paused = true)]
    async fn a_slow_call_times_out() {
        let (_server, client) = start(Hello { delay: Duration::from_secs(3600) });
        let status = client.greet(ada()).timeout(Duration::from_secs(60)).await.unwrap_err();
        assert_eq!(status.code(), Code::ERPCTIMEDOUT);
    }
}
