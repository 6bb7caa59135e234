//! The windows of streams. A reader postpones its feedback, and no writer may wait for it in vain, whatever its window.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use testkit::{
    echo::{self, EchoClient, EchoRequest, EchoResponse, EchoServer},
    wait::eventually,
};
use tokio::sync::mpsc;
use ucrpc::raw::client::RawCaller;
use ucrpc::raw::service::StreamOffer;
use ucrpc::raw::streaming::StreamConfig;
use ucrpc::transport::spawn_local;
use ucrpc::{CallContext, Server, Status, Streaming};

use crate::bed::{Bed, Case, cases};
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] =
    cases![interactive_streams_work_with_every_window, a_writer_has_its_whole_window_after_the_reader_caught_up];

pub const GENERATED: &[Case] = cases![generated_streams_have_the_window_that_both_builders_allow];

const WINDOWS: [u64; 7] = [1, 2, 3, 64, 129, 1000, 16 << 10];

/// Sends each message back. The request is the number of bytes in its window.
struct Mirror;

impl echo::echo_server::Echo for Mirror {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let window = std::str::from_utf8(&request.payload).unwrap().parse().unwrap();
        let mut stream = StreamOffer::from_context(context)?.accept(context, StreamConfig::default().window(window))?;
        spawn_local(async move {
            while let Some(Ok(message)) = stream.next().await {
                if stream.send(message).await.is_err() {
                    return;
                }
            }
        })
        .unwrap();
        Ok(EchoResponse::default())
    }
}

fn interactive_streams_work_with_every_window(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Mirror)));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let open = |window: u64| {
        let open = client.echo(request(window.to_string().into())).open_stream(StreamConfig::default().window(window));
        (window as usize, channel.block_on(open).unwrap().1)
    };
    // They take turns, so their frames also wait for each other.
    let mut streams = WINDOWS.map(open);
    for round in 0..40 {
        let message = |window: usize| bytes_of(round, round * 31 % (window / 4 + 3));
        for (window, stream) in &mut streams {
            channel.block_on(stream.send(message(*window))).unwrap();
        }
        for (window, stream) in &mut streams {
            assert!(channel.block_on(stream.next()).unwrap().unwrap() == message(*window), "a window of {window}");
        }
    }
}

fn a_writer_has_its_whole_window_after_the_reader_caught_up(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Mirror)));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    // With a window of one byte, a write of this side ends only after the server has taken the message before it.
    let open =
        EchoClient::new(channel.clone()).echo(request("1000".into())).open_stream(StreamConfig::default().window(1));
    let (_, mut stream) = channel.block_on(open).unwrap();
    channel.block_on(async {
        // This side has consumed 400 bytes, which is too little for a report.
        for round in 0..4 {
            stream.send(bytes_of(round, 100)).await.unwrap();
            stream.next().await.unwrap().unwrap();
        }
        // The server writes ten messages that nobody reads, and takes the eleventh.
        for round in 0..12 {
            stream.send(bytes_of(round, 100)).await.unwrap();
        }
        for round in 0..12 {
            assert!(stream.next().await.unwrap().unwrap() == bytes_of(round, 100));
        }
    });
}

const MESSAGE: u64 = 256 << 10;

/// Returns so many payloads, and counts those that were taken.
fn counted(count: u64, taken: Arc<AtomicU64>) -> impl Iterator<Item = Bytes> {
    let payload = bytes_of(0, MESSAGE as usize);
    (0..count).map(move |_| {
        taken.fetch_add(1, SeqCst);
        payload.clone()
    })
}

/// Writes `count` messages for `List`, and leaves those of `Chat` to the test.
struct Bulk {
    count: u64,
    taken: Arc<AtomicU64>,
    uploads: mpsc::UnboundedSender<Streaming<EchoRequest>>,
}

impl echo::echo_server::Echo for Bulk {
    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::iter(counted(self.count, self.taken.clone()).map(|payload| Ok(EchoResponse { payload }))))
    }

    async fn chat(
        &self,
        _: &mut CallContext,
        requests: Streaming<EchoRequest>,
    ) -> Result<Streaming<EchoResponse>, Status> {
        assert!(self.uploads.send(requests).is_ok());
        Ok(Streaming::new(futures_util::stream::pending()))
    }
}

/// All numbers count messages. The default window has 8, and a reader with it resets a writer that is 80 ahead.
fn generated_streams_have_the_window_that_both_builders_allow(bed: &Bed) {
    for (of_server, of_channel, down, up) in [(96, 96, 96, 96), (96, 8, 8, 8), (16, u64::MAX, 16, 16), (0, 4, 1, 4)] {
        let count = down + 10;
        let [downloaded, uploaded] = [(); 2].map(|()| Arc::new(AtomicU64::new(0)));
        let (uploads, mut arrivals) = mpsc::unbounded_channel();

        // `max_message` sets other limits of the same streams.
        let service = EchoServer::new(Bulk { count, taken: downloaded.clone(), uploads });
        let server =
            bed.serve(Server::builder().service(service).stream_window(of_server * MESSAGE).max_message(1 << 20));
        let channel = bed.channel(&server).stream_window(MESSAGE.saturating_mul(of_channel)).max_message(1 << 20);
        let client = EchoClient::new(channel.connect_lazy().unwrap());

        let mut download = client.list(EchoRequest::default()).blocking().unwrap();
        let requests = Streaming::iter(counted(count, uploaded.clone()).map(|payload| Ok(request(payload))));
        let _replies = client.chat(requests).blocking().unwrap();
        let mut upload = arrivals.blocking_recv().unwrap();

        // A producer may be asked for one message that does not fit yet.
        eventually("the windows are full", || downloaded.load(SeqCst) >= down && uploaded.load(SeqCst) >= up);
        std::thread::sleep(Duration::from_millis(100));
        assert!(downloaded.load(SeqCst) <= down + 1 && uploaded.load(SeqCst) <= up + 1, "{downloaded:?} {uploaded:?}");

        for payload in counted(count, Arc::default()) {
            assert!(download.blocking_next().unwrap().unwrap().payload == payload);
            assert!(upload.blocking_next().unwrap().unwrap().payload == payload);
        }
    }
}
