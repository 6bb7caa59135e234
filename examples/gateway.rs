//! Lets clients outside a cluster call the services inside:
//!
//! ```text
//! gateway tcp://0.0.0.0:8000 node1:7200 node2:7200
//! ```
//!
//! It passes on the calls of all services without knowing their messages. Its clients may be brpc's. Inside the cluster,
//! the same calls run over RDMA where the hosts have it.

use std::error::Error;

use bytes::Bytes;
use ucrpc::{
    CallContext, Channel, Server, Service,
    raw::{
        call::{CallOptions, Reply},
        client::{RawCall, RawCaller},
        service::{MethodId, ReplyFuture, ServiceDescriptor},
        wire::MessageBuf,
    },
};

struct Gateway {
    cluster: Channel,
}

impl Service for Gateway {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &ServiceDescriptor { name: "gateway", methods: &[] }
    }

    fn method(&self, _name: &str) -> Option<MethodId> {
        Some(MethodId::DYNAMIC)
    }

    fn call(&self, _: MethodId, mut cx: CallContext, message: Bytes) -> ReplyFuture {
        let mut options = CallOptions::default();
        options.deadline = cx.deadline();
        options.metadata = cx.metadata().clone();
        options.attachment = cx.take_attachment().into();
        let method = cx.method().clone();
        let message = MessageBuf::copy_from_slice(&message, method.service.len() + method.method.len());
        // If the client cancels its call, this future is dropped, and the call inside is cancelled, too.
        let call = self.cluster.call(RawCall { method, message, options });
        Box::pin(async move {
            let result = call.await.map(|response| {
                cx.set_attachment(response.attachment);
                cx.response.metadata = response.metadata;
                MessageBuf::copy_from_slice(&response.message, 0)
            });
            Reply { result, context: cx }
        })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(outside), Some(first)) = (arguments.next(), arguments.next()) else {
        return Err("usage: gateway ADDRESS SERVER...".into());
    };
    let cluster = arguments.fold(Channel::builder(first), |channel, server| channel.address(server)).connect_lazy()?;
    let server = Server::builder().concurrent(true).fallback(Gateway { cluster }).listen(outside).start()?;
    println!("listening {}", server.address());
    tokio::signal::ctrl_c().await?;
    server.shutdown(std::time::Duration::from_secs(10)).await;
    Ok(())
}
