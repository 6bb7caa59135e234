//! A disk in memory, a server on pipes, and a client that shares no code with the server.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use super::super::{Disk, Extent, MAX_PIECE, serve_sockets};

pub const MIB: u32 = 1 << 20;
pub const SIZE: u64 = 8 << 30;
/// Calls at or after this offset do not touch the memory, and reads there cost no copy.
pub const STORED: u64 = 40 << 20;
/// Calls at these offsets fail at once.
pub const FULL: u64 = 100 << 20;
pub const BROKEN: u64 = 200 << 20;
pub const PANICS: u64 = 300 << 20;
/// A read at this offset returns too little.
pub const SHORT: u64 = 400 << 20;

pub const READ: u16 = 0;
pub const WRITE: u16 = 1;
pub const DISCONNECT: u16 = 2;
pub const FLUSH: u16 = 3;
pub const TRIM: u16 = 4;
pub const ZERO: u16 = 6;
pub const STATUS: u16 = 7;

pub struct Memory {
    bytes: Mutex<Vec<u8>>,
    blank: Bytes,
    /// Calls wait while this is false.
    pub open: watch::Sender<bool>,
    pub begun: Mutex<Vec<(u16, u64, u64)>>,
    pub ended: Mutex<usize>,
    pub has_failed: Mutex<bool>,
}

impl Memory {
    pub fn new() -> Arc<Self> {
        let (bytes, blank) = (Mutex::new(vec![0; STORED as usize]), vec![0; MIB as usize].into());
        Arc::new(Self {
            bytes,
            blank,
            open: watch::Sender::new(true),
            begun: Mutex::default(),
            ended: Mutex::new(0),
            has_failed: false.into(),
        })
    }

    pub fn calls(&self) -> usize {
        self.begun.lock().unwrap().len()
    }

    async fn call<T>(&self, kind: u16, at: u64, len: u64, f: impl FnOnce(&mut [u8]) -> T) -> io::Result<Option<T>> {
        assert!(len > 0 && at + len <= SIZE && (kind == ZERO || len <= MAX_PIECE.into()));
        match at {
            FULL => return Err(ErrorKind::StorageFull.into()),
            BROKEN => return Err(ErrorKind::TimedOut.into()),
            PANICS => panic!("the test asks for a panic"),
            _ => self.begun.lock().unwrap().push((kind, at, len)),
        }
        self.open.subscribe().wait_for(|open| *open).await.unwrap();
        *self.ended.lock().unwrap() += 1;
        Ok((at < STORED).then(|| f(&mut self.bytes.lock().unwrap()[at as usize..][..len as usize])))
    }
}

impl Disk for Memory {
    fn name(&self) -> &str {
        "demo"
    }

    fn size(&self) -> u64 {
        SIZE
    }

    fn check(&self) -> io::Result<()> {
        if *self.has_failed.lock().unwrap() { Err(ErrorKind::Other.into()) } else { Ok(()) }
    }

    async fn read(&self, offset: u64, len: u32) -> io::Result<Bytes> {
        let data = self.call(READ, offset, len.into(), |range| Bytes::copy_from_slice(range)).await?;
        Ok(data.unwrap_or_else(|| self.blank.slice(..len as usize - usize::from(offset == SHORT))))
    }

    /// Data and holes of 512 bytes take turns.
    async fn map(&self, offset: u64, len: u32, most: u32) -> io::Result<Vec<Extent>> {
        let count = if offset == SHORT { 0 } else { most.min(len / 512) };
        Ok((0..count).map(|number| Extent { len: 512, is_hole: number % 2 == 1 }).collect())
    }

    async fn write(&self, offset: u64, data: Bytes) -> io::Result<()> {
        self.call(WRITE, offset, data.len() as u64, |range| range.copy_from_slice(&data)).await?;
        match data.try_into_mut() {
            Ok(own) => assert_eq!(own.capacity(), own.len()),
            Err(shared) => assert!(shared == self.blank[..shared.len()], "a payload shares its allocation"),
        }
        Ok(())
    }

    async fn zero(&self, offset: u64, len: u64) -> io::Result<()> {
        self.call(ZERO, offset, len, |range| range.fill(0)).await.map(drop)
    }
}

pub struct Server {
    pub disk: Arc<Memory>,
    pub incoming: mpsc::UnboundedSender<io::Result<DuplexStream>>,
    pub task: JoinHandle<()>,
    stop: Option<oneshot::Sender<()>>,
}

impl Server {
    pub fn start() -> Self {
        let (disk, (incoming, mut queue), (stop, stopped)) =
            (Memory::new(), mpsc::unbounded_channel(), oneshot::channel());
        let sockets = futures_util::stream::poll_fn(move |cx| queue.poll_recv(cx)).map_ok(|pipe| (pipe, None));
        let task = tokio::spawn(serve_sockets(sockets, disk.clone(), async { _ = stopped.await }));
        // The clock is paused, so this ends a test that hangs, at once and with a failure.
        let abort = task.abort_handle();
        tokio::spawn(async move {
            pass(Duration::from_secs(3600)).await;
            abort.abort();
        });
        Self { disk, incoming, task, stop: Some(stop) }
    }

