//! Peers that begin frames and do not finish them, in brpc's frame format and in ucrpc's own.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    os::unix::net::UnixStream,
    process::{Command, Stdio},
    sync::{
        atomic::{AtomicU32, Ordering},
        mpsc::{Receiver, RecvTimeoutError, channel},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use bytes::Bytes;
use testkit::{
    echo::{EchoClient, EchoRequest, EchoServer, Service, Way},
    raw::Raw,
};
use ucrpc::{
    Channel, Server,
    raw::{
        __private::wire::{RequestMeta, RpcMeta, StreamFrameKind, StreamFrameMeta},
        wire::{Limits, MessageBuf},
    },
    transport::{
        __private::proto::header::{Kind, MAX_HEADER, encode_prefix},
        Address, ConnectionConfig, Dispatcher, DispatcherConfig, ListenConfig, PoolConfig,
    },
};

/// The largest frames here.
const LARGE: usize = 8 << 20;

/// A socket of a hostile peer.
trait Socket: Read + Write + Send {}
impl<T: Read + Write + Send> Socket for T {}

/// The kind of frame that a hostile peer begins.
#[derive(Debug, Clone, Copy)]
enum Wire {
    /// A call with an attachment.
    Call,
    /// Data of a stream.
    Stream,
    /// A frame in ucrpc's own format.
    Native,
}

/// The schemes, and the kinds of frames that their listeners accept.
const EVERYWHERE: [(&str, Wire); 8] = [
    ("tcp", Wire::Call),
    ("tcp", Wire::Stream),
    ("tcp", Wire::Native),
    ("auto", Wire::Call),
    ("auto", Wire::Native),
    ("unix", Wire::Call),
    ("unix", Wire::Stream),
    ("unix", Wire::Native),
];

/// A server with little memory.
struct SmallServer {
    dispatcher: Dispatcher,
    server: Server,
}

impl SmallServer {
    fn new(scheme: &str, receive_quota: u64, connection: ConnectionConfig) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let pool = PoolConfig::default().receive_quota(receive_quota);
        let config = DispatcherConfig::default().name("server").ucx(false).pool(pool);
        let dispatcher = Dispatcher::spawn(config).unwrap();
        let address = match scheme {
            "unix" => {
                let number = NEXT.fetch_add(1, Ordering::Relaxed);
                format!("unix:///tmp/ucrpc-hostile-{}-{number}.sock", std::process::id())
            }
            _ => format!("{scheme}://127.0.0.1:0"),
        };
        let mut limits = Limits::DEFAULT;
        limits.max_body_size = LARGE as u32 + 1024;
        let listen = ListenConfig::default().connection(connection).max_handshakes(8);
        let (service, _) = Service::new(Way::Inline);
        let server = Server::builder().service(EchoServer::new(service)).limits(limits).transport(listen);
        let server = server.on(&dispatcher).listen(address).start().unwrap();
        Self { dispatcher, server }
    }

    fn client(&self) -> EchoClient {
        let channel = Channel::builder(self.server.address()).timeout(Duration::from_secs(20));
        EchoClient::new(channel.connect_lazy().unwrap())
    }

    fn dial(&self) -> Box<dyn Socket> {
        match self.server.address() {
            Address::Unix(path) => Box::new(UnixStream::connect(path).unwrap()),
            address => {
                let at = address.host_port().unwrap();
                Box::new(TcpStream::connect((at.host.as_str(), at.port)).unwrap())
            }
        }
    }

    /// Begins a frame with a body of `len` bytes, and sends none of them.
    fn announce(&self, wire: Wire, len: usize) -> Box<dyn Socket> {
        let mut socket = self.dial();
        let begin = match wire {
            Wire::Call => call(&[], len),
            Wire::Stream => {
                let data = StreamFrameMeta::new(StreamFrameKind::Data, 4711, Some(5));
                data.encode_head(len, &Limits::DEFAULT).unwrap().to_vec()
            }
            Wire::Native => {
                let raw = Raw::greet(socket);
                let mut header = raw.header(Kind::Data, 0);
                header.head_len = Some(4);
                let mut bytes = [0; MAX_HEADER];
                let header_len = header.encode(&mut bytes);
                socket = raw.stream;
                [&encode_prefix(header_len, 4 + len as u64), &bytes[..header_len], b"head"].concat()
            }
        };
        socket.write_all(&begin).unwrap();
        socket
    }
}

/// The frame of a call, without the `attachment` bytes at its end.
fn call(message: &[u8], attachment: usize) -> Vec<u8> {
    let request = RequestMeta { service_name: "ucrpc.example.Echo", method_name: "Echo", ..RequestMeta::default() };
    let meta = RpcMeta { request: Some(request), correlation_id: 1, ..RpcMeta::default() };
    let head = MessageBuf::copy_from_slice(message, 200).into_head(&meta, attachment, &Limits::DEFAULT);
    head.unwrap().bytes.to_vec()
}

