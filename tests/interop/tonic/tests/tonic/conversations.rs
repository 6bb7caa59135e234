//! Drawn conversations, of which both ends must see the same with tonic and with this crate. `UCRPC_SEED` repeats one.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures::{StreamExt, stream};
use tokio::sync::{Semaphore, mpsc::UnboundedSender};
use tonic::codec::CompressionEncoding::Gzip;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::bed::Build;
use crate::puppet::{Client, Handler, Note, Replies, carrier, note, panic, pipe, sized, start};

/// Lets no conversation wait for another in HTTP/2.
const WINDOW: u32 = 1 << 30;

/// So many seeds in a row share a connection.
const GROUP: u64 = 25;

/// What one side has set.
#[derive(Clone, Copy)]
struct Settings {
    window: u32,
    ping: Option<Duration>,
}

impl Settings {
    fn draw(rng: &mut Rng) -> Self {
        // Without ucrpc's handshake, a keepalive means gRPC.
        let pings = rng.bool() && Build::New.carrier() != "tcp";
        let window = rng.choice([64 << 10, 1 << 20, 8 << 20, 20 << 20]).unwrap();
        Self { window, ping: pings.then_some(Duration::from_millis(rng.u64(5..50))) }
    }
}

pub async fn both_ends_see_what_they_see_with_tonic() {
    let seeds = match std::env::var("UCRPC_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => Vec::from_iter(0..testkit::scale::scaled(200, 1000)),
    };

    for group in seeds.chunk_by(|a, b| a / GROUP == b / GROUP) {
        compare(group).await;
    }
}

async fn compare(seeds: &[u64]) {
    let mut rng = Rng::with_seed(seeds[0] / GROUP);
    let [up, down] = [(); 2].map(|()| Settings::draw(&mut rng));

    let mut logs = Vec::new();
    for build in [Build::Old, Build::New] {
        let server = serve!(build, .initial_connection_window_size(WINDOW).initial_stream_window_size(up.window)
            .http2_keepalive_interval(up.ping));
        let client = match down.ping {
            Some(ping) => {
                connect!(build, server.address, .initial_connection_window_size(WINDOW).initial_stream_window_size(down.window)
                .http2_max_local_error_reset_streams(None).http2_keep_alive_interval(ping))
            }
            None => {
                connect!(build, server.address, .initial_connection_window_size(WINDOW).initial_stream_window_size(down.window)
                .http2_max_local_error_reset_streams(None))
            }
        };
        let conversations = stream::iter(seeds).map(|&seed| converse(build, client.clone(), seed, [up, down]));
        logs.push(conversations.buffered(8).collect::<Vec<_>>().await);

        // A stream that was left open would keep it from stopping.
        drop(server.stop);
        server.task.await.unwrap().unwrap();
    }

    for (at, seed) in seeds.iter().enumerate() {
        assert_eq!(logs[0][at], logs[1][at], "seed {seed}");
    }
}

async fn converse(build: Build, mut client: Client, seed: u64, readers: [Settings; 2]) -> Vec<String> {
    let mut rng = Rng::with_seed(seed);
    let is_compressed = rng.u8(..8) == 0;
    if is_compressed {
        client = client.send_compressed(Gzip).accept_compressed(Gzip);
    }

    let mut conversation = Conversation { rng, is_compressed, readers, log: Vec::new() };
    let ended = tokio::time::timeout(crate::PATIENCE / 2, conversation.run(build, &client)).await;
    assert!(ended.is_ok(), "seed {seed} hangs with {build:?} after {:#?}", conversation.log);
    conversation.log
}

/// One direction of a call.
struct Flow {
    is_reply: bool,
    sender: Option<UnboundedSender<Result<Note, Status>>>,
    reader: Option<Streaming<Note>>,
    /// The messages, and the end, that were sent and not read.
    unread: usize,
    /// Gets a permit when the transport takes the last message of a burst.
    bursts: Arc<Semaphore>,
}

