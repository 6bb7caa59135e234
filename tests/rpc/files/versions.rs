//! Files that change while they are read, disks that hang, and blocks that the server keeps.

use std::fs::{self, File};
use std::io::{Seek, Write};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, RwLock};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, UNIX_EPOCH};

use testkit::{
    block_on::block_on,
    calls::bytes_of,
    echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, echo_server::Echo},
    wait::eventually,
};
use ucrpc::raw::wire::Segments;
use ucrpc::transport::__private::os::IS_LINUX;
use ucrpc::{Bytes, CallContext, FileRange, FileTarget, GrpcCode, Reply, Server, ServerInterceptor, Status, Streaming};

use super::system::{self, Step};
use super::{MIB, Scene, assert_fails, content_of, file_of, joined, range};
use crate::bed::Bed;

/// Serves the range with the index that a request has in `sleep_ms`.
struct Ranges(Vec<FileRange>);

impl Echo for Ranges {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        cx.attach_file(self.0[request.sleep_ms as usize].clone()).await.map(|()| EchoResponse::default())
    }

    async fn list(&self, _: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        Ok(self.0[request.sleep_ms as usize].clone().into_stream())
    }
}

fn serve(bed: &Bed, ranges: Vec<FileRange>) -> (Server, EchoClient) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Ranges(ranges))));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    (server, client)
}

fn index(sleep_ms: u32) -> EchoRequest {
    EchoRequest { sleep_ms, ..EchoRequest::default() }
}

/// Lets the kernel's clock tick. Until then, a file whose status has changed is read twice whatever its time of modification is.
fn pass_tick() {
    std::thread::sleep(Duration::from_millis(60));
}

pub fn a_stream_is_one_version_of_its_file(bed: &Bed) {
    // No window lets the server read this far before the client does.
    let (folder, content) = (tempfile::tempdir().unwrap(), bytes_of(1, MIB).repeat(24));
    let (path, other) = (folder.path().join("model"), folder.path().join("other"));
    fs::write(&path, &content).unwrap();
    let file = File::options().write(true).open(&path).unwrap();
    let download = |range: FileRange, change: &dyn Fn()| {
        // On an old kernel, two writes within one tick of its clock would have the same time.
        file.set_modified(UNIX_EPOCH).and_then(|()| file.sync_all()).unwrap();
        pass_tick();
        let (_server, client) = serve(bed, vec![range]);
        let mut blocks = client.list(index(0)).blocking().unwrap().with_attachments();
        let (_, first) = blocks.blocking_next().unwrap().unwrap();
        change();
        joined(blocks.attach()).map(|rest| [&first[..], &rest].concat())
    };
    let whole = || block_on(FileRange::open(&path, ..)).unwrap();
    let part = || block_on(FileRange::open(&path, ..content.len() as u64)).unwrap();
    let append = || file.write_all_at(b"more", file.metadata().unwrap().len()).unwrap();

    assert!(download(whole().allow_changes(), &append).unwrap() == content);
    assert_fails(download(whole(), &append), GrpcCode::Aborted, "allow_changes");
    assert_fails(download(part(), &|| file.write_all_at(&content[..9], 0).unwrap()), GrpcCode::Aborted, "has changed");
    let overwrite_and_set_time_back =
        || file.write_all_at(&[!content[0]], 0).and_then(|()| file.set_modified(UNIX_EPOCH)).unwrap();
    assert_fails(download(part(), &overwrite_and_set_time_back), GrpcCode::Aborted, "has changed");
    file.write_all_at(&content[..1], 0).unwrap();
    let rename = || fs::write(&other, "new").and_then(|()| fs::rename(&other, &path)).unwrap();
    assert!(download(part(), &rename).unwrap() == content);
}

