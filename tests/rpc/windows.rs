//! Interactive streams: a reader postpones its feedback, and no writer may wait for it in vain, whatever its window.

use ucrpc::raw::client::RawCaller;
use ucrpc::raw::service::StreamOffer;
use ucrpc::raw::streaming::StreamConfig;
use ucrpc::transport::spawn_local;
use ucrpc::{CallContext, Server, Status};

use crate::bed::{Bed, Case, cases};
use crate::echo::{self, EchoClient, EchoRequest, EchoResponse, EchoServer};
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] =
    cases![interactive_streams_work_with_every_window, a_writer_has_its_whole_window_after_the_reader_caught_up];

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