impl Flow {
    fn new(is_reply: bool) -> (Self, Replies) {
        let (sender, notes) = pipe::<Result<Note, Status>>();
        let bursts = Arc::new(Semaphore::new(0));
        let flow = Self { is_reply, sender: Some(sender), reader: None, unread: 0, bursts: bursts.clone() };
        let notes = notes.inspect(move |note| {
            if note.as_ref().is_ok_and(|note| note.text == "last") {
                bursts.add_permits(1);
            }
        });
        (flow, notes.boxed())
    }
}

struct Conversation {
    rng: Rng,
    is_compressed: bool,
    /// The server's and the client's.
    readers: [Settings; 2],
    log: Vec<String>,
}

impl Conversation {
    async fn run(&mut self, build: Build, client: &Client) {
        let (mut requests, notes) = Flow::new(false);
        self.write(&mut requests);
        self.may_end(&mut requests, 2);

        let request = Request::from_parts(self.metadata(), Default::default(), notes.map(Result::unwrap).boxed());
        let (calling, handler) = start(client, request);
        let Handler { request, mut respond } = handler.await.unwrap();
        build.check(&carrier(&request));
        self.log.push(show_metadata(request.metadata()));
        requests.reader = Some(request.into_inner());

        for _ in 0..self.rng.u8(..3) {
            self.step(&mut requests).await;
        }

        let (mut replies, notes) = Flow::new(true);
        self.write(&mut replies);
        self.may_end(&mut replies, 2);
        let notes = notes.map(|note| if note.as_ref().is_ok_and(|note| note.text == "panic") { panic() } else { note });

        match self.rng.u8(..12) {
            0 => {
                calling.abort();
                respond.closed().await;
            }
            1 => {
                // HTTP/2 resets a stream only when nobody has its requests.
                drop((requests.reader.take(), respond));
                self.log.push(format!("{:?}", calling.await.unwrap().unwrap_err().code()));
            }
            2 | 3 => {
                _ = respond.send(Err(self.status()));
                self.log.push(show_status(&calling.await.unwrap().unwrap_err()));
            }
            _ => {
                _ = respond.send(Ok(Response::from_parts(self.metadata(), notes.boxed(), Default::default())));
                let response = calling.await.unwrap().unwrap();
                self.log.push(show_metadata(response.metadata()));
                replies.reader = Some(response.into_inner());
                return self.exchange(requests, replies).await;
            }
        }
        abandon(requests).await;
    }

    async fn exchange(&mut self, mut requests: Flow, mut replies: Flow) {
        self.read(&mut requests).await;
        self.read(&mut replies).await;

        for _ in 0..self.rng.u8(..10) {
            let flow = if self.rng.bool() { &mut requests } else { &mut replies };
            self.step(flow).await;
        }

        match (&replies.sender, &mut replies.reader) {
            (Some(sender), Some(reader)) if self.rng.bool() => {
                requests.reader = None;
                _ = sender.send(Ok(note("panic")));
                self.log.push(format!("{:?}", reader.message().await.map_err(|status| status.code())));
                abandon(requests).await;
            }
            (Some(_), _) => {
                requests.sender = None;
                abandon(replies).await;
            }
            (None, _) => abandon(requests).await,
        }
    }

    async fn step(&mut self, flow: &mut Flow) {
        if flow.reader.is_none() {
            return;
        }

        if self.rng.u8(..16) == 0 && !self.is_compressed {
            self.read_late(flow).await;
        }
        self.write(flow);
        if self.rng.u8(..16) == 0 {
            tokio::time::sleep(Duration::from_millis(self.rng.u64(..60))).await;
        }
        if !flow.is_reply {
            // If the replies were dropped, the end resets the stream, and HTTP/2 discards what has not left yet.
            self.read(flow).await;
        }
        self.may_end(flow, 5);
        self.read(flow).await;
        if self.rng.u8(..8) == 0 {
            self.log.push(format!("dropped, reply: {}", flow.is_reply));
            flow.reader = None;
        }
    }

