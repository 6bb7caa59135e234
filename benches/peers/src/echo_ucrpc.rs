//! Echo over ucrpc, with the program of `benches/instructions`.

use ucrpc::Dispatcher;

use crate::program::{self, Caller, Shape};

pub(crate) async fn serve(shape: Shape, transport: &str, on: Option<&Dispatcher>) {
    let server = program::serve(shape, transport, on);
    println!("{}", server.address());
    server.stopped().await;
}

impl crate::echo::Echo for Caller {
    async fn echo(&mut self, payload: bytes::Bytes) -> usize {
        Caller::echo(self, payload).await.expect("a response")
    }
}
