//! Regions and lists, memory that UCX cannot register, and limits on locked memory.
//!
//! The cases over verbs run in a guest, one at a time and without `CAP_IPC_LOCK`: see `registration` in `xtask/scripts/rdma-guest.sh`.

pub mod bed;
mod depot;
mod late;
mod regions;

use futures_util::future::join_all;
use ucrpc::{AlignedBuf, Bytes, Channel, Dispatcher, DispatcherConfig, Server, SharedBuf, raw::wire::Segments};

use self::bed::{Client, Far, MIB, Store, ask, device_sends, far, limit_locked_memory, pattern, pinned, server};
use self::{depot::depot, late::*, regions::*};
use crate::case::{
    Case, EchoRequest, Over, SHM, TCP, UCX, VERBS, cases, echo_client::EchoClient, echo_server::EchoServer,
};

pub const CASES: &[Case] = cases![
    every_kind_of_memory_can_be_sent: &[UCX, VERBS],
    the_least_limit_that_fits_a_worker_is_enough: &[VERBS],
    bursts_and_kept_messages_fit_into_a_workers_buffers: &[UCX, VERBS],
    short_messages_wait_behind_those_without_a_buffer: &[VERBS],
    a_peer_may_die_while_memory_is_copied: &[VERBS],
    a_single_registration_ends_with_its_transfer: &[VERBS],
    a_server_keeps_far_more_than_it_may_lock: &[VERBS],
    dispatchers_without_room_for_a_worker_use_tcp: &[VERBS],
    a_limit_of_8_mib_means_tcp: &[VERBS],
    a_limit_of_84_mib_fails_no_call: &[VERBS],
    a_limit_of_256_mib_allows_rdma: &[VERBS],
    a_limit_of_1024_mib_allows_rdma: &[VERBS],
    two_regions_exchange_attachments_without_a_copy: &[TCP, SHM, UCX, VERBS],
    regions_are_registered_once_for_every_size: &[VERBS],
    pool_memory_is_registered_once_for_every_size: &[VERBS],
    a_list_of_10_000_pieces_is_copied_once_on_each_side: &[TCP, SHM, UCX, VERBS],
    large_pieces_go_from_list_to_list_without_a_copy: &[TCP, SHM, UCX, VERBS],
    a_shared_buffer_that_is_reused_is_registered_once: &[VERBS],
    lists_take_attachments_of_every_length: &[TCP, SHM, UCX],
    attachments_on_demand_go_both_ways_at_once: &[TCP, SHM, UCX],
    the_responses_to_a_hedged_call_compete_for_its_list: &[TCP, SHM, UCX],
    a_short_attachment_of_a_long_response_arrives_in_its_range: &[TCP, SHM, UCX],
    a_region_that_cannot_be_registered_is_copied: &[VERBS],
    a_late_transfer_never_touches_a_range_that_is_back: &[TCP, SHM, UCX, VERBS],
    depot: &[],
    server: &[],
];

/// Copied into a small message, eager in one fragment and in two, and by rendezvous.
const SIZES: [usize; 6] = [100, 6000, 9000, 12_000, 64 << 10, 1_100_000];

static CONSTANT: [u8; 1_100_000] = [7; 1_100_000];

/// A file that is mapped read-only.
fn mapped(content: &[u8]) -> Bytes {
    let mut file = tempfile::tempfile().expect("a file");
    std::io::Write::write_all(&mut file, content).expect("room");
    // SAFETY: the file has no name, so nobody else can change it.
    Bytes::from_owner(unsafe { memmap2::Mmap::map(&file) }.expect("a mapping"))
}

/// Memory that only the device finds fault with: it is read-only from its second half on.
fn refused(content: &[u8]) -> memmap2::MmapMut {
    let mut memory = memmap2::MmapMut::map_anon(content.len()).expect("memory");
    memory.copy_from_slice(content);
    let half = &mut memory[(content.len() / 2).next_multiple_of(rustix::param::page_size())..];
    // SAFETY: the pages belong to this mapping, and nothing writes to it any more.
    unsafe { rustix::mm::mprotect(half.as_mut_ptr().cast(), half.len(), rustix::mm::MprotectFlags::READ) }
        .expect("its pages");
    memory
}

fn shared(content: &[u8]) -> Bytes {
    let mut buf = SharedBuf::new(content.len()).expect("memory");
    buf.copy_from_slice(content);
    buf.freeze().expect("memory")
}

