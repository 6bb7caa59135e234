//! What one call at a time costs over verbs, by size and kind of memory. These are counts, so they hold on a busy machine.
//!
//! The table has today's costs. A change that lowers one must lower it here too, and then it cannot come back unnoticed.

use std::ops::RangeInclusive;

use libtest_mimic::Trial;
use testkit::backends::card_lane;
use ucrpc::Bytes;

use self::Shape::{Download, Field, Heap, Pages, Region};
use crate::{
    child,
    counts::Counts,
    store::{self, KEEP, PATIENCE, RETURN, echo_client::EchoClient, request},
};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The card counts the copies of bytes with this value (`tests/card/host/copies.c`).
const MARK: u8 = 0xc5;

const ENVIRONMENT: &[(&str, &str)] = &[
    // With a delay, what is sent in one round arrives after that round. The card would otherwise count it as a cause of the rest.
    ("CARD_DELAY_NS", "3000000"),
    // UCX would otherwise copy some sizes without memcpy.
    ("UCX_BUILTIN_MEMCPY_MIN", "inf"),
];

/// Where the bytes of a call are. All but the last are uploads.
#[derive(Debug, Clone, Copy)]
enum Shape {
    /// An attachment in a `Vec`.
    Heap,
    /// An attachment in a `MemoryRegion`.
    Region,
    /// An attachment that is a list of pages in a region. They have 64 KiB, or less if that would make fewer than three.
    Pages,
    /// A field of the message.
    Field,
    /// The response has an attachment that the server has received earlier.
    Download,
}

/// What one call has cost both processes together.
#[derive(Debug, Clone, Copy)]
struct Cost {
    trips: u64,
    sends: u64,
    reads: u64,
    copies: u64,
    registrations: u64,
    firmware_commands: u64,
}

struct Row {
    shape: Shape,
    len: usize,
    /// One-way trips. For transfers that overlap, the card knows only an upper bound, which varies a little.
    trips: RangeInclusive<u64>,
    sends: u64,
    /// UCX splits a read to align it, in a way that depends on its version and on the address.
    reads: RangeInclusive<u64>,
    /// How often the processors copy each byte. For a short field, that depends on which thread sends it.
    copies: RangeInclusive<u64>,
    registrations: u64,
    /// The bodies or parts that the receiver reads. UCX 1.13 registers the target of each one by itself, in addition.
    fetches: u64,
}

#[rustfmt::skip]
const TABLE: &[Row] = &[
    Row { shape: Heap,     len: 4 * KIB,  trips: 2..=2,   sends: 2,   reads: 0..=0,     copies: 2..=2, registrations: 0, fetches: 0 },
    Row { shape: Heap,     len: 8 * KIB,  trips: 2..=2,   sends: 3,   reads: 0..=0,     copies: 3..=3, registrations: 0, fetches: 0 },
    Row { shape: Heap,     len: 64 * KIB, trips: 4..=4,   sends: 3,   reads: 1..=2,     copies: 1..=1, registrations: 0, fetches: 1 },
    Row { shape: Heap,     len: 4 * MIB,  trips: 4..=4,   sends: 3,   reads: 1..=2,     copies: 1..=1, registrations: 0, fetches: 1 },
    Row { shape: Heap,     len: 8 * MIB,  trips: 4..=4,   sends: 3,   reads: 1..=2,     copies: 0..=0, registrations: 1, fetches: 1 },
    Row { shape: Region,   len: 16 * KIB, trips: 2..=2,   sends: 4,   reads: 0..=0,     copies: 3..=3, registrations: 0, fetches: 0 },
    Row { shape: Region,   len: 36 * KIB, trips: 4..=4,   sends: 3,   reads: 1..=2,     copies: 0..=0, registrations: 0, fetches: 1 },
    Row { shape: Region,   len: MIB / 4,  trips: 4..=4,   sends: 3,   reads: 1..=2,     copies: 0..=0, registrations: 0, fetches: 1 },
    Row { shape: Region,   len: 8 * MIB,  trips: 4..=4,   sends: 3,   reads: 1..=2,     copies: 0..=0, registrations: 0, fetches: 1 },
    Row { shape: Pages,    len: 12 * KIB, trips: 2..=2,   sends: 3,   reads: 0..=0,     copies: 3..=3, registrations: 0, fetches: 0 },
    Row { shape: Pages,    len: 8 * MIB,  trips: 12..=16, sends: 257, reads: 128..=256, copies: 0..=0, registrations: 0, fetches: 128 },
    Row { shape: Field,    len: 4 * KIB,  trips: 2..=2,   sends: 2,   reads: 0..=0,     copies: 3..=4, registrations: 0, fetches: 0 },
    Row { shape: Field,    len: 64 * KIB, trips: 4..=4,   sends: 3,   reads: 1..=4,     copies: 1..=1, registrations: 0, fetches: 1 },
    Row { shape: Field,    len: MIB,      trips: 8..=10,  sends: 7,   reads: 3..=12,    copies: 1..=1, registrations: 0, fetches: 3 },
    Row { shape: Download, len: 4 * KIB,  trips: 2..=2,   sends: 2,   reads: 0..=0,     copies: 2..=2, registrations: 0, fetches: 0 },
    Row { shape: Download, len: 32 * KIB, trips: 2..=2,   sends: 5,   reads: 0..=0,     copies: 3..=3, registrations: 0, fetches: 0 },
    Row { shape: Download, len: 64 * KIB, trips: 4..=4,   sends: 3,   reads: 1..=2,     copies: 0..=0, registrations: 0, fetches: 1 },
];

