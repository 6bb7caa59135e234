// The services that the examples in the API documentation include.
//
// This crate must not depend on the generator or on `ucrpc`, which depend on it. So `codegen/tests/snapshot.rs` writes `hello.rs` and
// `words.rs` from the files in `examples/proto`, and fails when they are out of date.

include!("hello.rs");
include!("words.rs");

pub use self::{
    greeter_client::*,
    greeter_server::{Greeter, GreeterServer},
};
pub use self::{
    words_client::*,
    words_server::{Words, WordsServer},
};

/// Greets each caller by name.
pub struct Hello;

impl Greeter for Hello {
    async fn greet(
        &self,
        _: &mut ucrpc_rpc::CallContext,
        request: HelloRequest,
    ) -> Result<HelloReply, ucrpc_rpc::Status> {
        Ok(HelloReply { greeting: format!("Hello, {}!", request.name) })
    }
}

/// Starts a server within this process.
pub fn start(service: impl ucrpc_rpc::Service) -> ucrpc_rpc::Server {
    ucrpc_rpc::Server::builder().service(service).listen(ucrpc_rpc::testing::address()).start().unwrap()
}