/// Sends a byte on each socket now and then, so that none is silent. Returns them when `stop` is true.
fn drip(mut sockets: Vec<Box<dyn Socket>>, stop: Receiver<()>) -> JoinHandle<()> {
    std::thread::spawn(move || {
        while stop.recv_timeout(Duration::from_millis(300)) == Err(RecvTimeoutError::Timeout) {
            sockets.iter_mut().for_each(|socket| drop(socket.write_all(b"x")));
        }
    })
}

/// Each of the `clients` makes `calls` calls at once, with the largest attachments that are allowed.
fn check_large_calls(bed: &SmallServer, clients: usize, calls: usize) {
    std::thread::scope(|scope| {
        for number in 0..clients {
            scope.spawn(move || {
                let client = bed.client();
                let attachment: Bytes = (0..LARGE).map(|at| (at ^ at >> 8 ^ number) as u8).collect();
                for _ in 0..calls {
                    let response = client.echo(EchoRequest::default()).attachment(attachment.clone()).blocking();
                    assert!(response.unwrap().attachment() == &attachment, "a damaged attachment");
                }
            });
        }
    });
}

/// Whether the server closes the socket within `patience`, whatever it sends before.
fn is_closed(socket: &mut dyn Read) -> bool {
    let mut bytes = [0; 4096];
    loop {
        match socket.read(&mut bytes) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }
}

/// Demands a kilobyte of an unfinished frame every 300 ms.
fn impatient() -> ConnectionConfig {
    ConnectionConfig::default().keepalive(None).frame_timeout(Duration::from_millis(300)).frame_progress(1000)
}

