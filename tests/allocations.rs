//! How often a small call allocates. The counter is part of the allocator, so this program has no other tests.

use allocation_counter::measure;
use bytes::Bytes;
use ucrpc::{CallContext, Channel, LocalDispatcher, Server, Status, WaitPolicy};

mod proto {
    #![allow(unreachable_pub, reason = "generated code is public, whatever includes it")]
    ucrpc::include_proto!("ucrpc.example");
}

use proto::echo_client::EchoClient;
use proto::echo_server::{Echo, EchoServer};
use proto::{EchoRequest, EchoResponse};

const CALLS: u64 = 1000;

struct Service;

impl Echo for Service {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let attachment = context.take_attachment();
        context.set_attachment(attachment);
        Ok(EchoResponse { payload: request.payload })
    }
}

#[test]
fn a_small_call_allocates_nothing() {
    let config = ucrpc::DispatcherConfig::default().ucx(false).wait(WaitPolicy::Busy);
    let local = LocalDispatcher::new(config).unwrap();
    let on = local.handle();
    let server = Server::builder().service(EchoServer::new(Service)).on(&on).listen("mem://allocations").start();
    let server = server.unwrap();
    let channel = Channel::builder(server.address()).on(&on).connect_lazy().unwrap();
    let client = EchoClient::new(channel);
    let calls = || {
        local.block_on(async {
            for call in 0..CALLS {
                let payload = Bytes::from_static(b"hello");
                let mut echo = client.echo(EchoRequest { payload, ..EchoRequest::default() });
                if call % 2 == 0 {
                    echo = echo.metadata("tenant", "acme").metadata("token", &[b't'; 200][..]);
                }
                echo.await.unwrap();
            }
        });
    };
    // The first calls also make what later ones use again.
    calls();
    let counted = measure(calls).count_total;
    // A frame that is kept keeps its chunk of memory, so a few chunks are new.
    assert!(counted < CALLS / 10, "{counted} allocations for {CALLS} calls");
}