pub fn a_write_that_sets_no_time_fails_a_reading(bed: &Bed) {
    // A mapped page that is dirty takes writes without a fault. On tmpfs, so does one that has only been read.
    for (root, is_old) in [(std::env::temp_dir(), true), (std::env::temp_dir(), false), ("/dev/shm".into(), true)] {
        let Ok(folder) = tempfile::tempdir_in(&root) else { continue };
        let (path, content) = (folder.path().join("model"), bytes_of(1, MIB + 9));
        fs::write(&path, &content).unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let time = if is_old { UNIX_EPOCH } else { std::time::SystemTime::now() };
        let (_server, client) = serve(bed, vec![block_on(FileRange::open(&path, ..)).unwrap()]);
        assert!(joined(client.list(index(0)).blocking().unwrap()).unwrap() == content);

        // Each read follows a write to all blocks.
        let mapping = Mutex::new(system::map(&file));
        let hidden = move || mapping.lock().unwrap().chunks_mut(MIB / 2).for_each(|it| it[0] = it[0].wrapping_add(1));
        hidden();
        file.set_modified(time).unwrap();
        pass_tick();
        system::watch(folder.path(), move |step, _| (step == Step::Read).then(&hidden).and(None));
        assert_fails(client.list(index(0)).blocking().and_then(joined), GrpcCode::Aborted, "has changed");
        assert_fails(client.echo(index(0)).blocking(), GrpcCode::Aborted, "has changed");
    }
}

pub fn a_file_that_nobody_writes_is_read_once(bed: &Bed) {
    let (folder, content) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), bytes_of(1, 2 * MIB));
    let reads = Arc::new(AtomicUsize::new(0));
    let [large, small] = [("large", 2 * MIB), ("small", 9000)].map(|(name, len)| {
        fs::write(folder.path().join(name), &content[..len]).unwrap();
        let file = File::open(folder.path().join(name)).unwrap();
        file.set_modified(UNIX_EPOCH).and_then(|()| file.sync_all()).unwrap();
        FileRange::new(file, ..)
    });
    let (_server, client) = serve(bed, vec![large, small]);
    pass_tick();
    let counted = reads.clone();
    system::watch(folder.path(), move |step, _| (step == Step::Read).then(|| counted.fetch_add(1, SeqCst)).and(None));

    assert!(joined(client.list(index(0)).blocking().unwrap()).unwrap() == content);
    assert_eq!(reads.swap(0, SeqCst), if IS_LINUX { 4 } else { 8 });
    assert!(client.echo(index(1)).blocking().unwrap().attachment() == &content[..9000]);
    assert!(!IS_LINUX || reads.load(SeqCst) <= 1);
}

pub fn an_empty_file_is_confirmed_to_a_caller_that_asks(bed: &Bed) {
    let (_server, client) = serve(bed, vec![FileRange::new(file_of(&[]), ..)]);
    assert!(client.echo(index(0)).blocking().unwrap().metadata().is_empty());
    let reply = client.echo(index(0)).metadata("ucrpc-file", "wanted").blocking().unwrap();
    assert_eq!(reply.metadata().get("ucrpc-file"), Some("empty"));
}

pub fn arrows_batches_are_no_file(_: &Bed) {
    // A stream of the IPC format with an empty schema, which is the least that Python sends for a batch.
    let message = b"\x10\0\0\0\0\0\x0a\0\x0c\0\x06\0\x05\0\x08\0\x0a\0\0\0\0\x01\x04\0\x0c\0\0\0\x08\0\x08\0\0\0\x04\0\x08\0\0\0\x04\0\0\0\0\0\0\0";
    let batch = Bytes::from([&b"\xff\xff\xff\xff\x30\0\0\0"[..], message, b"\xff\xff\xff\xff\0\0\0\0"].concat());
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rows");
    let save = |blocks: Vec<Bytes>| {
        let blocks = Streaming::iter(blocks.into_iter().map(|block| Ok(((), block)))).attach();
        block_on(async { blocks.save_to(FileTarget::replace(&path).await?.sync(false)).await })
    };
    assert_eq!(save(vec![batch.clone()]), Ok(64));
    assert_fails(save(vec![batch.clone(); 2]), GrpcCode::FailedPrecondition, "has sent values");
    assert!(fs::read(&path).unwrap() == batch);

    // Numbers may begin and end as such a stream does.
    let numbers = Bytes::from([-1, 8, 3, 4, -1, 0].map(i32::to_le_bytes).concat());
    assert_eq!(save(vec![numbers; 2]), Ok(48));
}

