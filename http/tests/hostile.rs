//! Slow and hostile HTTP clients next to calls on the same port.

mod util;

use std::{
    io::{ErrorKind, Write},
    net::{SocketAddr, TcpStream},
    sync::Arc,
    time::{Duration, Instant},
};

use peak_alloc::PeakAlloc;
use rustix::process::{Resource, getrlimit, setrlimit};
use ucrpc_rpc::{Channel, Server};
use ucrpc_transport::{DispatcherConfig, LocalDispatcher};
use util::{connect, saying, socket_address, start};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

const CLIENTS: usize = 1000;

/// The most memory that each may take, bytes. `Http::max_connections` promises it.
const MOST: usize = 150_000;

/// What a client sends at first, and then again and again. None of them reads an answer.
const HABITS: [(&str, &str); 7] = [
    // Silence, before it is clear what the client speaks and after.
    ("", ""),
    ("GE", ""),
    ("GET /health HTTP/1.1\r\nHost: x", ""),
    // A header that never ends, slowly and fast.
    ("GET /health HTTP/1.1\r\nX: ", "x"),
    ("GET /health HTTP/1.1\r\nX: ", LINE),
    // Many requests for the longest page.
    ("", "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"),
    // A body that nobody wants.
    ("POST /health HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000000\r\n\r\n", LINE),
];

const LINE: &str =
    "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx";

/// How often each client sends.
const PERIOD: Duration = Duration::from_millis(20);

/// The clients. They share the thread of the caller and send between its calls: those that attack a real server take none of
/// its processor time, nor any of its callers'.
struct Attackers {
    target: SocketAddr,
    clients: Vec<TcpStream>,
    begun: Instant,
    /// How many times one of them has sent, or could have.
    turns: usize,
}

impl Attackers {
    fn new(target: SocketAddr) -> Self {
        let clients = (0..CLIENTS).map(|number| Self::client(target, number)).collect();
        Self { target, clients, begun: Instant::now(), turns: 0 }
    }

    fn client(target: SocketAddr, number: usize) -> TcpStream {
        let mut stream = TcpStream::connect(target).unwrap();
        stream.set_nonblocking(true).unwrap();
        let _ = stream.write(HABITS[number % HABITS.len()].0.as_bytes());
        stream
    }

    /// Sends what is due by now, but at most once for each client, so that calls go on when the machine cannot keep up.
    fn go_on(&mut self) {
        let due = self.begun.elapsed().as_nanos() * CLIENTS as u128 / PERIOD.as_nanos();
        let due = due.min((self.turns + CLIENTS) as u128);
        while (self.turns as u128) < due {
            let (round, number) = (self.turns / CLIENTS, self.turns % CLIENTS);
            self.turns += 1;
            let (client, again) = (&mut self.clients[number], HABITS[number % HABITS.len()].1);
            let is_gone = match client.write(again.as_bytes()) {
                Err(error) => error.kind() != ErrorKind::WouldBlock,
                // A silent client has to look.
                Ok(_) => again.is_empty() && matches!(client.peek(&mut [0]), Ok(0)),
            };
            // A client that was thrown out comes back within a second.
            if is_gone && number % 50 == round % 50 {
                *client = Self::client(self.target, number);
            }
        }
    }
}

/// Makes calls for `time`, next to an attack. Returns how long each one took.
async fn call_for(channel: &Channel, time: Duration, attackers: &mut Attackers) -> Vec<Duration> {
    let (started, mut took) = (Instant::now(), Vec::new());
    while started.elapsed() < time {
        attackers.go_on();
        let begun = Instant::now();
        assert_eq!(saying(channel, "hello").await.unwrap().into_message(), "hello");
        took.push(begun.elapsed());
    }
    took
}

#[test]
fn a_thousand_hostile_clients_disturb_no_calls() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, rustix::process::Rlimit { current: limit.maximum, ..limit }).unwrap();
    assert!(limit.maximum.is_none_or(|most| most > 3 * CLIENTS as u64), "this test needs a higher `ulimit -Hn`");
    let server = start();
    let local = LocalDispatcher::new(DispatcherConfig::default()).unwrap();
    let (taken, mut attackers) = local.block_on(async {
        let channel = Channel::builder(server.address()).on(local.handle()).connect().await.unwrap();
        let before = ALLOCATOR.current_usage();
        ALLOCATOR.reset_peak_usage();
        let mut attackers = Attackers::new(socket_address(&server));
        // Longer than each of the time limits.
        let mut attacked = call_for(&channel, Duration::from_secs(12), &mut attackers).await;
        attacked.sort_unstable();
        let [median, p99] = [50, 99].map(|percent| attacked[attacked.len() * percent / 100]);
        println!("under attack, the median of a call is {median:?}, and p99 is {p99:?}");
        // Without optimisation, calls take longer than in a program. But they go on.
        assert!(median < Duration::from_secs(1), "half of the calls took {median:?}");
        (ALLOCATOR.peak_usage().saturating_sub(before), attackers)
    });
    println!("the clients took {taken} bytes");
    assert!(taken < CLIENTS * MOST, "the clients took {taken} bytes");
    check_health(&server, &mut attackers);
    drop(attackers);
    check_health_on_busy_processors(&server);
}

/// HTTP runs at a low priority, which must still get its share.
fn check_health_on_busy_processors(server: &Server) {
    std::thread::scope(|scope| {
        let asking = Arc::new(scope.spawn(|| (0..5).for_each(|_| ask_for_health(server))));
        for asking in std::iter::repeat_n(asking, std::thread::available_parallelism().unwrap().get()) {
            scope.spawn(move || {
                while !asking.is_finished() {
                    std::hint::spin_loop();
                }
            });
        }
    });
}

/// An honest client gets its answer next to the others.
fn check_health(server: &Server, attackers: &mut Attackers) {
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| ask_for_health(server));
        while !asking.is_finished() {
            attackers.go_on();
            std::thread::sleep(PERIOD);
        }
    });
}

fn ask_for_health(server: &Server) {
    let (mut stream, asked) = (connect(server), Instant::now());
    // It waits for a turn of each other client, on a thread that gets a tenth of a busy processor.
    stream.set_read_timeout(Some(Duration::from_secs(300))).unwrap();
    stream.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let health = std::io::read_to_string(stream).unwrap();
    println!("an honest client had its answer after {:?}", asked.elapsed());
    assert!(health.starts_with("HTTP/1.1 200 "), "{health:?}");
}
