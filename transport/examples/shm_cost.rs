//! Measures a round trip between two processes over shared memory, and over a Unix socket in the same run.
//!
//! `cargo run --release -p ucrpc-transport --example shm_cost`

use std::{
    env,
    error::Error,
    io::{self, Read, Write},
    os::{fd::AsFd, unix::net::UnixStream},
    process::Stdio,
    time::{Duration, Instant},
};

use bytes::Bytes;
use measure::{Case, Figures, RoundTrips, Rounds, pin, this_program};
use mio::{Events, Interest, Poll, Token, unix::SourceFd};
use ucrpc_transport::{
    __private::shm::{Opening, Push, Reader, Received, Terms, Writer},
    Frame,
};

/// Tells the child what it is: `shm` or `socket`, its core, and the length of a message.
const ROLE: &str = "UCRPC_SHM_COST";
const TERMS: Terms = Terms { memory: 16 << 20, other_users: false, bells: true };
/// How long a side spins before it sleeps.
const SPIN: Duration = Duration::from_micros(50);
/// After how many turns without work a side checks which core the peer uses.
const TURNS_PER_LOOK: u32 = 16;
const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_millis(100);

type Result<T> = std::result::Result<T, Box<dyn Error>>;

trait Way {
    /// Sends `message`, or what came last if it is `None`.
    fn send(&mut self, message: Option<&Bytes>) -> Result<()>;
    /// Waits for a message. Returns `false` at the end.
    fn receive(&mut self) -> Result<bool>;
}

/// Waits like a dispatcher: spins, but sleeps at once if the peer needs this core.
struct Shm {
    writer: Writer,
    reader: Reader,
    poll: Poll,
    last: Option<Received>,
}

impl Shm {
    fn open(socket: UnixStream) -> Result<Self> {
        let mut opening = Opening::new(socket.into(), TERMS)?;
        opening.show()?;
        let answer = loop {
            if let Some(answer) = opening.answer()? {
                break answer;
            }
            std::thread::yield_now();
        };
        let (writer, reader) = opening.finish(answer)?;
        let poll = Poll::new()?;
        for (token, fd) in reader.bell().into_iter().chain([reader.socket()]).enumerate() {
            let fd = std::os::fd::AsRawFd::as_raw_fd(&fd);
            poll.registry().register(&mut SourceFd(&fd), Token(token), Interest::READABLE)?;
        }
        Ok(Self { writer, reader, poll, last: None })
    }

    fn sleep(&mut self) -> Result<()> {
        if self.reader.arm(&mut self.writer, None)? {
            self.poll.poll(&mut Events::with_capacity(8), None)?;
            self.reader.disarm();
            self.reader.listen()?;
        }
        Ok(())
    }
}

impl Way for Shm {
    fn send(&mut self, message: Option<&Bytes>) -> Result<()> {
        let last = self.last.take().map(|last| last.body.into_bytes()).unwrap_or_default();
        let body = message.map_or(last, Bytes::clone);
        let Push::Done = self.writer.push(&[0; 16], &Frame::new("", body))? else { return Err("no room".into()) };
        self.writer.publish();
        Ok(())
    }

    fn receive(&mut self) -> Result<bool> {
        let (mut idle, started) = (0, Instant::now());
        loop {
            if let Some(received) = self.reader.receive()? {
                self.last = Some(received);
                return Ok(true);
            }
            if self.reader.has_ended() {
                return Ok(false);
            }
            idle += 1;
            let looks = idle % TURNS_PER_LOOK == 1;
            if looks && (self.reader.shares_core(rustix::thread::sched_getcpu()) || started.elapsed() > SPIN) {
                self.sleep()?;
            }
            std::hint::spin_loop();
        }
    }
}

/// Blocks on a shared core, and spins otherwise.
struct Socket {
    stream: UnixStream,
    last: Vec<u8>,
}

impl Way for Socket {
    fn send(&mut self, message: Option<&Bytes>) -> Result<()> {
        let mut rest = message.map_or(&self.last[..], |message| message);
        while !rest.is_empty() {
            match self.stream.write(rest) {
                Ok(written) => rest = &rest[written..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::hint::spin_loop(),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn receive(&mut self) -> Result<bool> {
        let mut filled = 0;
        while filled < self.last.len() {
            match self.stream.read(&mut self.last[filled..]) {
                Ok(0) => return Ok(false),
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::hint::spin_loop(),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }
}

fn open(kind: &str, stream: UnixStream, shared_core: bool, len: usize) -> Result<Box<dyn Way>> {
    if kind == "shm" {
        return Ok(Box::new(Shm::open(stream)?));
    }
    stream.set_nonblocking(!shared_core)?;
    Ok(Box::new(Socket { stream, last: vec![0; len] }))
}

fn echo(role: &str) -> Result<()> {
    let [kind, core, len] = role.split(' ').collect::<Vec<_>>()[..] else { return Err("a wrong role".into()) };
    let core: usize = core.parse()?;
    pin(core)?;
    let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut way = open(kind, stream, core == 0, len.parse()?)?;
    while way.receive()? {
        way.send(None)?;
    }
    Ok(())
}

/// Times round trips between this process, on core 0, and another one.
fn measure(kind: &str, core: usize, len: usize) -> Result<Figures> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut child = this_program(&[])
        .env(ROLE, format!("{kind} {core} {len}"))
        .stdin(Stdio::from(std::os::fd::OwnedFd::from(theirs)))
        .spawn()?;
    let mut way = open(kind, ours, core == 0, len)?;
    let message = Bytes::from(vec![7; len]);
    let mut trips = RoundTrips::begin(ROUND);
    loop {
        way.send(Some(&message))?;
        assert!(way.receive()?, "the child has ended");
        if !trips.record() {
            break;
        }
    }
    drop(way);
    assert!(child.wait()?.success());
    Ok(trips.figures())
}

fn main() -> Result<()> {
    if let Ok(role) = env::var(ROLE) {
        return echo(&role);
    }
    let cores = std::thread::available_parallelism()?.get();
    pin(0)?;
    println!("{:<34}{:>14}{:>14}", "median round trip, us", "shared memory", "unix socket");
    for (name, core, len) in [
        ("64 B, polling, a core each", 1, 64),
        ("64 B, sleeping, one core", 0, 64),
        ("1 MiB, polling, a core each", 1, 1 << 20),
        ("1 MiB, sleeping, one core", 0, 1 << 20),
    ] {
        if core >= cores {
            println!("{name:<34}{:>28}", "needs two cores");
            continue;
        }
        let mut case = Case::new(name, 1).with("shared memory", "shm").with("unix socket", "socket");
        Rounds::new(ROUNDS).run([&mut case], |_, _, kind| Ok(measure(kind, core, len).expect("round trips")));
        let [shm, socket] = [0, 1].map(|side| case.sides[side].sample("p50_us").median().expect("a round"));
        println!("{name:<34}{shm:>14.2}{socket:>14.2}");
    }
    Ok(())
}