pub fn a_lock_that_is_taken_during_a_write_stays(bed: &Bed) {
    let (scene, file) = (Scene::new(bed), file_of(&[]));
    let writing = scene.download(0, Some(9)).write_to(&file, 0);
    rustix::fs::fcntl_lock(&file, rustix::fs::FlockOperation::LockExclusive).unwrap();
    assert_eq!(block_on(writing), Ok(9));
    assert_eq!(ucrpc::transport::__private::os::holds_record_lock(&file), IS_LINUX);
}

pub fn the_close_error_of_a_duplicate_fails_a_write(bed: &Bed) {
    let (scene, folder) = (Scene::new(bed), tempfile::tempdir().unwrap());
    let file = File::create(folder.path().join("copy")).unwrap();
    system::watch(folder.path(), |step, _| (step == Step::Close).then_some(libc::EDQUOT));
    assert_fails(block_on(scene.download(0, Some(9)).write_to(&file, 0)), GrpcCode::ResourceExhausted, "cannot close");
}

pub fn only_a_block_with_an_end_may_be_read_beside_writes(bed: &Bed) {
    let (folder, content) = (tempfile::tempdir().unwrap(), bytes_of(1, 2 * MIB));
    fs::write(folder.path().join("store"), &content).unwrap();
    let file = Arc::new(File::options().read(true).write(true).open(folder.path().join("store")).unwrap());
    file.set_modified(UNIX_EPOCH).unwrap();
    let (_server, client) =
        serve(bed, vec![FileRange::new(file.clone(), ..), FileRange::new(file.clone(), 9..MIB as u64)]);
    system::watch(folder.path(), move |_, _| file.write_all_at(b"other", 0).ok().and(None));

    assert_fails(client.echo(index(0)).blocking(), GrpcCode::Aborted, "has changed");
    assert!(client.echo(index(1)).blocking().unwrap().attachment() == &content[9..MIB]);
}

pub fn a_disk_that_hangs_delays_only_its_own_files(bed: &Bed) {
    static SOUND: RwLock<()> = RwLock::new(());
    let (folder, content) = (tempfile::tempdir().unwrap(), bytes_of(1, MIB));
    let hung = Arc::new(File::options().read(true).write(true).create_new(true).open(folder.path().join("a")).unwrap());
    hung.set_len(MIB as u64).unwrap();
    let sound = File::from(rustix::fs::memfd_create("sound", rustix::fs::MemfdFlags::CLOEXEC).unwrap());
    sound.write_all_at(&content, 0).unwrap();
    let (_server, client) = serve(bed, vec![FileRange::new(hung.clone(), ..MIB as u64), FileRange::new(sound, ..)]);

    let (hang, (reads, has_read)) = (SOUND.write().unwrap(), std::sync::mpsc::channel());
    system::watch(folder.path(), move |step, _| {
        _ = (step == Step::Read).then(|| (reads.send(()), SOUND.read()));
        None
    });
    // These take all threads of the disk, and all of the connection's share for it.
    let calls: Vec<_> = (0..40).map(|_| client.echo(index(0)).into_future()).collect();
    assert_eq!(has_read.iter().take(16).count(), 16);
    assert!(*client.echo(index(1)).blocking().unwrap().attachment() == content);
    assert!(joined(client.list(index(1)).blocking().unwrap()).unwrap() == content);

    // Neither does a short read of the same disk wait for them. That of a new file needs a thread.
    assert_eq!(block_on(FileRange::new(file_of(b"short"), ..).read()).unwrap(), "short");

    // A cancelled read leaves nothing in the disk's queue.
    let again = Arc::new(hung.try_clone().unwrap());
    let mut read = Box::pin(FileRange::new(again.clone(), ..MIB as u64).read());
    assert!(read.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    drop(read);
    assert_eq!(Arc::strong_count(&again), 1);

    drop(hang);
    calls.into_iter().for_each(|call| assert_eq!(block_on(call).unwrap().attachment().len(), MIB));
}

pub fn a_snapshot_that_a_write_has_overtaken_fails(_: &Bed) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("block"), "old").unwrap();
    let file = Arc::new(File::options().read(true).write(true).open(folder.path().join("block")).unwrap());
    let (resume, resumed) = std::sync::mpsc::channel::<()>();
    let resumed = Mutex::new(resumed);
    system::watch(folder.path(), move |_, _| resumed.lock().unwrap().recv().ok().and(None));

    // The kind of the disk is still unknown, so the read takes a thread.
    file.set_modified(UNIX_EPOCH).unwrap();
    let reading = ucrpc::raw::__private::files::snapshot(&FileRange::new(file.clone(), 0..3), None, true);
    file.write_all_at(b"new", 0).and_then(|()| file.set_modified(UNIX_EPOCH)).unwrap();
    // The loss of a name also sets the status time, and must not excuse the write.
    fs::remove_file(folder.path().join("block")).unwrap();
    drop(resume);
    assert_fails(block_on(reading), GrpcCode::Aborted, "too slow");
}

