//! What regions and lists cost in registrations and copies.

use std::{ops::Range, time::Duration};

use futures_util::future::join_all;
use ucrpc::{
    Bytes, Channel, Code, MemoryRegion, RecvBuf, RegionBuf,
    transport::{MemoryStats, Purpose},
};

use super::{
    bed::{MIB, PATIENCE, ask, device_sends, pattern},
    depot::{Counts, Depot, LARGE_PIECE, PATIENTLY, PIECE, Receives},
};
use crate::case::{EchoRequest, Over, UCX, VERBS, echo_client::EchoClient};

const NOTHING: [Counts; 2] = [Counts { registrations: 0, fallback_copies: 0, list_copies: 0 }; 2];

/// Sizes of attachments, and how many calls send each. The large ones take long under emulation.
const SIZES: [(usize, usize); 5] = [(16 << 10, 100), (64 << 10, 20), (1_100_000, 4), (8 * MIB, 2), (64 * MIB, 1)];

async fn registered(over: &Over, region: &MemoryRegion) {
    if over.name == VERBS.name {
        PATIENTLY.until("the registration", || region.is_registered()).await;
    }
}

/// Sends `len` bytes from `at` on through the server's region, and receives them directly behind.
async fn exchange(depot: &Depot, region: &MemoryRegion, at: usize, len: usize) {
    let (expected, mut sent) = (pattern(len, at as u64), region.take(at..at + len).await.expect("inside"));
    sent.copy_from_slice(&expected);
    let into = region.take(at + len..at + 2 * len).await.expect("inside");
    let response = depot.echo(ask("region")).attachment(sent.freeze()).receive_into(into).await;
    let response = response.unwrap_or_else(|status| panic!("{len} bytes: {status}"));
    assert!(*response.attachment() == expected, "{len} bytes have changed");
    assert_eq!(region.offset_of(response.attachment()), Some(at + len));
}

pub async fn two_regions_exchange_attachments_without_a_copy(over: &'static Over) {
    // It exists before UCX has started.
    let region = MemoryRegion::from_owner(vec![0; 3 * MIB]);
    let depot = Depot::start(over, 2 * MIB, Receives::OnDemand).await;
    registered(over, &region).await;
    let is_verbs = over.name == VERBS.name;
    let sends = is_verbs.then(device_sends);
    for at in [0, 12_345] {
        exchange(&depot, &region, at, MIB).await;
    }
    assert!(sends.is_none_or(|before| device_sends() - before < 64), "fragments take 128 sends for each MiB");
    for len in [1, 6000, 12_000, 16 << 10] {
        exchange(&depot, &region, 77, len).await;
    }
    // No pool has registered anything, so no attachment has passed through one.
    assert_eq!(depot.counts().await, [Counts { registrations: is_verbs.into(), ..Counts::default() }; 2]);
    assert_eq!(region.is_registered(), is_verbs);
    if is_verbs {
        drop(region.take(0..region.size()).await);
        let pinned = MemoryStats::now().pinned_bytes;
        drop(region);
        PATIENTLY.until("unpinned pages", || MemoryStats::now().pinned_bytes + 2 * MIB as u64 <= pinned).await;
    }
}

pub async fn regions_are_registered_once_for_every_size(over: &'static Over) {
    let depot = Depot::start(over, 64 * MIB, Receives::OnDemand).await;
    let region = MemoryRegion::new(129 * MIB).expect("memory");
    registered(over, &region).await;
    for (len, calls) in SIZES {
        // Each call uses another slice.
        let work = async {
            for call in 0..calls {
                exchange(&depot, &region, call * len + 1, len).await;
            }
        };
        assert_eq!(depot.cost_of(&format!("{calls} calls of {len} bytes"), work).await, NOTHING);
    }
}

pub async fn pool_memory_is_registered_once_for_every_size(over: &'static Over) {
    let depot = Depot::start(over, 0, Receives::AtOnce).await;
    for (len, calls) in SIZES {
        let send = async || {
            let sent = depot.on.pool().get(len, Purpose::Send).expect("the quota").freeze();
            depot.echo(ask("drop")).attachment(sent).await.unwrap_or_else(|status| panic!("{len} bytes: {status}"));
        };
        send().await;
        let work = async {
            for _ in 0..calls {
                send().await;
            }
        };
        assert_eq!(depot.cost_of(&format!("{calls} calls of {len} bytes"), work).await, NOTHING);
    }
}

