//! A refused optimisation never stops a program.

use testkit::echo::{EchoClient, EchoRequest, EchoServer, Service, Way};
use ucrpc::{Bytes, Channel, Dispatcher, Server, ServerBuilder, SharedBuf, transport::DispatcherConfig};

use crate::{PATIENCE, system::System};

/// Starts a server and lets it echo `bytes`. Returns why the connection has fallen back to TCP, if it has.
fn echo(server: ServerBuilder, bytes: &Bytes) -> Option<String> {
    let service = EchoServer::new(Service::new(Way::Inline).0);
    let server = server.service(service).listen("auto://127.0.0.1:0").start().unwrap();
    let client = EchoClient::new(Channel::builder(server.address()).timeout(PATIENCE).connect_lazy().unwrap());
    // An earlier call would take an interim connection over TCP.
    ucrpc::transport::park_on(client.caller().connected()).unwrap();

    let reply = client.echo(EchoRequest::default()).attachment(bytes.clone()).blocking().unwrap();
    assert!(reply.attachment() == bytes, "other bytes came back");
    client.caller().connection_infos()[0].fallback_reason.as_ref().map(ToString::to_string)
}

pub fn a_server_with_background_work_starts(_: System) {
    echo(Server::builder().measure_latency(true), &"bytes".into());
}

pub fn a_dispatcher_runs_without_its_cpu_and_priority(_: System) {
    let config = DispatcherConfig::default().pin(Some(measure::allowed_cpus()[0])).nice(5);
    echo(Server::builder().on(Dispatcher::spawn(config).unwrap()), &"bytes".into());
}

pub fn the_fallback_names_the_kernel_that_it_needs(_: System) {
    let reason = echo(Server::builder(), &"bytes".into()).expect("a fallback");
    assert!(reason.contains("Linux 5.1"), "{reason}");
}

pub fn a_shared_buffer_is_sent_without_shared_memory(_: System) {
    for len in [0, 1, (3 << 20) + 1] {
        let mut buffer = SharedBuf::new(len).unwrap();
        assert!(*buffer == vec![0; len]);
        buffer.fill(9);

        let bytes = buffer.freeze().unwrap();
        assert!(bytes == vec![9; len]);
        assert!(echo(Server::builder(), &bytes).is_some());
    }
}
