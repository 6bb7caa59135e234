//! A service with many methods, and a caller that uses some of them in turn.

use ucrpc::{
    Bytes, Call, CallContext, Channel, DispatcherConfig, LocalDispatcher, Service, WaitPolicy,
    raw::{
        call::{MethodName, Reply},
        service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor},
        wire::MessageBuf,
    },
};

use crate::{
    counting::{CALLS, counted},
    program::{self, Shape},
};

const SERVICE: &str = "ucrpc.program.Volumes";

struct Wide(&'static ServiceDescriptor);

impl Service for Wide {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        self.0
    }

    fn call(&self, _: MethodId, context: CallContext, message: Bytes) -> ReplyFuture {
        Box::pin(std::future::ready(Reply { result: Ok(MessageBuf::copy_from_slice(&message, 0)), context }))
    }
}

/// Calls `count` methods in turn, with the server on the same thread, and ends the process.
pub(crate) fn run(transport: &str, count: usize, payload: &Bytes) -> ! {
    let names = (0..count).map(|number| &*format!("Describe{number:03}").leak());
    let methods = names.map(|name| MethodDescriptor { name, client_streaming: false, server_streaming: false });
    let methods: &[_] = methods.collect::<Vec<_>>().leak();
    let service = Wide(Box::leak(Box::new(ServiceDescriptor { name: SERVICE, methods })));

    let local = LocalDispatcher::new(DispatcherConfig::default().wait(WaitPolicy::Busy)).expect("a dispatcher");
    let on = local.handle();
    local.block_on(async {
        let server = program::listen(Shape::Bare, transport).service(service).on(&on).start().expect("a server");
        let channel = Channel::builder(server.address()).on(&on).connect().await.expect("the channel connects");
        program::wait_for_transport(&channel, transport, Some(&on)).await;

        let make_calls = async |calls| {
            for method in methods.iter().cycle().take(calls) {
                let name = MethodName::from_static(SERVICE, method.name);
                Call::<_, Bytes, Bytes>::new(channel.clone(), name, payload.clone()).await.expect("the call succeeds");
            }
        };
        make_calls(CALLS / 2).await;
        counted(make_calls(CALLS)).await;
        std::process::exit(0)
    })
}