#[test]
fn an_unfinished_frame_without_progress_ends_its_connection() {
    for (scheme, wire) in EVERYWHERE {
        let bed = SmallServer::new(scheme, 64 << 20, impatient());
        let start = Instant::now();
        let mut half = bed.dial();
        half.write_all(b"PRPC\0\0\0\x40").unwrap();
        let mut silent = bed.announce(wire, LARGE);
        let mut slow = bed.announce(wire, LARGE);
        let dripping = std::thread::spawn(move || {
            while slow.write_all(b"x").is_ok() {
                assert!(start.elapsed() < Duration::from_secs(10), "one byte now and then keeps a frame alive");
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        assert!(is_closed(&mut half) && is_closed(&mut silent), "{scheme}, {wire:?}");
        dripping.join().unwrap();
        assert!(start.elapsed() >= Duration::from_millis(300), "{scheme}, {wire:?}");
        testkit::wait::eventually(&format!("all three are counted and freed: {scheme}, {wire:?}"), || {
            let stats = bed.dispatcher.stats();
            (stats.unfinished_frames, stats.failed, bed.dispatcher.pool().stats().receive_in_use) == (3, 3, 0)
        });
    }
}

#[test]
fn a_slow_frame_is_served_as_long_as_it_progresses() {
    let bed = SmallServer::new("tcp", 64 << 20, impatient().frame_timeout(Duration::from_secs(1)));
    let mut slow = bed.announce(Wire::Call, 100_000);
    for _ in 0..50 {
        std::thread::sleep(Duration::from_millis(50));
        slow.write_all(&[7; 2000]).unwrap();
    }
    let mut answer = vec![0; 100_000];
    slow.read_exact(&mut answer).unwrap();
    assert_eq!(answer[..4], *b"PRPC");
    assert_eq!(bed.dispatcher.stats().unfinished_frames, 0);
}

/// No frame times out during a test.
fn patient() -> ConnectionConfig {
    ConnectionConfig::default().frame_timeout(Duration::from_secs(60))
}

#[test]
fn slow_unfinished_bodies_let_large_bodies_in() {
    for (scheme, wire) in [("tcp", Wire::Call), ("auto", Wire::Native), ("unix", Wire::Stream)] {
        let bed = SmallServer::new(scheme, 64 << 20, patient());
        let liars = (0..48).map(|_| bed.announce(wire, LARGE)).collect();
        let (stop, stopped) = channel();
        let dripping = drip(liars, stopped);
        check_large_calls(&bed, 2, 4);
        assert_eq!(bed.dispatcher.stats().unfinished_frames, 0, "{scheme}: they were there all the time");
        assert!(bed.dispatcher.pool().stats().receive_in_use <= 64 << 20, "{scheme}");
        drop(stop);
        dripping.join().unwrap();
    }
}

#[test]
fn unfinished_heads_stay_within_the_quota_and_let_large_bodies_in() {
    // Unix sockets buffer little, so what was written is in the server's memory.
    let bed = SmallServer::new("unix", 64 << 20, patient());
    let head = call(&vec![0; LARGE - (1 << 20)], 1 << 20);
    let Address::Unix(path) = bed.server.address() else { unreachable!("a unix address") };
    let mut liars: Vec<_> = (0..50).map(|_| UnixStream::connect(path).unwrap()).collect();
    let written: usize = std::thread::scope(|scope| {
        let write = |liar: &mut UnixStream| {
            liar.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
            let mut written = 0;
            // A write also times out while the server gets no CPU.
            testkit::wait::eventually("the server takes its share", || {
                while let Ok(more @ 1..) = liar.write(&head[written..]) {
                    written += more;
                }
                bed.dispatcher.pool().stats().receive_in_use >= 16 << 20
            });
            written
        };
        let writing: Vec<_> = liars.iter_mut().map(|liar| scope.spawn(move || write(liar))).collect();
        writing.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    println!("{} MiB of {} were taken", written >> 20, (50 * head.len()) >> 20);
    let held = bed.dispatcher.pool().stats().receive_in_use;
    assert!((16 << 20..=64 << 20).contains(&held), "{held} bytes are counted");
    assert!(written < 100 << 20, "{written} bytes were taken with a quota of 64 MiB");
    let start = Instant::now();
    check_large_calls(&bed, 1, 2);
    println!("served after {:?}; {:?}", start.elapsed(), bed.dispatcher.stats().unfinished_frames);
}

#[test]
fn honest_clients_that_need_more_than_the_quota_take_turns() {
    let bed = SmallServer::new("tcp", 32 << 20, patient());
    check_large_calls(&bed, 12, 2);
}

/// Tells the child process of [`newcomers_are_served_when_others_have_taken_all_descriptors`] what it is.
const NARROW: &str = "UCRPC_HOSTILE_NARROW";

/// A server with a limit of 64 descriptors. It prints its address, and ends with its standard input.
fn serve_narrowly() {
    let bed = SmallServer::new("tcp", 64 << 20, patient());
    let limit = rustix::process::Rlimit { current: Some(64), maximum: Some(64) };
    rustix::process::setrlimit(rustix::process::Resource::Nofile, limit).unwrap();
    println!("\n{}", bed.server.address());
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
    assert!(bed.dispatcher.stats().gave_way > 0, "{:?}", bed.dispatcher.stats());
}

#[test]
fn newcomers_are_served_when_others_have_taken_all_descriptors() {
    if std::env::var_os(NARROW).is_some() {
        return serve_narrowly();
    }
    let whole = call(&[], 0);
    for (what, first, newcomers) in [("half a header", &whole[..8], 20), ("one call and no more", &whole[..], 2)] {
        let mut server = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "unfinished::newcomers_are_served_when_others_have_taken_all_descriptors", "--nocapture"])
            .env(NARROW, "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(server.stdout.take().unwrap()).lines().map(Result::unwrap);
        let address = lines.find(|line| line.starts_with("tcp://")).expect("the server says where it is");
        let at = address.trim_start_matches("tcp://");
        let mut idle: Vec<_> = (0..100).map(|_| TcpStream::connect(at).unwrap()).collect();
        idle.iter_mut().for_each(|peer| peer.write_all(first).unwrap());
        for number in 0..newcomers {
            let channel = Channel::builder(&address).timeout(Duration::from_secs(10)).connect_lazy().unwrap();
            let served = EchoClient::new(channel).echo(EchoRequest::default()).blocking();
            assert!(served.is_ok(), "newcomer {number} behind peers that sent {what}: {served:?}");
        }
        drop(server.stdin.take());
        lines.for_each(|line| println!("{line}"));
        assert!(server.wait().unwrap().success());
    }
}

/// If each of them counted as one of the eight handshakes for a second, the call would wait for more than half a minute.
#[test]
fn silent_clients_do_not_hold_up_a_listener() {
    let bed = SmallServer::new("tcp", 64 << 20, ConnectionConfig::default());
    let silent: Vec<_> = (0..300).map(|_| bed.dial()).collect();
    bed.client().echo(EchoRequest::default()).blocking().unwrap();
    drop(silent);
}

#[test]
fn clients_that_dial_early_and_call_late_are_served() {
    let check = |scheme: &str, connect_timeout| {
        let connect_timeout = Duration::from_millis(connect_timeout);
        let bed = SmallServer::new(scheme, 64 << 20, ConnectionConfig::default().connect_timeout(connect_timeout));
        let mut early: Vec<_> = (0..20).map(|_| bed.dial()).collect();
        std::thread::sleep(Duration::from_millis(1500));
        for client in &mut early {
            client.write_all(&call(&[], 0)).unwrap();
            let mut answer = [0; 4];
            client.read_exact(&mut answer).unwrap();
            assert_eq!(&answer, b"PRPC", "{scheme}");
        }
        // A client that has begun a hello must finish it in time, as always.
        let mut slow = bed.dial();
        std::thread::sleep(Duration::from_millis(500));
        slow.write_all(b"PR").unwrap();
        assert!(is_closed(&mut slow), "{scheme}");
    };
    std::thread::scope(|scope| {
        // With a longer time, these clients would occupy all eight handshakes of the listener.
        for (scheme, connect_timeout) in [("tcp", 200), ("auto", 200), ("unix", 200), ("tcp", 4000)] {
            scope.spawn(move || check(scheme, connect_timeout));
        }
    });
}