/// Sends each kind of memory as an attachment, in segments and as a message, and checks what comes back.
async fn send_every_kind(client: &Client) {
    let heap = pattern(CONSTANT.len(), 1);
    let kinds = [
        ("static", Bytes::from_static(&CONSTANT)),
        ("mapped", mapped(&heap)),
        ("shared", shared(&heap)),
        ("heap", heap),
    ];
    for (kind, memory) in &kinds {
        for size in SIZES {
            let sent = memory.slice(memory.len() - size..);
            let whole = client.echo(ask("")).attachment(sent.clone());
            let pieces = Segments::from(vec![sent.slice(..size / 3), sent.slice(size / 3..)]);
            let into = client.echo(ask("")).attachment(pieces).receive_into(AlignedBuf::new(size, 4096));
            for response in join_all([whole.into_future(), into.into_future()]).await {
                let response = response.unwrap_or_else(|status| panic!("{size} bytes of {kind} memory: {status}"));
                assert!(*response.attachment() == sent, "{size} bytes of {kind} memory have changed");
            }
        }
    }
    for size in SIZES {
        let message = EchoRequest { payload: kinds[1].1.slice(..size), ..EchoRequest::default() };
        let response = client.echo(message.clone()).attachment(kinds[0].1.slice(..size)).await.expect("a long head");
        assert!(response.payload == message.payload && *response.attachment() == CONSTANT[..size], "{size} bytes");
    }
    forward_every_size(client).await;
    client.assert_one_connection();
}

/// Sends through a gateway on this host, whose handler passes on attachments that are in the caller's shared memory.
async fn forward_every_size(next: &Client) {
    let service = EchoServer::new(Store::forwarding_to(next));
    let gateway = Server::builder().service(service).listen("auto://127.0.0.1:0").start().expect("a gateway");
    let on = Dispatcher::spawn(DispatcherConfig::default()).expect("a dispatcher");
    let channel: Channel = bed::connect(&gateway.address().to_string(), &on).await;
    assert_eq!(channel.transports(), ["shared memory"]);
    let client = EchoClient::new(channel);
    for size in SIZES {
        let sent = pattern(size, 2);
        let response = client.echo(ask("")).attachment(sent.clone()).await;
        let response = response.unwrap_or_else(|status| panic!("{size} forwarded bytes: {status}"));
        assert!(*response.attachment() == sent, "{size} forwarded bytes have changed");
    }
}

/// Whether the server's device reads this memory. Fragments would take a send for each 8 KiB.
async fn goes_by_rdma_read(client: &Client, memory: &Bytes) -> bool {
    let before = device_sends();
    client.echo(ask("drop")).attachment(memory.clone()).await.expect("a call");
    device_sends() - before < memory.len() as u64 / (32 << 10)
}

async fn every_kind_of_memory_can_be_sent(over: &'static Over) {
    let server = Far::start(over, None, 1);
    let client = server.connect_over_ucx(&far()).await;
    send_every_kind(&client).await;
    let refused = Bytes::from_owner(refused(&pattern(MIB, 11)));
    for sent in [refused.clone(), refused.slice(MIB / 2 - 6000..MIB / 2 + 6000)] {
        client.echo_intact(&sent).await;
    }
    client.assert_one_connection();
    if over.name == VERBS.name {
        assert!(goes_by_rdma_read(&client, &Bytes::from_static(&CONSTANT)).await);
    }
}

/// Next to its worker, the process can register hardly anything. Its peer can, or has the same limit.
async fn the_least_limit_that_fits_a_worker_is_enough(over: &'static Over) {
    limit_locked_memory(Some(16));
    let on = far();
    for limit in [Some(16), Some(1024)] {
        let server = Far::start(over, limit, 1);
        let (client, large) = (server.connect_over_ucx(&on).await, pattern(5 * MIB, 3));
        assert!(!goes_by_rdma_read(&client, &large).await, "the budget has no room for it");
        client.echo_intact(&large).await;
        if limit == Some(16) {
            send_every_kind(&client).await;
        }
    }
}

/// More messages are kept than UCX lends, and more are sent at once than a connection has in progress or UCX has buffers for.
async fn bursts_and_kept_messages_fit_into_a_workers_buffers(over: &'static Over) {
    let limit = (over.name == VERBS.name).then_some(16);
    limit_locked_memory(limit);
    let server = Far::start(over, limit, 1);
    let client = server.connect_over_ucx(&far()).await;
    let (small, large) = (pattern(6000, 9), mapped(&pattern(if limit.is_some() { 64 << 10 } else { 256 << 10 }, 10)));
    let kept = join_all((0..400).map(|_| client.echo(ask("keep")).attachment(small.clone()).into_future())).await;
    assert!(kept.iter().all(Result::is_ok), "{:?}", kept.iter().find(|result| result.is_err()));
    join_all((0..200).map(|i| client.echo_intact(if i % 2 == 0 { &large } else { &small }))).await;
    assert!(*client.echo(ask("return")).await.expect("a kept message").attachment() == small);
    client.assert_one_connection();
    let most = pinned().max(server.pinned());
    assert!(most <= 14 * MIB, "{most} bytes are pinned, more than the budget has");
}