    pub fn dial(&self) -> Client {
        let (ours, theirs) = tokio::io::duplex(256 << 10);
        self.incoming.send(Ok(theirs)).unwrap();
        Client(ours)
    }

    pub async fn client(&self) -> Client {
        self.dial().greet(3).await.go().await
    }

    pub fn stop(&mut self) {
        self.stop = None;
    }
}

/// A paused clock advances only when all tasks are idle, so all that can happen has happened afterwards.
pub async fn pass(time: Duration) {
    tokio::time::sleep(time).await;
}

pub async fn settle() {
    pass(Duration::from_millis(1)).await;
}

pub fn info(name: &str, types: &[u16]) -> Vec<u8> {
    let mut data = [&(name.len() as u32).to_be_bytes(), name.as_bytes(), &(types.len() as u16).to_be_bytes()].concat();
    data.extend(types.iter().flat_map(|kind| kind.to_be_bytes()));
    data
}

pub fn queries(name: &str, queries: &[&str]) -> Vec<u8> {
    let string = |text: &str| [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat();
    let mut data = [string(name), (queries.len() as u32).to_be_bytes().into()].concat();
    data.extend(queries.iter().flat_map(|query| string(query)));
    data
}

/// The cookie is the offset.
pub fn header(command: u16, flags: u16, offset: u64, len: u32) -> Vec<u8> {
    let (flags, command, offset) = (flags.to_be_bytes(), command.to_be_bytes(), offset.to_be_bytes());
    [&[0x25, 0x60, 0x95, 0x13][..], &flags, &command, &offset, &offset, &len.to_be_bytes()].concat()
}

pub struct Client<S = DuplexStream>(pub S);

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    pub async fn put(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    pub async fn get(&mut self, len: u32) -> Vec<u8> {
        let mut bytes = vec![0; len as usize];
        self.0.read_exact(&mut bytes).await.unwrap();
        bytes
    }

    /// Reads until the server closes, and returns the number of bytes.
    pub async fn rest(&mut self) -> usize {
        self.0.read_to_end(&mut Vec::new()).await.unwrap()
    }

    pub async fn greet(mut self, flags: u32) -> Self {
        assert_eq!(self.get(18).await, b"NBDMAGICIHAVEOPT\0\x03");
        self.put(&flags.to_be_bytes()).await;
        self
    }

    pub async fn announce(&mut self, option: u32, len: u32) {
        self.put(&[&b"IHAVEOPT"[..], &option.to_be_bytes(), &len.to_be_bytes()].concat()).await;
    }

    /// Returns the last reply's type, and the data of those before it.
    pub async fn option(&mut self, option: u32, data: &[u8]) -> (u32, Vec<Vec<u8>>) {
        self.announce(option, data.len() as u32).await;
        self.put(data).await;
        let mut bodies = Vec::new();
        loop {
            assert_eq!(self.0.read_u64().await.unwrap(), 0x3e889045565a9);
            assert_eq!(self.0.read_u32().await.unwrap(), option);
            let (kind, len) = (self.0.read_u32().await.unwrap(), self.0.read_u32().await.unwrap());
            let body = self.get(len).await;
            if ![2, 3, 4].contains(&kind) {
                return (kind, bodies);
            }
            bodies.push(body);
        }
    }

    pub async fn go(mut self) -> Self {
        assert_eq!(self.option(7, &info("", &[])).await.0, 1);
        self
    }

    pub async fn send(&mut self, command: u16, offset: u64, len: u32) {
        self.put(&header(command, 0, offset, len)).await;
    }

    /// Returns the error and the cookie.
    pub async fn reply(&mut self) -> (u32, u64) {
        assert_eq!(self.0.read_u32().await.unwrap(), 0x67446698);
        (self.0.read_u32().await.unwrap(), self.0.read_u64().await.unwrap())
    }

    /// Returns the type and the data of a structured reply that has one chunk.
    pub async fn chunk(&mut self, command: u16, flags: u16, offset: u64, len: u32) -> (u16, Vec<u8>) {
        self.put(&header(command, flags, offset, len)).await;
        assert_eq!(self.get(6).await, [0x66, 0x8e, 0x33, 0xef, 0, 1]);
        let kind = self.0.read_u16().await.unwrap();
        assert_eq!(self.0.read_u64().await.unwrap(), offset);
        let len = self.0.read_u32().await.unwrap();
        (kind, self.get(len).await)
    }

    /// Returns the error. A write's payload is all ones.
    pub async fn ask(&mut self, command: u16, flags: u16, offset: u64, len: u32) -> u32 {
        self.put(&header(command, flags, offset, len)).await;
        if command == WRITE {
            self.put(&vec![1; len as usize]).await;
        }
        let (error, cookie) = self.reply().await;
        assert_eq!(cookie, offset);
        error
    }

    pub async fn read(&mut self, offset: u64, len: u32) -> Vec<u8> {
        assert_eq!(self.ask(READ, 0, offset, len).await, 0);
        self.get(len).await
    }
}
