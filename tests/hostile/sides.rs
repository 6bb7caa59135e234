//! Peers that guess, replay and hoard the tokens of side connections. Their messages are written from `docs/internals/wire-format.md`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use testkit::{certs::Authority, wait::eventually};
use ucrpc::raw::__private::PrpcFramer;
use ucrpc::raw::__private::force_flows;
use ucrpc::raw::client::RawCaller;
use ucrpc::raw::{
    __private::wire::{RequestMeta, RpcMeta, Signal, Step, parse},
    wire::{Limits, MessageBuf},
};
use ucrpc::transport::{Connection, ConnectionConfig, Frame};
use ucrpc::{Channel, Dispatcher, DispatcherConfig, Server, ServerBuilder, Status, Tls};
use ucrpc_transport::__private::as_side;

use crate::bed::{Closures, DESCRIPTOR, call, is_alone, reply};

const OFFER: u32 = 1;
const JOIN: u32 = 2;
const JOINED: u32 = 3;
const MORE: u32 = 4;
const FENCE: u32 = 5;
const PASSED: u32 = 6;
const STOP: u32 = 7;
const ALIVE: u32 = 9;
const FLOWS: u32 = 13;

const MIB: usize = 1 << 20;

#[derive(Clone, PartialEq, Message)]
struct Control {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint64, tag = "2")]
    side: u64,
    #[prost(uint64, tag = "3")]
    count: u64,
    #[prost(bytes = "vec", tag = "4")]
    token: Vec<u8>,
    #[prost(bool, tag = "5")]
    flag: bool,
}

impl Control {
    fn of(kind: u32) -> Self {
        Self { kind, ..Self::default() }
    }

    fn frame(&self) -> Bytes {
        let meta = RpcMeta { signal: Signal::Hello, ..RpcMeta::default() };
        MessageBuf::encode(self, 0).into_head(&meta, 0, &Limits::DEFAULT).unwrap().bytes
    }
}

fn request(method: &str, attachment: usize, credentials: &[u8]) -> Frame {
    let request = Some(RequestMeta { service_name: DESCRIPTOR.name, method_name: method, ..RequestMeta::default() });
    let authentication_data = Some(credentials);
    let meta = RpcMeta { request, correlation_id: 7, signal: Signal::Hello, authentication_data, ..RpcMeta::default() };
    let head = MessageBuf::with_capacity(0, 100).into_head(&meta, attachment, &Limits::DEFAULT).unwrap();
    Frame::new(head.bytes, vec![1; attachment])
}

/// A concurrent server, and a dispatcher for peers that speak its protocol by hand.
struct ConcurrentServer {
    server: Server,
    on: Dispatcher,
    /// How many handlers have made a response of 2 MiB.
    downloads: Arc<AtomicUsize>,
}

impl ConcurrentServer {
    fn new(settings: impl FnOnce(ServerBuilder) -> ServerBuilder) -> Self {
        let (downloads, block) = (Arc::<AtomicUsize>::default(), Bytes::from(vec![7; 2 * MIB]));
        let count = downloads.clone();
        let service = Closures::default().with("first", move |mut context, _| {
            count.fetch_add(1, SeqCst);
            context.set_attachment(block.clone());
            reply(context, b"")
        });
        let server = settings(Server::builder().service(service).concurrent(true)).listen("tcp://127.0.0.1:0");
        Self { server: server.start().unwrap(), on: Dispatcher::spawn(DispatcherConfig::default()).unwrap(), downloads }
    }

    fn connect(&self, mut config: ConnectionConfig) -> Connection {
        config.framers.push(Arc::new(PrpcFramer::default()));
        self.on.connect(self.server.address(), config).into_connection()
    }

    /// A main connection, and the offer that its large request has caused.
    fn offered(&self, config: ConnectionConfig) -> (Connection, Control) {
        let mut main = self.connect(config);
        main.blocking_send(request("echo", MIB, b"key")).unwrap();
        let offer = expect(&mut main, OFFER);
        assert!(!offer.flag, "a client of release 0.1.7 would keep its frames, and wait for receipts");
        (main, offer)
    }

    fn join(&self, config: ConnectionConfig, token: &[u8]) -> Connection {
        let side = self.connect(as_side(config));
        _ = side.blocking_send(Control { token: token.to_vec(), ..Control::of(JOIN) }.frame());
        side
    }