/// Several connections together want more send buffers than a worker has, and the small calls among theirs need none.
async fn short_messages_wait_behind_those_without_a_buffer(over: &'static Over) {
    limit_locked_memory(Some(16));
    let server = Far::start(over, Some(16), 1);
    let on = far();
    let clients = join_all((0..4).map(|_| server.connect_over_ucx(&on))).await;
    let (short, long) = (Bytes::new(), pattern(12_000, 12));
    let load = async |client: &Client| {
        let bursts = join_all((0..150).map(|_| client.echo_intact(&long)));
        let small_calls = async {
            for _ in 0..20 {
                client.echo_intact(&short).await;
            }
        };
        tokio::join!(bursts, small_calls);
        client.assert_one_connection();
    };
    join_all(clients.iter().map(load)).await;
}

async fn a_peer_may_die_while_memory_is_copied(over: &'static Over) {
    limit_locked_memory(Some(16));
    let (on, large) = (far(), pattern(3 * MIB, 4));
    let server = Far::start(over, Some(16), 1);
    let client = server.connect_over_ucx(&on).await;
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..8 {
        calls.spawn(client.echo(ask("")).attachment(large.clone()).into_future());
    }
    calls.join_next().await.expect("a call").expect("no panic").expect("the first answer");
    drop(server);
    assert!(calls.join_all().await.iter().any(Result::is_err));
    let server = Far::start(over, Some(16), 1);
    server.connect_over_ucx(&on).await.echo_intact(&large).await;
}

/// Without a send quota, memory is either registered where it is or sent in fragments.
async fn a_single_registration_ends_with_its_transfer(over: &'static Over) {
    limit_locked_memory(Some(40));
    let server = Far::start(over, Some(1024), 1);
    let mut config = bed::config();
    config.pool.send_quota = 0;
    let client = server.connect_over_ucx(&Dispatcher::spawn(config).expect("a dispatcher")).await;
    let heap = pattern(16 * MIB, 5);
    let before = pinned();

    // Together, these exceed the budget for single buffers.
    for piece in heap.chunks(4 * MIB) {
        assert!(goes_by_rdma_read(&client, &heap.slice_ref(piece)).await, "a heap buffer is copied");
        depot::PATIENTLY.until("unpinned pages", || pinned() < before + piece.len()).await;
    }
}

async fn a_server_keeps_far_more_than_it_may_lock(over: &'static Over) {
    const BODIES: usize = 100;
    limit_locked_memory(Some(256));
    let (server, source) = (Far::start(over, Some(24), 1), pattern(1_100_000 + BODIES, 7));
    let client = server.connect_over_ucx(&far()).await;
    let body = |i| source.slice(i..i + 1_100_000);
    for i in 0..BODIES {
        client.echo(ask("keep")).attachment(body(i)).await.unwrap_or_else(|status| panic!("body {i}: {status}"));
    }
    for i in (0..BODIES).rev().take(12) {
        let response = client.echo(ask("return")).await.unwrap_or_else(|status| panic!("body {i}: {status}"));
        assert!(*response.attachment() == body(i), "body {i} has changed");
    }
    client.assert_one_connection();
}

/// Runs six clients on three dispatchers against a server with four, within these limits in MiB. Returns how many use RDMA.
async fn clients_over_rdma(over: &'static Over, ours: u64, theirs: u64) -> usize {
    limit_locked_memory(Some(ours));
    let (server, dispatchers) = (Far::start(over, Some(theirs), 4), [far(), far(), far()]);
    let mut clients = Vec::new();
    for on in dispatchers.iter().cycle().take(6) {
        clients.push(server.connect(on).await);
    }
    for size in [100, 12_000, 64 << 10, 1_100_000] {
        let sent = pattern(size, 8);
        join_all(clients.iter().map(|client| client.echo_intact(&sent))).await;
    }
    let reasons: Vec<_> = clients.iter().filter_map(Client::fallback_reason).collect();
    assert!(reasons.iter().all(|text| text.contains("may lock") && text.contains("ulimit -l")), "{reasons:?}");
    clients.iter().for_each(Client::assert_one_connection);
    clients.len() - reasons.len()
}

async fn dispatchers_without_room_for_a_worker_use_tcp(over: &'static Over) {
    let count = clients_over_rdma(over, 1024, 32).await;
    assert!((1..6).contains(&count), "{count} of 6 clients use rdma");
}

async fn a_limit_of_8_mib_means_tcp(over: &'static Over) {
    assert_eq!(clients_over_rdma(over, 8, 8).await, 0);
}

async fn a_limit_of_84_mib_fails_no_call(over: &'static Over) {
    assert!(clients_over_rdma(over, 84, 84).await > 0);
}

async fn a_limit_of_256_mib_allows_rdma(over: &'static Over) {
    assert_eq!(clients_over_rdma(over, 256, 256).await, 6);
}

async fn a_limit_of_1024_mib_allows_rdma(over: &'static Over) {
    assert_eq!(clients_over_rdma(over, 1024, 1024).await, 6);
}
