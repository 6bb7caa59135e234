//! Servers that inherit their listener, or share their port.

use std::io::{BufRead, BufReader};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::pin::pin;
use std::process::{Command, Stdio};
use std::task::{Context, Wake, Waker};

use rustix::process::Signal;
use testkit::{
    process::Process,
    scale::scaled,
    wait::{CALL_TIMEOUT, Wait},
};
use tokio::signal::unix::{SignalKind, signal};
use ucrpc::ServerBuilder;
use ucrpc::transport::ConnectionConfig;
use ucrpc_http::{GrpcChannel, Http};

use super::*;
use crate::bed::cases;
use crate::unary::bytes_of;

/// For all transports that `auto://` can reach.
pub const ON_PORTS: &[Case] =
    cases![a_listener_serves_one_server_after_another, servers_share_a_port_until_one_of_them_stops];

pub const BETWEEN: &[Case] =
    cases![twenty_restarts_on_an_inherited_listener_fail_no_call, side_connections_may_reach_another_process];

pub const ON_TCP: &[Case] = cases![
    a_descriptor_that_is_no_tcp_listener_is_refused,
    a_server_with_a_successor_waits_for_a_slow_new_client,
    grpc_reaches_the_successor_if_it_is_sent_away_while_it_connects,
    the_call_after_one_that_crosses_a_stop_reaches_the_successor
];

pub const CHILDREN: &[Case] = cases![serve_shared];

/// Gives a child the address whose port it shares. Without it, the child's standard input is its listener.
const SHARED_PORT: &str = "UCRPC_SHARED_PORT";

pub(super) fn named(bed: &Bed, name: &str) -> ServerBuilder {
    Server::builder().on(&bed.server).service(EchoServer::new(Mood { name: name.to_owned(), ..Mood::default() }))
}

pub(super) fn channel_to(bed: &Bed, at: SocketAddr) -> Channel {
    lazy(bed, Channel::builder(bed.address().with_socket_addr(at)))
}

pub(super) fn grpc_to(address: impl ucrpc::raw::IntoAddress) -> GrpcChannel {
    let patient = ConnectionConfig::default().connect_timeout(30 * SECOND);
    GrpcChannel::builder(address).transport(patient).timeout(CALL_TIMEOUT).connect_lazy().unwrap()
}

fn a_listener_serves_one_server_after_another(bed: &Bed) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();

    for (name, is_graceful) in [("a", false), ("b", true), ("c", true)] {
        // All servers get the same descriptor number, which their dispatcher must not confuse.
        let copy = rustix::io::fcntl_dupfd_cloexec(&listener, 200).unwrap();
        let channel = channel_to(bed, listener.local_addr().unwrap());
        let early = call(&channel).max_attempts(1).into_future();
        std::thread::sleep(50 * MS);

        let server = named(bed, name).listen_on(copy.into()).start().unwrap();
        assert_eq!(channel.block_on(early).unwrap().payload, name);
        eventually("calls take the fastest transport", || {
            call(&channel).blocking().unwrap().stats().transport == bed.backend.transport
        });

        if is_graceful {
            channel.block_on(server.shutdown(10 * SECOND));
        }
        drop(server);
        eventually("the descriptor is closed", || bed.server.stats().listeners == 0);
    }
}

