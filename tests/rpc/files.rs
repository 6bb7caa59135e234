//! Attachments on the messages of streams, and ranges of files. None of them is ever lost or cut short without an error.

mod system;
mod uploads;
mod versions;

use std::fs::File;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, mpsc};

use futures_util::{StreamExt, TryStreamExt};
use testkit::{
    block_on::block_on,
    calls::{bytes_of, request},
    echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, echo_server::Echo},
    wait::{eventually, holds},
};
use tokio::sync::watch;
use ucrpc::raw::__private::file_bytes_held;
use ucrpc::raw::{client::Call, streaming::StreamConfig, wire::Segments};
use ucrpc::{Bytes, CallContext, Code, Dispatcher, DispatcherConfig, FileRange, GrpcCode, Server, Status, Streaming};

use self::{uploads::*, versions::*};
use crate::bed::{Bed, Case, cases};

pub const CASES: &[Case] = cases![
    attachments_stay_with_their_messages,
    a_reader_that_would_lose_an_attachment_fails,
    ranges_of_files_arrive_in_both_directions,
    a_range_that_cannot_be_read_fails_with_its_cause,
    a_file_that_shrinks_fails_its_stream,
    a_file_that_cannot_be_written_fails_its_call,
    streams_that_end_early_free_their_blocks,
    a_stream_is_one_version_of_its_file,
    a_write_that_sets_no_time_fails_a_reading,
    only_a_block_with_an_end_may_be_read_beside_writes,
    an_open_file_is_written_at_its_position_and_stays_locked,
    an_upload_survives_a_failed_call_and_a_power_cut_at_every_step,
    an_upload_that_is_given_up_at_any_step_never_undoes_its_retry,
    a_process_that_is_killed_at_any_step_leaves_a_whole_file,
];

/// Cases that fill a connection's share of the memory for files, or that no transport changes.
pub const SHARES: &[Case] = cases![
    unread_streams_leave_the_share_to_the_others,
    a_paused_client_holds_only_its_share_and_delays_nobody,
    an_interceptor_may_keep_blocks,
    a_disk_that_hangs_delays_only_its_own_files,
    a_cached_read_takes_no_other_thread,
    a_file_that_nobody_writes_is_read_once,
    an_empty_file_is_confirmed_to_a_caller_that_asks,
    a_snapshot_that_a_write_has_overtaken_fails,
    a_store_on_a_slow_disk_may_write_other_ranges,
    the_close_error_of_a_duplicate_fails_a_write,
    arrows_batches_are_no_file,
    a_lock_that_is_taken_during_a_write_stays
];

const MIB: usize = 1 << 20;

/// More than a stream's window, and no multiple of a block.
const SIZE: usize = 5 * MIB + 7;

/// Serves ranges of `source`, and writes uploads to `sink`.
struct Disk {
    source: Arc<File>,
    sink: Arc<File>,
    started: Arc<AtomicUsize>,
    /// A handler reads its block only while this is true.
    gate: watch::Sender<bool>,
}

fn range(start: usize, end: Option<usize>) -> EchoRequest {
    request([start, end.unwrap_or(usize::MAX)].map(usize::to_le_bytes).concat().into())
}

impl Disk {
    fn range(&self, request: &EchoRequest) -> FileRange {
        let [start, end] = <[_; 2]>::try_from(request.payload.as_chunks().0).unwrap().map(u64::from_le_bytes);
        FileRange::new(self.source.clone(), (Included(start), if end == u64::MAX { Unbounded } else { Excluded(end) }))
    }
}

impl Echo for Disk {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.started.fetch_add(1, SeqCst);
        self.gate.subscribe().wait_for(|is_open| *is_open).await.unwrap();
        cx.attach_file(self.range(&request)).await?;
        Ok(EchoResponse::default())
    }

    async fn list(&self, cx: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        Ok(self.range(&request).into_stream().until_stopping(cx))
    }

    /// The first message has the offset.
    async fn join(&self, _: &mut CallContext, mut all: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        let offset = all.next().await.unwrap()?.sleep_ms;
        let written = all.write_to(&self.sink, offset.into()).await?;
        Ok(EchoResponse { payload: written.to_string().into() })
    }

    async fn chat(&self, _: &mut CallContext, all: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        let pairs = all.with_attachments().map_ok(|(message, data)| (EchoResponse { payload: message.payload }, data));
        Ok(Streaming::new(pairs).attach())
    }
}

struct Scene {
    client: EchoClient,
    server: Server,
    content: Bytes,
    source: Arc<File>,
    sink: Arc<File>,
    started: Arc<AtomicUsize>,
    gate: watch::Sender<bool>,
}