/// UCX 1.13 gets no rendezvous below 64 KiB, because it would register the target.
#[rustfmt::skip]
const EAGER_36_KIB: Row =
    Row { shape: Region,   len: 36 * KIB, trips: 2..=2,   sends: 6,   reads: 0..=0,     copies: 3..=3, registrations: 0, fetches: 0 };

/// The case that streams a file.
const FILE: &str = "blocks_of_a_file";

impl Row {
    fn name(&self) -> String {
        format!("{:?}_of_{}_bytes", self.shape, self.len).to_lowercase()
    }
}

pub fn trials() -> Vec<Trial> {
    let names = TABLE.iter().map(Row::name).chain([FILE.to_owned()]);
    names.map(|name| child::trial(format!("costs/{name}"), ENVIRONMENT)).collect()
}

/// Returns marked bytes in the memory of this shape, once the card may use it.
async fn payload(row: &Row) -> Bytes {
    if !matches!(row.shape, Region | Pages) {
        return vec![MARK; row.len].into();
    }

    let region = store::registered_region(row.len).await;
    let mut buffer = region.take(0..row.len).await.expect("the whole region");
    buffer.fill(MARK);
    buffer.freeze()
}

async fn call(client: &EchoClient, shape: Shape, payload: &Bytes) {
    let call = match shape {
        Heap | Region => client.echo(request("")).attachment(payload.clone()),
        Pages => {
            let pages: Vec<_> =
                payload.chunks((payload.len() / 3).min(64 * KIB)).map(|page| payload.slice_ref(page)).collect();
            client.echo(request("")).attachment(pages)
        }
        Field => client.echo(request(payload.clone())),
        Download => client.echo(request(RETURN)),
    };
    let response = call.await.expect("a call");
    assert!(!matches!(shape, Download) || response.attachment() == payload);
}

async fn measure(client: &EchoClient, server: u32, shape: Shape, payload: &Bytes) -> Cost {
    let processes = [std::process::id(), server];
    let before = processes.map(Counts::of);
    call(client, shape, payload).await;
    if matches!(shape, Download) && payload.len() >= 64 * KIB {
        let has_confirmed = || Counts::of(processes[0]).since(&before[0]).get("rdma_sends") >= 2;
        testkit::wait::until("the receipt has left", has_confirmed).await;
    }
    let [ours, theirs] = [0, 1].map(|side| Counts::of(processes[side]).since(&before[side]));

    let sum = |name| ours.get(name) + theirs.get(name);
    assert_eq!(sum("written_bytes"), 0, "a peer never writes into our memory");
    let len = payload.len() as u64;
    Cost {
        trips: ours.get("trips"),
        sends: sum("rdma_sends"),
        reads: sum("reads"),
        copies: (sum("copied_bytes") + len / 2) / len,
        registrations: sum("registrations"),
        firmware_commands: sum("firmware_commands"),
    }
}

fn ucx_pins_targets() -> bool {
    store::ucx_version() < (1, 14, 0)
}