/// The thread that stops a server may lose its processor before it has woken the connections. A waker makes a call at that moment.
fn the_call_after_one_that_crosses_a_stop_reaches_the_successor(bed: &Bed) {
    struct Caller(Channel);

    impl Wake for Caller {
        fn wake(self: Arc<Self>) {
            let [crossing, next] = [(); 2].map(|()| call(&self.0).max_attempts(1));
            assert_eq!(std::thread::spawn(|| [who(crossing), who(next)]).join().unwrap()[1], "new");
        }
    }

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let old = named(bed, "old").listen_on(listener.try_clone().unwrap()).start().unwrap();
    let channel = channel_to(bed, listener.local_addr().unwrap());
    assert_eq!(who(call(&channel)), "old");
    let new = named(bed, "new").listen_on(listener).start().unwrap();

    let waker = Waker::from(Arc::new(Caller(channel.clone())));
    let mut stopping = pin!(old.monitor().stopping());
    assert!(stopping.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    channel.block_on(old.shutdown(10 * SECOND));
    assert_eq!(old.stats().started + new.stats().started, 3);
}

fn grpc_reaches_the_successor_if_it_is_sent_away_while_it_connects(bed: &Bed) {
    const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
    const GOAWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0\x7f\xff\xff\xff\0\0\0\0";

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let grpc = grpc_to(format!("tcp://{}", listener.local_addr().unwrap()));
    let answer = std::thread::spawn(move || call(&grpc).blocking().unwrap().into_message().payload);

    let (mut old, _) = listener.accept().unwrap();
    old.read_exact(&mut [0; 24]).unwrap();
    old.write_all(&[SETTINGS, GOAWAY].concat()).unwrap();
    std::thread::spawn(move || std::io::copy(&mut old, &mut std::io::sink()));

    let _new = named(bed, "new").protocol(Http::new().grpc(true)).listen_on(listener).start().unwrap();
    assert_eq!(answer.join().unwrap(), "new");
}

fn a_server_with_a_successor_waits_for_a_slow_new_client(bed: &Bed) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = named(bed, "old").listen_on(listener.try_clone().unwrap()).start().unwrap();

    let began = Instant::now();
    let _silent = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    eventually("the server has the socket", || bed.server.stats().handshakes == 1);
    lazy(bed, Channel::builder(server.address())).block_on(server.shutdown(Duration::MAX));
    assert!(began.elapsed() > SECOND);
}

fn a_descriptor_that_is_no_tcp_listener_is_refused(bed: &Bed) {
    let folder = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let others: [OwnedFd; 3] = [
        TcpStream::connect(listener.local_addr().unwrap()).unwrap().into(),
        UnixListener::bind(folder.path().join("socket")).unwrap().into(),
        tempfile::tempfile().unwrap().into(),
    ];

    for other in others {
        let error = named(bed, "a").listen_on(other.into()).start().unwrap_err();
        assert!(error.to_string().contains("not a listening tcp socket"), "{error}");
    }
}

fn servers_share_a_port_until_one_of_them_stops(bed: &Bed) {
    let address = bed.fixed_address();
    let [a, _b] = ["a", "b"].map(|name| named(bed, name).listen(&address).reuse_port(true).start().unwrap());
    assert!(named(bed, "c").listen(&address).start().is_err());

    let mut channels = BTreeMap::new();
    eventually("both servers have a client", || {
        let channel = lazy(bed, Channel::builder(&address));
        channel.block_on(channel.connected()).unwrap();
        assert_eq!(channel.transports(), [bed.backend.transport]);
        channels.insert(who(call(&channel)), channel);
        channels.len() == 2
    });

    channels["a"].block_on(a.shutdown(10 * SECOND));
    for channel in channels.values() {
        assert_eq!(who(call(channel).max_attempts(1)), "b");
    }
}

/// Returns the attachment, and the number of its process.
struct Witness;

impl echo_server::Echo for Witness {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        tokio::time::sleep(request.sleep_ms * MS).await;
        let attachment = context.take_attachment();
        context.set_attachment(attachment);
        Ok(EchoResponse { payload: std::process::id().to_string().into() })
    }
}

/// Serves until SIGTERM. Prints how many side connections it has refused and how many are open, at its start and after each SIGUSR1.
fn serve_shared(_: &Bed) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut terminate = signal(SignalKind::terminate()).unwrap();
        let mut report = signal(SignalKind::user_defined1()).unwrap();

        let builder = Server::builder().concurrent(true).service(EchoServer::new(Witness));
        let builder = match std::env::var(SHARED_PORT) {
            Ok(address) => builder.reuse_port(true).listen(address),
            Err(_) => builder.listen_on(std::io::stdin().as_fd().try_clone_to_owned().unwrap().into()),
        };
        let server = builder.start().unwrap();

        loop {
            let stats = server.stats();
            println!("sides {} {}", stats.refused_side_connections, stats.side_connections);
            tokio::select! {
                _ = report.recv() => {}
                _ = terminate.recv() => break,
            }
        }
        server.shutdown(30 * SECOND).await;
    });
}

struct Sides {
    refused: u64,
    open: u64,
}

/// A process that runs [`serve_shared`].
struct Sharer(Process);

impl Sharer {
    fn start(configure: impl FnOnce(&mut Command) -> &mut Command) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        configure(&mut command).env(child::CHILD, "tcp/serve_shared").stdout(Stdio::piped());