impl Scene {
    fn new(bed: &Bed) -> Self {
        Self::with(bed, file_of(&bytes_of(1, SIZE)), file_of(&[]))
    }

    fn with(bed: &Bed, source: File, sink: File) -> Self {
        let (source, sink, started, gate) =
            (Arc::new(source), Arc::new(sink), Arc::default(), watch::Sender::new(true));
        let disk =
            Disk { source: source.clone(), sink: sink.clone(), started: Arc::clone(&started), gate: gate.clone() };
        let server = bed.serve(Server::builder().service(EchoServer::new(disk)));
        let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
        Self { client, server, content: bytes_of(1, SIZE), source, sink, started, gate }
    }

    fn download(&self, start: usize, end: Option<usize>) -> Streaming<EchoResponse> {
        self.client.list(range(start, end)).blocking().unwrap()
    }

    fn upload(&self, range: FileRange, offset: u32) -> Result<Bytes, Status> {
        let first = Streaming::iter([Ok(EchoRequest { sleep_ms: offset, ..EchoRequest::default() })]);
        Ok(self.client.join(first.followed_by(range.into_stream())).blocking()?.message.payload)
    }

    /// Only the test and the service have the file then.
    fn holds_nothing(&self) {
        let state = || (file_bytes_held(), Arc::strong_count(&self.source));
        eventually("the blocks and the file are released", || holds(state() == (0, 2), state));
    }
}

fn file_of(content: &[u8]) -> File {
    let file = tempfile::tempfile().unwrap();
    file.write_all_at(content, 0).unwrap();
    file
}

fn content_of(file: &File) -> Vec<u8> {
    let mut content = vec![0; file.metadata().unwrap().len() as usize];
    file.read_exact_at(&mut content, 0).unwrap();
    content
}

/// Keeps all blocks until the end, as a reader may.
fn joined(blocks: Streaming<EchoResponse>) -> Result<Vec<u8>, Status> {
    block_on(blocks.with_attachments().map_ok(|(_, block)| block).try_collect::<Vec<_>>()).map(|all| all.concat())
}

#[track_caller]
fn assert_fails<T>(result: Result<T, Status>, kind: GrpcCode, text: &str) {
    let status = result.err().expect("an error");
    assert!(status.kind() == kind && status.message().contains(text), "{status:?}");
}

fn attachments_stay_with_their_messages(bed: &Bed) {
    let scene = Scene::new(bed);
    // Short messages share packs, which one with an attachment must leave.
    let mut lengths = Vec::from_iter((0..300).map(|i| (i % 5, if i % 7 < 2 { i } else { 0 })));
    lengths.extend([(0, 1), (0, 4096), (9, 8192), (5000, 70_000), (MIB + 9, 1), (1, 3 * MIB), (0, 0), (20_000, 5)]);
    let sent: Vec<_> = (0..).zip(lengths).map(|(i, (len, more))| (bytes_of(i, len), bytes_of(i + 1, more))).collect();

    let in_pieces = |data: Bytes| Segments::from(vec![data.slice(..data.len() / 3), data.slice(data.len() / 3..)]);
    let pairs = sent.clone().into_iter().map(move |(payload, data)| Ok((request(payload), in_pieces(data))));
    let replies = scene.client.chat(Streaming::iter(pairs).attach()).blocking().unwrap().with_attachments();
    assert!(replies.response().is_some());
    let got: Vec<_> = block_on(replies.map_ok(|(message, data)| (message.payload, data)).try_collect()).unwrap();
    assert!(got == sent, "the first difference is at {:?}", got.iter().zip(&sent).position(|(a, b)| a != b));

    // An attachment is the body of one frame, however long it is. So nothing has joined it, and it has a body's alignment.
    let (_, longest) = got.iter().max_by_key(|(_, data)| data.len()).unwrap();
    assert!(
        bed.backend.name.starts_with("ucx")
            || bed.backend.name == "mem"
            || longest.as_ptr().addr().is_multiple_of(4096)
    );

    let too_long = Streaming::iter([Ok((request("x".into()), vec![0; 16 * MIB]))]).attach();
    let replies = scene.client.chat(too_long).blocking().unwrap();
    assert_eq!(joined(replies).unwrap_err().code(), Code::EMSGSIZE);
}

