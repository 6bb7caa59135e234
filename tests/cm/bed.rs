//! This suite's part of the test bed: its backends, pairs of connections, and a process that echoes.

use bytes::Bytes;
use testkit::{
    backends::{Backend, UCX, UCX_TCP},
    bed::Bed,
    block_on::block_on,
    child::Peer,
};
use ucrpc::transport::{
    Address, Connection, ConnectionConfig, Dispatcher, DispatcherConfig, Frame, ListenConfig, Listener, Transport,
};

const CM: Backend = Backend { name: "ucx-cm-all", listen: "ucx+cm://127.0.0.1:0", lane: "cm", ..UCX };

/// They differ only in the environment, which the process of a case has from its start. So each case can use [`CM`].
pub(super) const BACKENDS: &[Backend] = &[Backend { name: "ucx-cm-tcp", environment: UCX_TCP.environment, ..CM }, CM];

pub(super) fn dispatcher(name: &str) -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default().name(name.to_owned())).unwrap()
}

pub(super) fn new_bed() -> Bed {
    Bed::spawn(&CM, DispatcherConfig::default(), DispatcherConfig::default())
}

/// For cases that open a connection after another one has ended. A UCX with assertions may abort if two workers of a
/// process reuse a descriptor of its connection manager (`async.c:643`, see `ucx-sys/bindings.md`).
pub(super) fn on_one_dispatcher() -> Bed {
    let both = dispatcher("both");
    Bed { backend: &CM, server: both.clone(), client: both, config: DispatcherConfig::default(), tls: None }
}

/// Unlike [`Bed::pair`], these keep the default deadlines, and check that the connection manager has opened them.
pub(super) fn pair(bed: &Bed) -> (Connection, Connection) {
    pair_with(bed, ConnectionConfig::default(), ConnectionConfig::default())
}

pub(super) fn pair_with(bed: &Bed, client: ConnectionConfig, server: ConnectionConfig) -> (Connection, Connection) {
    let mut listener = bed.listen(ListenConfig::default().connection(server));
    pair_on(bed, &mut listener, client)
}

pub(super) fn pair_on(bed: &Bed, listener: &mut Listener, client: ConnectionConfig) -> (Connection, Connection) {
    let client = bed.client.connect(listener.local_address(), client).blocking().unwrap();
    let server = listener.blocking_accept().unwrap();
    for end in [&client, &server] {
        let transport = end.transport().unwrap();
        std::assert_matches!(transport, Transport::Ucx(lanes) if lanes.contains(CM.lane), "{transport}");
        assert!(end.info().unwrap().peer.is_some_and(|peer| peer.ip().is_loopback()));
    }
    (client, server)
}

pub(super) fn any_port() -> Address {
    CM.address()
}

pub(super) fn exchange(from: &Connection, to: &mut Connection, head: Bytes, body: impl Into<ucrpc::transport::Body>) {
    let body = body.into();
    let len = head.len() + body.len() as usize;
    let sum = match &body {
        ucrpc::transport::Body::Segments(segments) => {
            segments.iter().fold(crc32c::crc32c(&head), |sum, s| crc32c::crc32c_append(sum, s))
        }
        ucrpc::transport::Body::Bytes(bytes) => crc32c::crc32c_append(crc32c::crc32c(&head), bytes),
        _ => crc32c::crc32c(&head),
    };
    block_on(from.send(Frame::new(head, body))).unwrap();
    let got = to.blocking_recv().unwrap();
    assert!(got.body.is_empty());
    assert_eq!((got.head.len(), crc32c::crc32c(&got.head)), (len, sum));
}

/// Another process that listens, accepts one connection and echoes.
pub(super) fn peer() {
    let dispatcher = dispatcher("peer");
    let mut listener = dispatcher.listen(any_port(), ListenConfig::default()).unwrap();
    println!("listening on {}", listener.local_address());
    let mut connection = listener.blocking_accept().unwrap();
    while let Ok(frame) = connection.blocking_recv() {
        let _ = connection.try_send(frame);
    }
}

/// Starts a [`peer`], and returns it with its address.
pub(super) fn start_peer() -> (Peer, Address) {
    let mut peer = Peer::start(CM.name, "peer");
    let address = peer.read_address().parse().unwrap();
    (peer, address)
}