pub fn a_store_on_a_slow_disk_may_write_other_ranges(_: &Bed) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("store"), "one two").unwrap();
    let file = Arc::new(File::options().read(true).write(true).open(folder.path().join("store")).unwrap());
    let writer = file.clone();
    system::watch(folder.path(), move |step, _| {
        if step == Step::Read {
            std::thread::sleep(Duration::from_millis(400));
            writer.write_all_at(b"six", 4).unwrap();
        }
        None
    });
    let reading = ucrpc::raw::__private::files::snapshot(&FileRange::new(file.clone(), 0..3), None, true);
    file.write_all_at(b"ten", 0).unwrap();
    assert_eq!(block_on(reading).unwrap(), "one");
}

pub fn a_cached_read_takes_no_other_thread(_: &Bed) {
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    let (path, content) = (folder.path().join("sample"), bytes_of(1, 110 << 10));
    fs::write(&path, &content).unwrap();
    let read = async || FileRange::open(&path, ..).await?.read().await;
    // The first read finds out what kind of disk this is.
    assert!(block_on(read()).unwrap() == content);

    static THREADS: RwLock<()> = RwLock::new(());
    let _stopped = THREADS.write().unwrap();
    system::watch(folder.path(), |_, _| THREADS.read().ok().and(None));
    let first_poll = std::pin::pin!(read()).poll(&mut Context::from_waker(Waker::noop()));
    assert_eq!(first_poll == Poll::Ready(Ok(content)), IS_LINUX);
}

pub fn an_interceptor_may_keep_blocks(bed: &Bed) {
    struct Cache(Mutex<Vec<Segments>>);
    impl ServerInterceptor for Cache {
        fn reply(&self, reply: &mut Reply) {
            self.0.lock().unwrap().push(reply.context.response.attachment.clone());
        }
    }
    let ranges = Ranges(vec![FileRange::new(file_of(&bytes_of(1, MIB)), ..)]);
    let server = bed.serve(Server::builder().interceptor(Cache(Mutex::default())).service(EchoServer::new(ranges)));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    for _ in 0..40 {
        assert_eq!(client.echo(index(0)).blocking().unwrap().attachment().len(), MIB);
    }
    eventually("no block counts", || ucrpc::raw::__private::file_bytes_held() == 0);
}

pub fn an_open_file_is_written_at_its_position_and_stays_locked(bed: &Bed) {
    let scene = Scene::new(bed);
    let mut file = Arc::new(file_of(&[]));
    file.write_all(b"head").unwrap();
    rustix::fs::fcntl_lock(&file, rustix::fs::FlockOperation::LockExclusive).unwrap();
    for (start, end) in [(0, MIB + 1), (MIB + 1, 2 * MIB)] {
        block_on(scene.download(start, Some(end)).save_to(FileTarget::at_position(file.clone()))).unwrap();
    }
    block_on(scene.download(0, Some(2)).save_to(FileTarget::at(file.clone(), 1).sync(true))).unwrap();
    assert_eq!(file.stream_position().unwrap(), 4 + 2 * MIB as u64);
    assert!(content_of(&file) == [b"h", &scene.content[..2], b"d", &scene.content[..2 * MIB]].concat());

    // This error also shows that the lock is still there.
    if IS_LINUX {
        let blocks = scene.client.list(range(0, None)).blocking().unwrap();
        assert_fails(block_on(blocks.write_to(&file, 0)), GrpcCode::FailedPrecondition, "FileTarget::at");
    }
}