pub async fn a_list_of_10_000_pieces_is_copied_once_on_each_side(over: &'static Over) {
    const COUNT: usize = 10_000;
    let depot = Depot::start(over, COUNT * PIECE, Receives::OnDemand).await;
    let (region, content) = (MemoryRegion::new(2 * COUNT * PIECE).expect("memory"), pattern(COUNT * PIECE, 2));
    let page = |page: usize| region.try_take(page * PIECE..(page + 1) * PIECE).expect("a free page");
    // The even pages are sent, and the odd ones receive.
    let fill = |(index, piece)| {
        let mut buf = page(2 * index);
        buf.copy_from_slice(piece);
        buf.freeze()
    };
    let sent: Vec<Bytes> = content.chunks(PIECE).enumerate().map(fill).collect();
    let echo = async || {
        let into = (0..COUNT).map(|index| page(2 * index + 1)).collect();
        let call = depot.echo(ask("list")).attachment(sent.clone());
        let (response, mut list) = call.receive_into_list(into).await.expect("a call");
        assert!(response.attachment().is_empty() && list.iter().map(RecvBuf::as_slice).eq(content.chunks(PIECE)));
        assert_eq!(region.offset_of(&list[COUNT - 1]), Some(region.size() - PIECE));
        list.iter_mut().for_each(|buf| buf.as_mut_slice().fill(0));
    };
    registered(over, &region).await;
    echo().await;
    // Each process sends a list and receives one. Only UCX needs the pieces joined.
    let list_copies = if over.transport == UCX.transport { 2 } else { 0 };
    assert_eq!(depot.cost_of("a list each way", echo()).await, [Counts { list_copies, ..Counts::default() }; 2]);
}

pub async fn large_pieces_go_from_list_to_list_without_a_copy(over: &'static Over) {
    const COUNT: usize = 12;
    let depot = Depot::start(over, COUNT * LARGE_PIECE, Receives::OnDemand).await;
    let (region, content) =
        (MemoryRegion::new(2 * COUNT * LARGE_PIECE).expect("memory"), pattern(COUNT * LARGE_PIECE, 8));
    let page = |page: usize| region.try_take(page * LARGE_PIECE..(page + 1) * LARGE_PIECE).expect("a free page");
    registered(over, &region).await;
    let mut sent: Vec<_> = (0..COUNT).map(|index| page(2 * index)).collect();
    sent.iter_mut().zip(content.chunks(LARGE_PIECE)).for_each(|(buf, piece)| buf.copy_from_slice(piece));
    let call = depot.echo(ask("large list")).attachment(sent.into_iter().map(RegionBuf::freeze).collect::<Vec<_>>());
    let work = async {
        let into = (0..COUNT).map(|index| page(2 * index + 1)).collect();
        let (_, list) = call.receive_into_list(into).await.expect("a call");
        assert!(list.iter().map(RecvBuf::as_slice).eq(content.chunks(LARGE_PIECE)));
    };
    assert_eq!(depot.cost_of("a list of large pieces each way", work).await, NOTHING);
}

pub async fn a_shared_buffer_that_is_reused_is_registered_once(over: &'static Over) {
    const SLICE: usize = 64 << 10;
    let (depot, content) = (Depot::start(over, SLICE, Receives::OnDemand).await, pattern(16 * SLICE, 9));
    let (shared, into) = (super::shared(&content), MemoryRegion::new(SLICE).expect("memory"));
    registered(over, &into).await;
    let send = async |slices: Range<usize>| {
        for at in slices.map(|slice| slice * SLICE) {
            let call = depot.echo(ask("region")).attachment(shared.slice(at..at + SLICE));
            let response = call.receive_into(into.take(0..SLICE).await.expect("inside")).await.expect("a call");
            assert!(*response.attachment() == content[at..at + SLICE]);
        }
    };
    // The first transfers are copied through the pool, whose region this registers.
    depot.echo(ask("region")).attachment(content.slice(..SLICE)).await.expect("a call");
    let regions = MemoryStats::now().registrations;
    send(0..1).await;
    assert_eq!(MemoryStats::now().registrations, regions, "one transfer does not pin the whole buffer");
    send(1..2).await;
    // Regions are registered in the order in which they were asked for.
    registered(over, &MemoryRegion::new(PIECE).expect("memory")).await;
    assert_eq!(depot.cost_of("new slices", send(2..16)).await, NOTHING);
}

