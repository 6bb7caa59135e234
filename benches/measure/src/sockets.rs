//! The baseline of the stream transports: the same bytes over a bare socket, without framing.

use std::{
    io::{self, BufRead, Read, Write},
    net::{TcpListener, TcpStream},
    os::{
        fd::OwnedFd,
        unix::net::{UnixListener, UnixStream},
    },
    sync::mpsc::sync_channel,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use ucrpc_transport::AlignedBuf;

use crate::{Cpus, Figures, Pair, RoundTrips, end_with_stdin, pin, this_program};

/// How much the receiving side of a flood reads at once, bytes.
const READ: usize = 256 << 10;
/// Largest message, bytes.
const LARGEST: u64 = 1 << 30;
/// The first byte of the last message of a ping-pong. Other messages start with another one.
const LAST: u8 = 0xff;

/// What is measured.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Task {
    /// A flood one way (`mb_s`), or else a ping-pong (`p50_us`, `p99_us`).
    pub one_way: bool,
    /// Bytes of a message.
    pub size: usize,
    /// Messages on the way in a ping-pong. With more than one, the figure is their `rate`, and both sides sleep.
    pub in_flight: usize,
    /// How long.
    pub time: Duration,
    /// Whether both sides spin. Else they sleep in the kernel.
    pub spin: bool,
}

/// Two processes that are connected by a bare socket. They sleep between measurements.
pub struct Sockets(Pair);

impl From<Sockets> for Pair {
    fn from(sockets: Sockets) -> Self {
        sockets.0
    }
}

impl Sockets {
    /// Starts both processes over a `tcp` or `unix` socket. They are this program again: `role` must be arguments that make its
    /// `main` call [`run_socket`] with those that follow.
    ///
    /// # Errors
    ///
    /// If a process cannot be started, or they do not connect.
    pub fn start(role: &[&str], family: &str, cpus: Cpus) -> Result<Self, String> {
        let side =
            |name, cpu: usize, more: &[&str]| this_program(&[role, &[name, family, &cpu.to_string()], more].concat());
        Pair::start(&mut side("server", cpus.server, &[]), |address, _| side("client", cpus.client, &[address]))
            .map(Self)
    }

    /// Measures on the open connection.
    ///
    /// # Errors
    ///
    /// If one of the processes fails.
    pub fn measure(&mut self, task: &Task) -> Result<Figures, String> {
        self.0.client.ask(task, task.time * 2)
    }
}

/// Runs one side in a process that [`Sockets::start`] started, until its standard input ends.
///
/// # Errors
///
/// If the connection breaks, or the arguments are not those of [`Sockets::start`].
pub fn run_socket(args: &[&str]) -> io::Result<()> {
    let cpu = |text: &str| text.parse().map_err(io::Error::other);
    match args {
        ["server", family, on] => {
            end_with_stdin();
            pin(cpu(on)?)?;
            serve(&accept(family)?)
        }
        ["client", family, on, address] => {
            pin(cpu(on)?)?;
            let stream = connect(family, address)?;
            for line in io::stdin().lock().lines() {
                let figures = measure(&stream, &serde_json::from_str(&line?)?)?;
                println!("{}", serde_json::to_string(&figures)?);
            }
            Ok(())
        }
        other => Err(io::Error::other(format!("no such side of a socket: {other:?}"))),
    }
}

/// Prints an address and accepts one connection.
fn accept(family: &str) -> io::Result<UnixStream> {
    if family == "unix" {
        let path = std::env::temp_dir().join(format!("ucrpc-baseline-{}.sock", std::process::id()));
        let listener = UnixListener::bind(&path)?;
        println!("{}", path.display());
        let (stream, _) = listener.accept()?;
        std::fs::remove_file(&path)?;
        return Ok(stream);
    }
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?);
    any_stream(listener.accept()?.0)
}

fn connect(family: &str, address: &str) -> io::Result<UnixStream> {
    if family == "unix" { UnixStream::connect(address) } else { any_stream(TcpStream::connect(address)?) }
}

/// From here on the family makes no difference: reading and writing are the same system calls.
fn any_stream(stream: TcpStream) -> io::Result<UnixStream> {
    stream.set_nodelay(true)?;
    Ok(UnixStream::from(OwnedFd::from(stream)))
}

/// Memory for messages. At the start of a page, the kernel copies them fastest.
fn buffer(len: usize) -> AlignedBuf {
    AlignedBuf::new(len, 4096)
}

fn read_some(mut stream: &UnixStream, bytes: &mut [u8]) -> io::Result<usize> {
    loop {
        match stream.read(bytes) {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => std::hint::spin_loop(),
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            other => return other,
        }
    }
}

fn read_all(stream: &UnixStream, bytes: &mut [u8]) -> io::Result<()> {
    let mut at = 0;
    while at < bytes.len() {
        at += read_some(stream, &mut bytes[at..])?;
    }
    Ok(())
}

