//! Open connections of a process that can get no descriptor, or no mapping. Each case has a process of its own.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{processes::start, *};
use crate::{
    AlignedBuf, Announcement, Body, Connection, ConnectionConfig, Dispatcher, DispatcherConfig, ErrorKind,
    ListenConfig, LocalDispatcher, RecvBuf, RecvPlan,
};

#[test]
fn connections_work_without_descriptors_or_mappings_and_notice_a_stall() {
    for role in ["no-descriptors", "no-mappings", "stall"] {
        let status = start(role).wait().expect("our child");
        assert!(status.success(), "{role}: {status}");
    }
}

#[test]
fn new_connections_share_memory_again_after_a_shortage_of_mappings() {
    assert!(start("recovery").wait().expect("our child").success());
}

fn limit(resource: Resource, current: Option<u64>) {
    setrlimit(resource, Rlimit { current, ..getrlimit(resource) }).expect("our own limit");
}

fn dispatcher() -> LocalDispatcher {
    LocalDispatcher::new(DispatcherConfig::default().ucx(false)).expect("a dispatcher")
}

async fn connect(from: &Dispatcher, to: &Dispatcher, config: ConnectionConfig) -> (Connection, Connection) {
    let path = std::env::temp_dir().join(format!("ucrpc-shortage-{}.sock", std::process::id()));
    let address = format!("shm://{}", path.display());
    let mut listener = to.listen(&*address, ListenConfig::default().connection(config)).expect("a listener");
    let client = from.connect(listener.local_address(), ConnectionConfig::default()).await.expect("connected");
    (client, listener.accept().await.expect("a client"))
}

/// Sends frames of every form, while `resource` is at 0. The receiver has memory for them already.
fn pass_frames_without(resource: Resource, heads: &[usize]) {
    let local = dispatcher();
    let on = local.handle();
    let lengths = [9000, 64 << 10, (64 << 10) + 1, 1 << 20];
    let sizes: Vec<_> = heads.iter().flat_map(|head| lengths.map(|body| (*head, body))).collect();
    let buffer = |len| RecvBuf::Aligned(AlignedBuf::new(len, 64));
    let targets = std::sync::Mutex::new(sizes.iter().map(|_| buffer(1 << 20)).collect::<Vec<_>>());
    let planner = move |_: &Announcement<'_>| RecvPlan::Into(targets.lock().expect("no panic").pop().expect("enough"));
    let frames = || (0..).zip(&sizes).map(|(number, (head, body))| frame(number, *head, *body));
    let expected: Vec<_> = frames().map(|frame| (frame.head, frame.body.into_bytes().expect("bytes"))).collect();
    let mut sent: Vec<_> = frames().collect();
    let mut owned = buffer(expected[1].1.len());
    owned.as_mut_slice().copy_from_slice(&expected[1].1);
    sent[1].body = Body::Buf(owned);
    // Free memory on the heap, for the small allocations that every transport makes.
    let mut heap: Vec<_> = (0..64).map(|_| vec![0_u8; 60_000]).collect();
    heap.drain(..63);
    local.block_on(async {
        let (client, mut server) = connect(&on, &on, ConnectionConfig::default().planner(planner)).await;
        let before = getrlimit(resource).current;
        limit(resource, Some(0));
        for frame in sent {
            client.send(frame).await.expect("sent");
        }
        for (head, body) in &expected {
            let received = server.recv().await.expect("a frame");
            assert!(received.head == head && received.body.into_bytes().expect("bytes") == body);
        }
        limit(resource, before);
    });
}

pub(super) fn without_descriptors() {
    pass_frames_without(Resource::Nofile, &[0, 100, 9000, 60_000]);
}

pub(super) fn after_a_shortage_of_mappings() {
    let local = LocalDispatcher::new(DispatcherConfig::default().ucx(false).shared_memory(true)).expect("a dispatcher");
    let on = local.handle();
    local.block_on(async {
        let listener = on.listen("auto://127.0.0.1:0", ListenConfig::default()).expect("a listener");
        let _idle = connect(&on, &on, ConnectionConfig::default()).await;
        for is_over in [false, true] {
            crate::memory::budget::others::pretend_shortage(is_over);
            let client = on.connect(listener.local_address(), ConnectionConfig::default()).await.expect("connected");
            let transport = client.transport().expect("open");
            assert_eq!(*transport == crate::Transport::SharedMemory, is_over, "{transport:?}");
        }
    });
}

pub(super) fn without_mappings() {
    pass_frames_without(Resource::As, &[0, 100]);
}

/// The sender's dispatcher stops running after it has published the record.
pub(super) fn with_a_stalled_sender() {
    let receiving = Dispatcher::spawn(DispatcherConfig::default().ucx(false)).expect("a dispatcher");
    let (sending, waiting) = (dispatcher(), dispatcher());
    let config = ConnectionConfig::default().frame_timeout(Duration::from_millis(100));
    let on = sending.handle();
    let (client, mut server) = sending.block_on(connect(&on, &receiving, config.pause_timeout(PATIENCE)));
    limit(Resource::Nofile, Some(0));
    sending.block_on(async { client.send_tracked(frame(1, 0, 2 << 20)).expect("room").await.expect("sent") });
    let error = waiting.block_on(server.recv()).expect_err("the body never arrives");
    assert!(error.kind() == ErrorKind::TimedOut && error.text().contains("frame_timeout"), "{error}");
}