        let mut sharer = Self(Process::spawn(&mut command));
        sharer.read_report();
        sharer
    }

    fn read_report(&mut self) -> Sides {
        let mut lines = BufReader::new(self.0.stdout.as_mut().unwrap()).lines();
        let report = lines.find_map(|line| line.unwrap().strip_prefix("sides ").map(str::to_owned));
        let (refused, open) = report.as_ref().expect("the process runs").split_once(' ').unwrap();
        Sides { refused: refused.parse().unwrap(), open: open.parse().unwrap() }
    }

    fn sides(&mut self) -> Sides {
        self.0.signal(Signal::USR1);
        self.read_report()
    }

    fn stop(mut self) {
        self.0.signal(Signal::TERM);
        assert!(self.0.wait().unwrap().success());
    }
}

/// Calls that must not run twice, each caller on a thread of its own.
#[derive(Default)]
struct Load {
    /// The process that has last answered each caller.
    answered_by: [AtomicU64; 6],
    failures: Mutex<Vec<(usize, Status)>>,
    is_over: AtomicBool,
}

impl Load {
    fn keep_calling(&self, caller: usize, len: usize, channel: impl Fn() -> Channel) {
        let attachment = bytes_of(caller, len);
        while !self.is_over.load(SeqCst) {
            let call = slow_call(&channel(), fastrand::u32(..20)).attachment(attachment.clone());
            match call.repeatable(false).blocking() {
                Ok(answer) => {
                    assert!(*answer.attachment() == attachment);
                    self.answered_by[caller].store(String::from_utf8_lossy(&answer.payload).parse().unwrap(), SeqCst);
                }
                Err(status) => self.failures.lock().unwrap().push((caller, status)),
            }
        }
    }

    fn wait_for(&self, server: &Sharer) {
        let process = u64::from(server.0.id());
        eventually("all callers get answers", || self.answered_by.iter().all(|last| last.load(SeqCst) == process));
        let failures = self.failures.lock().unwrap().clone();
        assert_eq!(failures, []);
    }
}

fn twenty_restarts_on_an_inherited_listener_fail_no_call(bed: &Bed) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let start = || Sharer::start(|command| command.stdin(OwnedFd::from(listener.try_clone().unwrap())));
    let new = || channel_to(bed, listener.local_addr().unwrap());
    let (shared, load) = (&new(), &Load::default());

    let restart = || {
        let mut server = start();
        for turn in 0..20 {
            load.wait_for(&server);
            eventually("the transport is the fastest again", || shared.transports() == [bed.backend.transport]);

            // systemd starts the successor afterwards, and a parent may start it first.
            let successor = (turn % 2 == 0).then(start);
            server.stop();
            if turn == 1 {
                // The long form outlasts the timeouts of connecting and of heartbeats.
                std::thread::sleep(scaled(100 * MS, 12 * SECOND));
            }
            server = successor.unwrap_or_else(start);
        }
        load.wait_for(&server);
        server
    };

    let last = std::thread::scope(|scope| {
        for (caller, len) in [0, 10, 1000, 10_000, 300_000].into_iter().enumerate() {
            scope.spawn(move || load.keep_calling(caller, len, || shared.clone()));
        }
        scope.spawn(|| load.keep_calling(5, 0, new));

        let last = scope.spawn(restart).join();
        load.is_over.store(true, SeqCst);
        last.unwrap()
    });
    last.stop();
}

fn side_connections_may_reach_another_process(bed: &Bed) {
    let address = bed.fixed_address();
    let mut servers = [(); 2].map(|()| Sharer::start(|command| command.env(SHARED_PORT, address.to_string())));
    let mut sides = || {
        let [a, b] = servers.each_mut().map(Sharer::sides);
        Sides { refused: a.refused + b.refused, open: a.open + b.open }
    };
    let attachment = bytes_of(1, 2 << 20);

    // The kernel chooses, so about every second channel has a side connection refused before one is accepted.
    Wait::up_to(100 * SECOND).blocking("a side connection has joined after one was refused", || {
        eventually("the last channel has gone", || sides().open == 0);
        let before = sides().refused;
        let channel = Channel::builder(&address).timeout(CALL_TIMEOUT).connect_lazy().unwrap();
        channel.block_on(channel.connected()).unwrap();
        let process = call(&channel).blocking().unwrap().into_message().payload;

        while sides().open == 0 {
            if sides().refused > before + 3 {
                return false;
            }
            let answer = call(&channel).attachment(attachment.clone()).max_attempts(1).blocking().unwrap();
            assert!(answer.payload == process && *answer.attachment() == attachment);
            std::thread::sleep(50 * MS);
        }
        bed.lost_none(&channel);
        sides().refused > before
    });
}