fn a_reader_that_would_lose_an_attachment_fails(bed: &Bed) {
    let scene = Scene::new(bed);
    let mut plain = scene.download(0, None);
    assert_fails(plain.blocking_next().unwrap(), GrpcCode::FailedPrecondition, "with_attachments");
    assert!(plain.blocking_next().is_none());

    // An adapter of `Stream` would turn the file into empty messages, and the upload into an empty file.
    let first = futures_util::stream::iter([Ok(EchoRequest::default())]);
    let adapted = Streaming::new(first.chain(FileRange::new(scene.source.clone(), ..).into_stream()));
    assert_fails(scene.client.join(adapted).blocking(), GrpcCode::FailedPrecondition, "with_attachments");

    // The opposite mistake would also leave an empty file.
    let in_a_field = Streaming::iter([Ok(EchoRequest::default()), Ok(request("data".into()))]);
    assert_fails(scene.client.join(in_a_field).blocking(), GrpcCode::FailedPrecondition, "writes only attachments");

    // A stream of bytes announces no attachments, as brpc and older releases do not.
    let method = ucrpc::raw::call::MethodName::from_static("ucrpc.example.Echo", "List");
    let call = Call::<_, _, EchoResponse>::new(scene.client.caller().clone(), method, range(0, None));
    let call = call.stream_kind(ucrpc::raw::wire::StreamKind::Responses);
    let (_, mut bytes) = block_on(call.open_stream(StreamConfig::default())).unwrap();
    assert_fails(block_on(bytes.next()).unwrap(), GrpcCode::FailedPrecondition, "the peer cannot read");
    scene.holds_nothing();
}

fn ranges_of_files_arrive_in_both_directions(bed: &Bed) {
    let scene = Scene::new(bed);
    for (start, end) in [(0, None), (SIZE, None), (9, Some(9)), (1, Some(2)), (4095, Some(MIB + 4095)), (3 * MIB, None)]
    {
        let expected = &scene.content[start..end.unwrap_or(SIZE)];
        assert!(scene.client.echo(range(start, end)).blocking().unwrap().attachment() == expected);
        assert!(joined(scene.download(start, end)).unwrap() == expected);

        let copy = file_of(b"header");
        assert_eq!(block_on(scene.download(start, end).write_to(&copy, 4)).unwrap(), expected.len() as u64);
        let kept = &b"er"[expected.len().min(2)..];
        assert!(content_of(&copy) == [b"head", expected, kept].concat());
    }

    assert_eq!(scene.upload(FileRange::new(scene.source.clone(), 5..), 3).unwrap(), (SIZE - 5).to_string());
    assert!(content_of(&scene.sink) == [&[0; 3], &scene.content[5..]].concat());
    assert!(block_on(FileRange::new(scene.source.clone(), 7..=9).read()).unwrap() == scene.content[7..10]);
    scene.holds_nothing();
}

fn a_range_that_cannot_be_read_fails_with_its_cause(bed: &Bed) {
    let fails = |scene: &Scene, start, end, kind, text| {
        assert_fails(scene.client.echo(range(start, end)).blocking(), kind, text);
        assert_fails(joined(scene.download(start, end)), kind, text);
        scene.holds_nothing();
    };
    let scene = Scene::new(bed);
    fails(&scene, 0, Some(SIZE + 1), GrpcCode::OutOfRange, "the file has 5242887");
    fails(&scene, SIZE + 1, None, GrpcCode::OutOfRange, "the file has 5242887");
    fails(&scene, 2, Some(1), GrpcCode::InvalidArgument, "ends before it starts");
    assert_fails(
        scene.upload(FileRange::new(scene.source.clone(), ..u64::MAX), 0),
        GrpcCode::OutOfRange,
        "the file has",
    );

    // The client chooses this length, so the server must refuse it before it takes the memory.
    scene.source.set_len(1 << 30).unwrap();
    let generous = bed.channel(&scene.server).max_message(3 << 29).connect_lazy().unwrap();
    block_on(generous.connected()).unwrap();
    for client in [scene.client.clone(), EchoClient::new(generous)] {
        assert_fails(client.echo(range(0, None)).blocking(), GrpcCode::ResourceExhausted, "send it as a stream");
    }

    let folder = tempfile::tempdir().unwrap();
    let with = |source| Scene::with(bed, source, file_of(&[]));
    fails(&with(File::open(folder.path()).unwrap()), 0, None, GrpcCode::InvalidArgument, "not a regular file");
    if cfg!(target_os = "linux") {
        fails(&with(File::open("/proc/version").unwrap()), 0, None, GrpcCode::InvalidArgument, "with a size");
        let claims_a_page = File::open("/sys/devices/system/cpu/online").unwrap();
        fails(&with(claims_a_page), 0, None, GrpcCode::InvalidArgument, "fewer bytes than its size says");
    }
    let write_only = File::create(folder.path().join("file")).unwrap();
    write_only.set_len(9).unwrap();
    fails(&with(write_only), 0, None, GrpcCode::Internal, "cannot read the file: Bad file descriptor");

    let missing = Status::from(File::open(folder.path().join("secret")).unwrap_err());
    assert_eq!((missing.kind(), missing.message()), (GrpcCode::NotFound, "no such file or directory"));
}