fn write_all(mut stream: &UnixStream, bytes: &[u8]) -> io::Result<()> {
    let mut left = bytes;
    while !left.is_empty() {
        match stream.write(left) {
            Ok(n) => left = &left[n..],
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => std::hint::spin_loop(),
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// What the client announces before each measurement.
struct Plan {
    spin: bool,
    size: u64,
    /// Bytes of a flood in all; 0 is a ping-pong.
    total: u64,
}

impl Plan {
    const BYTES: usize = 24;

    fn send(&self, stream: &UnixStream) -> io::Result<()> {
        let numbers = [u64::from(self.spin), self.size, self.total];
        write_all(stream, &numbers.map(u64::to_le_bytes).concat())
    }

    fn receive(stream: &UnixStream) -> io::Result<Self> {
        let mut bytes = [0; Self::BYTES];
        read_all(stream, &mut bytes)?;
        let number = |at: usize| u64::from_le_bytes(std::array::from_fn(|i| bytes[at + i]));
        let plan = Self { spin: number(0) == 1, size: number(8), total: number(16) };
        if plan.size == 0 || plan.size > LARGEST {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("a message of {} bytes", plan.size)));
        }
        Ok(plan)
    }
}

/// Answers ping-pongs and takes in floods.
fn serve(stream: &UnixStream) -> io::Result<()> {
    loop {
        stream.set_nonblocking(false)?;
        let plan = Plan::receive(stream)?;
        stream.set_nonblocking(plan.spin)?;
        if plan.total == 0 {
            let mut message = buffer(plan.size as usize);
            while message[0] != LAST {
                read_all(stream, &mut message)?;
                write_all(stream, &message)?;
            }
        } else {
            let (mut buffer, mut left) = (buffer(READ), plan.total);
            while left > 0 {
                let room = (buffer.len() as u64).min(left) as usize;
                left -= read_some(stream, &mut buffer[..room])? as u64;
            }
            write_all(stream, b"k")?;
        }
    }
}

fn measure(stream: &UnixStream, task: &Task) -> io::Result<Figures> {
    let mut message = buffer(task.size);
    if task.one_way {
        // A short flood tells how many messages fill the time.
        let first = (4 << 20) / task.size.max(1) as u64 + 1;
        let took = flood(stream, task, &message, first)?;
        let count = (task.time.as_secs_f64() / took.as_secs_f64().max(1e-6) * first as f64) as u64 + 1;
        let took = flood(stream, task, &message, count)?;
        let mb_s = count as f64 * task.size as f64 / took.as_secs_f64() / 1e6;
        return Ok(Figures::from([("mb_s".to_owned(), mb_s)]));
    }
    if task.in_flight > 1 {
        return rate(stream, task, message);
    }
    Plan { spin: task.spin, size: task.size as u64, total: 0 }.send(stream)?;
    stream.set_nonblocking(task.spin)?;
    let mut answer = buffer(task.size);
    let mut trips = RoundTrips::begin(task.time);
    loop {
        write_all(stream, &message)?;
        read_all(stream, &mut answer)?;
        if !trips.record() {
            break;
        }
    }
    message[0] = LAST;
    write_all(stream, &message)?;
    read_all(stream, &mut answer)?;
    stream.set_nonblocking(false)?;
    Ok(trips.figures())
}

/// Writes from a thread of its own: both sides may have to read before the other one can go on writing.
fn rate(stream: &UnixStream, task: &Task, mut message: AlignedBuf) -> io::Result<Figures> {
    Plan { spin: false, size: task.size as u64, total: 0 }.send(stream)?;
    let begin = Instant::now() + task.time / 4;
    let (sent, answered) = sync_channel(task.in_flight);
    std::thread::scope(|scope| {
        let writer = scope.spawn(move || {
            while message[0] != LAST && sent.send(()).is_ok() {
                if Instant::now() >= begin + task.time {
                    message[0] = LAST;
                }
                write_all(stream, &message)?;
            }
            Ok(())
        });
        let read = move || {
            let (mut answer, mut counted) = (buffer(task.size), 0_u64);
            while answer[0] != LAST {
                read_all(stream, &mut answer)?;
                // Makes room for one more.
                let _ = answered.recv();
                counted += u64::from(Instant::now() >= begin);
            }
            Ok(Figures::from([("rate".to_owned(), counted as f64 / begin.elapsed().as_secs_f64())]))
        };
        let figures = read();
        writer.join().unwrap_or_else(|_| Err(io::Error::other("the writing thread panicked")))?;
        figures
    })
}

fn flood(stream: &UnixStream, task: &Task, message: &[u8], count: u64) -> io::Result<Duration> {
    Plan { spin: task.spin, size: task.size as u64, total: count * task.size as u64 }.send(stream)?;
    stream.set_nonblocking(task.spin)?;
    let start = Instant::now();
    for _ in 0..count {
        write_all(stream, message)?;
    }
    read_all(stream, &mut [0])?;
    let took = start.elapsed();
    stream.set_nonblocking(false)?;
    Ok(took)
}