fn check(row: &Row, calls: &[Cost]) {
    let sorted = |count: fn(&Cost) -> u64| {
        let mut values: Vec<_> = calls.iter().map(count).collect();
        values.sort_unstable();
        values
    };
    // Some calls also carry credit, or make a pool grow.
    let median = |count| sorted(count)[calls.len() / 2];

    // Each call's number of trips is an upper bound, so the least one is the best.
    assert!(row.trips.contains(&sorted(|cost| cost.trips)[0]), "trips: {calls:?}");
    // The receipt for a direct read of a request leaves with its response. Only a long one is split, over the card's two queue pairs.
    let longest = if store::ucx_version() >= (1, 20, 0) { 256 * KIB } else { 128 * KIB };
    let is_direct = store::reads_directly() && row.fetches > 0 && row.len <= longest;
    let saved = u64::from(is_direct && !matches!(row.shape, Download));
    assert_eq!(median(|cost| cost.sends), row.sends - saved, "sends: {calls:?}");
    assert!(!is_direct || median(|cost| cost.reads) == row.len.div_ceil(128 * KIB) as u64, "reads: {calls:?}");
    assert!(row.reads.contains(&median(|cost| cost.reads)), "reads: {calls:?}");
    assert!(row.copies.contains(&median(|cost| cost.copies)), "copies: {calls:?}");

    let of_ucx = if ucx_pins_targets() { row.fetches } else { 0 };
    assert_eq!(median(|cost| cost.registrations), row.registrations + of_ucx, "registrations: {calls:?}");

    // A key takes one command, and its end another. On a ConnectX, UCX 1.13 adds an indirect key to a source's registration.
    let indirect_keys = if ucx_pins_targets() && card_lane().contains("mlx5") { row.registrations } else { 0 };
    let keys = row.registrations + of_ucx + indirect_keys;
    assert_eq!(median(|cost| cost.firmware_commands), 2 * keys, "firmware: {calls:?}");
}

/// A file's blocks, which are the attachments of a stream, take neither a copy nor a registration.
async fn stream_file() {
    let (server, client) = store::start(&[], PATIENCE / 2).await;
    assert!(store::path(&client).contains(card_lane()), "{}", store::path(&client));
    client.echo(request(KEEP)).attachment(vec![MARK; MIB]).await.expect("a call");

    let processes = [std::process::id(), server.pid()];
    let mut passes = Vec::new();
    for _ in 0..5 {
        let before = processes.map(Counts::of);
        let mut blocks = client.list(request(vec![0; 8])).await.expect("a stream").with_attachments();
        let (mut count, mut len) = (0, 0);
        while let Some(next) = blocks.next().await {
            let (_, block) = next.expect("a block");
            assert!(block.first() == Some(&MARK) && block.last() == Some(&MARK));
            (count, len) = (count + 1, len + block.len());
        }
        assert_eq!(len, 8 * MIB);
        let [ours, theirs] = [0, 1].map(|side| Counts::of(processes[side]).since(&before[side]));
        let sum = |name| ours.get(name) + theirs.get(name);
        let of_ucx = if ucx_pins_targets() { count } else { 0 };
        passes.push((sum("registrations").saturating_sub(of_ucx), sum("copied_bytes") / MIB as u64));
    }
    // The first pass registers the pools' memory, and a later one may make a pool grow.
    assert!(passes.contains(&(0, 0)), "registrations, and MiB that were copied: {passes:?}");
}

pub async fn run(name: &str) {
    const CALLS: usize = 7;

    if name == FILE {
        return stream_file().await;
    }
    let row = TABLE.iter().find(|row| row.name() == name).expect("a known row");
    let (server, client) = store::start(&[], PATIENCE / 2).await;
    assert!(store::path(&client).contains(card_lane()), "{}", store::path(&client));

    let row = if row.len == 36 * KIB && ucx_pins_targets() { &EAGER_36_KIB } else { row };
    let payload = payload(row).await;
    if let Download = row.shape {
        client.echo(request(KEEP)).attachment(payload.clone()).await.expect("a call");
    }
    // The first call registers the pools' memory.
    call(&client, row.shape, &payload).await;

    let mut calls = Vec::new();
    for _ in 0..CALLS {
        calls.push(measure(&client, server.pid(), row.shape, &payload).await);
    }
    check(row, &calls);
}