fn a_file_that_shrinks_fails_its_stream(bed: &Bed) {
    let scene = Scene::new(bed);
    // No window lets the server read this far before the client does.
    scene.source.set_len(1 << 30).unwrap();
    let mut blocks = scene.download(0, None).with_attachments();
    blocks.blocking_next().unwrap().unwrap();
    scene.source.set_len(SIZE as u64).unwrap();
    let status = block_on(blocks.attach().write_to(&file_of(&[]), 0)).unwrap_err();
    assert!(status.to_string().starts_with("DataLoss: the file has shrunk"), "{status}");
    scene.holds_nothing();
}

fn a_file_that_cannot_be_written_fails_its_call(bed: &Bed) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("file");
    std::fs::write(&path, "old").unwrap();
    let appending = || File::options().append(true).open(&path).unwrap();
    let mut sinks = vec![
        (File::open(&path).unwrap(), GrpcCode::Internal, "cannot write the file: Bad file descriptor"),
        (appending(), GrpcCode::InvalidArgument, "open for appending"),
    ];
    if cfg!(target_os = "linux") {
        let full = File::options().write(true).open("/dev/full").unwrap();
        sinks.push((full, GrpcCode::ResourceExhausted, "No space left on device"));
    }
    for (sink, kind, text) in sinks {
        let scene = Scene::with(bed, file_of(&bytes_of(1, SIZE)), sink);
        assert_fails(block_on(scene.download(0, None).write_to(&scene.sink, 0)), kind, text);
        assert_fails(scene.upload(FileRange::new(scene.source.clone(), ..), 0), kind, text);
        scene.holds_nothing();
    }

    // A download may continue a file that is open for appending.
    let scene = Scene::new(bed);
    block_on(scene.download(3, Some(9)).write_to(&appending(), 3)).unwrap();
    assert_eq!(std::fs::read(&path).unwrap(), [b"old", &scene.content[3..9]].concat());
}

fn streams_that_end_early_free_their_blocks(bed: &Bed) {
    let scene = Scene::new(bed);
    scene.source.set_len(1 << 30).unwrap();
    let begin = || {
        let mut blocks = scene.download(0, None).with_attachments();
        blocks.blocking_next().unwrap().unwrap();
        blocks.attach()
    };
    drop(begin());
    scene.holds_nothing();

    let blocks = begin();
    drop(scene.server);
    assert!(block_on(blocks.write_to(&file_of(&[]), 0)).is_err());
    eventually("the server has dropped the file", || file_bytes_held() == 0 && Arc::strong_count(&scene.source) == 1);
}

/// The windows of these streams together exceed the share, and the client reads the last one first.
fn unread_streams_leave_the_share_to_the_others(bed: &Bed) {
    let scene = Scene::new(bed);
    scene.source.set_len(1 << 30).unwrap();
    let unread: Vec<_> = (0..80).map(|_| scene.download(0, None)).collect();
    assert!(joined(scene.download(0, Some(SIZE))).unwrap() == scene.content);
    eventually("no block waits for a window", || holds(file_bytes_held() == 0, file_bytes_held));
    drop(unread);
    scene.holds_nothing();
}

fn a_paused_client_holds_only_its_share_and_delays_nobody(bed: &Bed) {
    const CALLS: usize = 40;
    const SHARE: u64 = 32 << 20;
    let scene = Scene::new(bed);
    let own = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let paused = EchoClient::new(bed.channel(&scene.server).on(&own).connect_lazy().unwrap());
    scene.gate.send_replace(false);
    let calls: Vec<_> = (0..CALLS).map(|at| paused.echo(range(at, Some(at + 4 * MIB))).into_future()).collect();
    eventually("all handlers have started", || scene.started.load(SeqCst) == CALLS);

    let ((stopped, has_stopped), (resume, resumed)) = (mpsc::channel(), mpsc::channel::<()>());
    own.spawn_task(move || async move {
        stopped.send(()).unwrap();
        _ = resumed.recv();
    });
    has_stopped.recv().unwrap();
    scene.gate.send_replace(true);
    eventually("the paused client has its share", || holds(file_bytes_held() == SHARE, file_bytes_held));

    assert!(*scene.client.echo(range(0, None)).blocking().unwrap().attachment() == scene.content);
    assert!(joined(scene.download(0, None)).unwrap() == scene.content);
    eventually("it has got no more meanwhile", || holds(file_bytes_held() <= SHARE, file_bytes_held));

    drop(resume);
    for (at, call) in calls.into_iter().enumerate() {
        assert!(block_on(call).unwrap().attachment() == &scene.content[at..at + 4 * MIB]);
    }
    scene.holds_nothing();
}
