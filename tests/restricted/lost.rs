//! A short `TCP_INFO` is enough to notice a lost host.

use std::{net::TcpListener, thread};

use testkit::echo::{EchoClient, EchoRequest};
use ucrpc::{Channel, Code};

use crate::{PATIENCE, system::System};

pub fn a_host_that_is_lost_during_a_call_does_not_count_as_paused(_: System) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    let client = EchoClient::new(Channel::builder(address).timeout(PATIENCE).connect_lazy().unwrap());

    thread::scope(|scope| {
        let call = || client.echo(EchoRequest::default()).blocking().unwrap_err();
        let first = scope.spawn(call);
        let (host, _) = listener.accept().unwrap();
        host.peek(&mut [0]).unwrap();
        testkit::relay::lose_packets(&host);

        // While this request is under way, the kernel's keepalive does nothing.
        scope.spawn(call);
        let status = first.join().unwrap();
        assert_eq!(status.code(), Code::ETIMEDOUT, "{status}");
        drop(listener);
    });
}