pub async fn lists_take_attachments_of_every_length(over: &'static Over) {
    const ROOM: usize = 100 * PIECE;
    for receives in [Receives::AtOnce, Receives::OnDemand] {
        let depot = Depot::start(over, ROOM, receives).await;
        let echo = |len, lengths: &[usize]| {
            let list = lengths.iter().map(|len| vec![0; *len]).collect();
            depot.echo(ask("list")).attachment(pattern(len, 3)).receive_into_list(list)
        };
        for len in [0, 5, 6, 12_000, 300_001, ROOM] {
            let (_, list) = echo(len, &[5, 0, 20_000, ROOM]).await.unwrap_or_else(|status| panic!("{len}: {status}"));
            let lengths = [len.min(5), 0, len.saturating_sub(5).min(20_000), len.saturating_sub(20_005)];
            assert_eq!(list.iter().map(RecvBuf::len).collect::<Vec<_>>(), lengths);
            assert!(list.iter().map(RecvBuf::as_slice).collect::<Vec<_>>().concat() == pattern(len, 3), "{len} bytes");
        }
        // First the server's list is too short, and then the caller's.
        for (len, lengths, room) in [(ROOM + 1, [ROOM, ROOM], ROOM), (11, [5, 5], 10)] {
            let status = echo(len, &lengths).await.expect_err("too long");
            assert_eq!(status.code(), Code::EMSGSIZE);
            assert!(status.message().ends_with(&format!("the list of buffers {room}")), "{status}");
        }
        echo(0, &[]).await.expect("the connection goes on");
    }
}

/// The responses exceed the client's window, and its credit for them arrives behind attachments that no handler has seen yet.
pub async fn attachments_on_demand_go_both_ways_at_once(over: &'static Over) {
    let (depot, sent) = (Depot::start(over, 16 * MIB, Receives::OnDemand).await, pattern(64 << 10, 3));
    let call = async |_| {
        let response = depot.echo(ask("padded")).attachment(sent.clone()).timeout(PATIENCE).await.expect("a call");
        assert!(response.attachment().len() == 6 * MIB && response.attachment().starts_with(&sent));
    };
    join_all((0..32).map(call)).await;
}

pub async fn the_responses_to_a_hedged_call_compete_for_its_list(over: &'static Over) {
    let [a, b] = [Depot::start(over, 0, Receives::AtOnce).await, Depot::start(over, 0, Receives::AtOnce).await];
    let channel = Channel::cluster(format!("list://{},{}", a.address, b.address)).on(&a.on).timeout(PATIENCE);
    let (client, sent) = (EchoClient::new(channel.connect().await.expect("a connection")), pattern(2 * MIB, 7));
    let mut hedged = 0;
    for round in 0.. {
        assert!(round < 500, "only {hedged} calls were hedged");
        let call = client.echo(ask("")).attachment(sent.clone()).hedge_after(Duration::ZERO);
        let (response, list) = call.receive_into_list(vec![vec![0; MIB / 2]; 4]).await.expect("a call");
        assert!(list.iter().map(RecvBuf::as_slice).eq(sent.chunks(MIB / 2)));
        hedged += u32::from(response.stats().attempts > 1);
        if hedged == 5 {
            break;
        }
    }
}

pub async fn a_short_attachment_of_a_long_response_arrives_in_its_range(over: &'static Over) {
    let (depot, region) = (Depot::start(over, 0, Receives::AtOnce).await, MemoryRegion::new(MIB).expect("memory"));
    for (message, len) in [(3000, 2000), (20_000, 8192), (400_000, 20_000), (400_000, 100_000)] {
        let (request, sent) = (EchoRequest { payload: pattern(message, 4), ..EchoRequest::default() }, pattern(len, 5));
        let into = region.take(9..MIB).await.expect("inside");
        let response = depot.echo(request).attachment(sent.clone()).receive_into(into).await.expect("a call");
        assert!(*response.attachment() == sent, "{len} bytes have changed");
        assert_eq!(region.offset_of(response.attachment()), Some(9), "{len} bytes behind {message}");
    }
}

/// The budget has no room for one region, and the device refuses another.
pub async fn a_region_that_cannot_be_registered_is_copied(over: &'static Over) {
    let depot = Depot::start(over, MIB, Receives::OnDemand).await;
    let regions = [MemoryRegion::new(300 * MIB).expect("memory"), MemoryRegion::from_owner(super::refused(&[0; MIB]))];
    // Regions are registered in the order in which they were made.
    registered(over, &MemoryRegion::new(PIECE).expect("memory")).await;
    for region in &regions {
        let [ours, theirs] = depot.cost_of(&format!("{region:?}"), exchange(&depot, region, 5, 200_000)).await;
        assert_eq!((region.is_registered(), ours.fallback_copies, theirs), (false, 2, Counts::default()));
    }
}