    /// Checks that a side connection with this token is closed, and that its request starts no handler.
    fn is_refused(&self, config: ConnectionConfig, token: &[u8]) {
        let (before, mut side) = (self.server.stats(), self.join(config, token));
        _ = side.blocking_send(request("first", 0, b"key"));
        assert!(side.blocking_recv().is_err());
        let after = self.server.stats();
        assert_eq!(after.refused_side_connections, before.refused_side_connections + 1);
        assert_eq!((after.side_connections, self.downloads.load(SeqCst)), (before.side_connections, 0));
    }

    fn check_others(&self) {
        let channel = Channel::builder(self.server.address()).timeout(Duration::from_secs(60)).connect_lazy().unwrap();
        assert_eq!(call(&channel, "echo", b"after"), Ok(Bytes::from_static(b"after")));
    }
}

/// The next control message, or `None` for a response.
fn next(connection: &mut Connection) -> Option<Control> {
    let frame = connection.blocking_recv().unwrap();
    let Ok(Step::Prpc(prpc)) = parse(&frame.head, &Limits::DEFAULT) else { panic!("{frame:?}") };
    let is_control = prpc.meta.response.is_none() && prpc.meta.correlation_id == 0;
    match is_control.then(|| Control::decode(&frame.head[prpc.layout.message_at()..]).unwrap()) {
        Some(Control { kind: ALIVE | FLOWS, .. }) => next(connection),
        other => other,
    }
}

fn expect(connection: &mut Connection, kind: u32) -> Control {
    let control = std::iter::repeat_with(|| next(connection)).flatten().next().unwrap();
    assert_eq!(control.kind, kind);
    control
}

/// Checks that the server has nothing else to say before it passes a fence.
fn is_silent(main: &mut Connection) {
    for count in 1..=2 {
        main.blocking_send(Control { count, ..Control::of(FENCE) }.frame()).unwrap();
        assert_eq!(expect(main, PASSED).count, count);
    }
}

#[test]
fn a_token_works_once_and_cannot_be_guessed() {
    let (bed, plain) = (ConcurrentServer::new(|server| server), ConnectionConfig::default);
    let (mut main, offer) = bed.offered(plain());
    for bit in [0, 63, 127] {
        let mut guess = offer.token.clone();
        guess[bit / 8] ^= 1 << (bit % 8);
        bed.is_refused(plain(), &guess);
    }
    bed.is_refused(plain(), &offer.token[..15]);
    let mut side = bed.join(plain(), &offer.token);
    assert_eq!(expect(&mut main, JOINED).side, offer.side);
    bed.is_refused(plain(), &offer.token);

    let (gone, old) = bed.offered(plain());
    assert_ne!(old.token, offer.token);
    drop(gone);
    eventually("its connection has closed", || bed.server.connection_infos().len() == 1);
    bed.is_refused(plain(), &old.token);

    side.blocking_send(request("first", 0, b"")).unwrap();
    // On a busy machine, keepalives come first.
    let mut frames = std::iter::repeat_with(|| side.blocking_recv().unwrap());
    assert!(frames.find(|frame| frame.head != Control::of(ALIVE).frame()).unwrap().len() > 2 * MIB as u64);
}

#[test]
fn a_stolen_token_is_useless_from_another_host_or_with_another_certificate() {
    let authority = Authority::new("test");
    let tls = |name| {
        let own = authority.issue(&[name]);
        Tls::from_pem(&own.certificate, &own.key).unwrap().trust_pem(authority.pem()).unwrap()
    };
    let bed = ConcurrentServer::new(|server| server.tls(tls("server").also_plain(true)));
    let owner = ConnectionConfig::default().tls(tls("owner"));
    let (mut main, offer) = bed.offered(owner.clone());
    bed.is_refused(ConnectionConfig::default().tls(tls("thief")), &offer.token);
    bed.is_refused(ConnectionConfig::default(), &offer.token);
    let mut elsewhere = owner.clone();
    elsewhere.sockets = Some(Arc::new(|_| {
        let socket = rustix::net::socket(rustix::net::AddressFamily::INET, rustix::net::SocketType::STREAM, None)?;
        rustix::net::bind(&socket, &SocketAddr::from(([127, 0, 0, 2], 0)))?;
        Ok(socket)
    }));
    bed.is_refused(elsewhere, &offer.token);
    let _side = bed.join(owner, &offer.token);
    expect(&mut main, JOINED);
}