    /// Reads only when the writer has sent a burst. HTTP/2 may not have given back half of the window yet, so the burst is smaller.
    async fn read_late(&mut self, flow: &mut Flow) {
        self.read(flow).await;
        let Some(sender) = &flow.sender else { return };
        let window = self.readers[usize::from(flow.is_reply)].window as usize;
        for note in std::iter::repeat_n(sized(window / 50), 20).chain([note("last")]) {
            _ = sender.send(Ok(note));
            flow.unread += 1;
        }
        flow.bursts.acquire().await.unwrap().forget();
        self.read(flow).await;
    }

    fn write(&mut self, flow: &mut Flow) {
        let Some(sender) = &flow.sender else { return };
        for _ in 0..self.rng.choice([0, 1, 1, 1, 2, 9]).unwrap() {
            _ = sender.send(Ok(self.note()));
            flow.unread += 1;
        }
    }

    /// Sends the end in one of `odds` cases.
    fn may_end(&mut self, flow: &mut Flow, odds: u8) {
        let Some(sender) = &flow.sender else { return };
        if self.rng.u8(..odds) == 0 {
            if flow.is_reply && self.rng.bool() {
                _ = sender.send(Err(self.status()));
                _ = sender.send(Ok(self.note()));
            }
            flow.sender = None;
            flow.unread += 1;
        }
    }

    async fn read(&mut self, flow: &mut Flow) {
        let Some(reader) = &mut flow.reader else { return };
        for _ in 0..std::mem::take(&mut flow.unread) {
            let seen = match reader.message().await {
                Ok(Some(note)) => format!("{} bytes, sum {}", note.data.len(), crc32c::crc32c(&note.data)),
                Ok(None) if flow.is_reply => {
                    format!("end {:?}", reader.trailers().await.unwrap().as_ref().map(show_metadata))
                }
                Ok(None) => "end".to_owned(),
                Err(status) => show_status(&status),
            };
            self.log.push(seen);
        }
    }

    /// The large sizes lie around those of a piece, and of the data that may travel with a head.
    fn note(&mut self) -> Note {
        let len = match self.rng.u8(..100) {
            _ if self.is_compressed => self.rng.usize(..2000),
            0 => (4 << 20) - self.rng.usize(..10),
            1..4 => (256 << 10) - self.rng.usize(250..280),
            4..6 => self.rng.usize(..3 << 20),
            6..25 => self.rng.usize(..70_000),
            _ => self.rng.usize(..50),
        };

        let mut pattern = [0; 251];
        self.rng.fill(&mut pattern);
        Note { data: bytes::Bytes::from(pattern.repeat(len / 251 + 1)).slice(..len), ..Note::default() }
    }

    fn metadata(&mut self) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        for _ in 0..self.rng.u8(..5) {
            let value = vec![self.rng.u8(b'a'..=b'z'); self.rng.choice([0, 1, 30, 1000]).unwrap()];
            match self.rng.choice(["a", "b", "c-bin"]).unwrap() {
                "c-bin" => metadata.append_bin("c-bin", MetadataValue::from_bytes(&value)),
                name => metadata.append(name, value.try_into().unwrap()),
            };
        }
        metadata
    }

    fn status(&mut self) -> Status {
        let details = vec![self.rng.u8(..); self.rng.usize(..40)];
        Status::with_details_and_metadata(Code::from(self.rng.i32(1..=16)), "é\n%", details.into(), self.metadata())
    }
}

/// Drops the reader after the other direction has ended. The producer must then be dropped too.
async fn abandon(flow: Flow) {
    drop(flow.reader);
    if let Some(sender) = flow.sender {
        sender.closed().await;
    }
}

/// Leaves out the two documented differences.
fn show_metadata(metadata: &MetadataMap) -> String {
    let mut entries =
        Vec::from_iter(metadata.as_ref().iter().filter(|(name, _)| *name != "date" && *name != "user-agent"));
    entries.sort_by_key(|(name, _)| name.as_str());
    format!("{entries:?}")
}

fn show_status(status: &Status) -> String {
    format!("{:?}", (status.code(), status.message(), status.details(), show_metadata(status.metadata())))
}