#[test]
fn a_renewed_certificate_joins_only_if_it_has_a_name() {
    let authority = Authority::new("test");
    let tls = |has_names: bool| {
        let own = authority.issue_with(&["owner"], |params| {
            if !has_names {
                params.subject_alt_names.retain(|name| matches!(name, rcgen::SanType::IpAddress(_)));
                params.distinguished_name = rcgen::DistinguishedName::new();
            }
        });
        Tls::from_pem(&own.certificate, &own.key).unwrap().trust_pem(authority.pem()).unwrap()
    };
    let renewed = |has_names| ConnectionConfig::default().tls(tls(has_names));
    let bed = ConcurrentServer::new(|server| server.tls(tls(true)));

    let (_nameless, offer) = bed.offered(renewed(false));
    bed.is_refused(renewed(false), &offer.token);

    let (mut main, offer) = bed.offered(renewed(true));
    let _side = bed.join(renewed(true), &offer.token);
    expect(&mut main, JOINED);
}

#[test]
fn a_client_gets_one_token_at_a_time_and_four_side_connections() {
    let bed = ConcurrentServer::new(|server| server);
    let (mut main, mut offer) = bed.offered(ConnectionConfig::default());
    let beg = |main: &Connection| {
        for _ in 0..20 {
            main.blocking_send(Control::of(MORE).frame()).unwrap();
            main.blocking_send(request("echo", 200_000, b"")).unwrap();
        }
    };
    beg(&main);
    is_silent(&mut main);
    let mut sides = Vec::new();
    loop {
        sides.push(bed.join(ConnectionConfig::default(), &offer.token));
        expect(&mut main, JOINED);
        beg(&main);
        if sides.len() == 4 {
            break;
        }
        offer = expect(&mut main, OFFER);
    }
    is_silent(&mut main);
    assert_eq!(bed.server.stats().side_connections, 4);
    drop(main);
    for side in &mut sides {
        // The server sends these after half a second.
        while let Ok(frame) = side.blocking_recv() {
            assert_eq!(frame.head, Control::of(ALIVE).frame());
        }
    }
    eventually("they are gone", || bed.server.stats().side_connections == 0);
}

#[test]
fn a_client_that_is_not_let_in_gets_no_token_and_cannot_stay() {
    let bed = ConcurrentServer::new(|server| server.authenticate(|_| Err::<(), _>(Status::unauthenticated("no"))));
    let mut main = bed.connect(ConnectionConfig::default());
    main.blocking_send(request("echo", MIB, b"wrong")).unwrap();
    assert!(next(&mut main).is_none());

    let last = main.blocking_recv().unwrap();
    assert!(matches!(parse(&last.head, &Limits::DEFAULT), Ok(Step::Prpc(it)) if it.meta.signal == Signal::GoAway));
    assert!(main.blocking_recv().is_err());
}

#[test]
fn side_connections_that_show_no_token_are_closed() {
    let bed = ConcurrentServer::new(|server| server);
    let silent_after = |first: &[u8]| {
        let mut socket = TcpStream::connect(bed.server.address().host_port().unwrap().literal().unwrap()).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        socket.write_all(first).unwrap();
        socket
    };
    for mut socket in [silent_after(b"UCRSUCRS"), silent_after(b"UCRSPRPC"), silent_after(b"UCRSGET / HTTP/1.1\r\n")] {
        let end = socket.read(&mut [0]).map_err(|error| error.kind());
        std::assert_matches!(end, Ok(0) | Err(std::io::ErrorKind::ConnectionReset));
    }
    bed.check_others();
}

#[test]
fn a_client_that_claims_lost_frames_loses_only_its_own_connection() {
    let bed = ConcurrentServer::new(|server| server);
    let (mut main, offer) = bed.offered(ConnectionConfig::default());
    let side = bed.join(ConnectionConfig::default(), &offer.token);
    expect(&mut main, JOINED);
    main.blocking_send(Control { side: offer.side, count: u64::MAX, ..Control::of(STOP) }.frame()).unwrap();
    side.abort();
    while main.blocking_recv().is_ok() {}
    bed.check_others();
}

/// The server's share for one client is the same, whichever connection its responses wait for.
#[test]
fn a_client_that_reads_nothing_gets_no_more_memory_through_a_side_connection() {
    const LIMIT: usize = 64 * MIB;
    let made = |has_side: bool| {
        let bed = ConcurrentServer::new(|server| server.max_running_bytes(LIMIT as u64));
        let unread = || ConnectionConfig::default().recv_window_bytes(1).recv_window_frames(4);
        let (mut main, offer) = bed.offered(unread());
        let side = has_side.then(|| bed.join(unread(), &offer.token));
        side.iter().for_each(|_| drop(expect(&mut main, JOINED)));
        for connection in side.iter().chain([&main]) {
            (0..500).for_each(|_| connection.blocking_send(request("first", 0, b"")).unwrap());
        }
        eventually("the handlers have begun", || bed.downloads.load(SeqCst) > 8);
        bed.check_others();
        std::thread::sleep(Duration::from_millis(500));
        bed.downloads.load(SeqCst)
    };
    // The transport's queue and the sockets take 32 MiB at most, and one turn starts 32 handlers.
    let most = (LIMIT / 2 + 32 * MIB) / (2 * MIB) + 32;
    let (one, two) = (made(false), made(true));
    assert!(one <= most && two <= most, "{one} responses through one connection, and {two} through two");
}

/// The side connections never get an answer, so each of them stays for as long as the client waits for one.
#[test]
fn a_server_cannot_make_a_client_open_more_than_four() {
    if !is_alone() {
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let channel = Channel::builder(format!("tcp://{}", listener.local_addr().unwrap())).connect_lazy().unwrap();
    channel.block_on(channel.connected()).unwrap();
    let (mut main, mut sides) = (listener.accept().unwrap().0, Vec::new());
    listener.set_nonblocking(true).unwrap();
    let mut offer = (1..).map(|side| Control { side, token: vec![1; 16], ..Control::of(OFFER) }.frame());
    let mut flood = || {
        main.write_all(&offer.next().unwrap()).unwrap();
        sides.extend(listener.accept());
        sides.len()
    };
    eventually("the client has dialled four times", || flood() >= 4);
    for _ in 0..300 {
        std::thread::sleep(Duration::from_millis(1));
        assert_eq!(flood(), 4);
    }
}

/// A main connection that has asked for so many flows, and the ones that it may have.
fn with_flows(bed: &ConcurrentServer, count: u64) -> (Connection, Vec<Connection>) {
    let (mut main, first) = bed.offered(ConnectionConfig::default());
    main.blocking_send(Control { count, ..Control::of(FLOWS) }.frame()).unwrap();

    let (mut first, mut flows) = (Some(first), Vec::new());
    for _ in 0..count.min(16) {
        let offer = first.take().unwrap_or_else(|| expect(&mut main, OFFER));
        flows.push(bed.join(ConnectionConfig::default(), &offer.token));
        expect(&mut main, JOINED);
    }
    is_silent(&mut main);
    (main, flows)
}

/// A message for an unknown stream, whose turn has 283 bytes.
fn in_turn(start: u64) -> Vec<u8> {
    [b"STRM\0\0\0\x0f\0\0\0\x0e\xe1\x7f", &start.to_le_bytes()[..], b"\x08\x01\x18\x03!"].concat()
}

#[test]
fn a_client_gets_sixteen_flows_and_loses_them_with_a_wrong_turn() {
    if !is_alone() {
        return;
    }
    force_flows(1);
    let bed = ConcurrentServer::new(|server| server);

    // The second turn is beyond the window, overlaps, is repeated, or has no other flow to wait for.
    for (count, right, wrong) in [(u64::MAX, (64 << 20) - 283, 64 << 20), (2, 1000, 1282), (2, 0, 0), (1, 0, 284)] {
        let (mut main, flows) = with_flows(&bed, count);
        flows[0].blocking_send(in_turn(right)).unwrap();
        flows[0].blocking_send(Control { count: 3, ..Control::of(FENCE) }.frame()).unwrap();
        expect(&mut main, PASSED);

        flows.last().unwrap().blocking_send(in_turn(wrong)).unwrap();
        eventually("the server ends the connection", || main.try_recv().is_err());
    }
    bed.check_others();
}
