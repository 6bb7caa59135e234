//! The rows, with their nominal sizes. `x16` in a name stands for 16 callers.

use std::time::Duration;

use super::family::{Family, Way};
use crate::workload::{Balance, Codec, Kind, Op, Source, Work, Workload};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

const TCP: Family = Family::Native(&[Way::Tcp]);
const TCP_AND_SHM: Family = Family::Native(&[Way::Tcp, Way::Shm]);
const TCP_AND_CONCURRENT: Family = Family::Native(&[Way::Tcp, Way::Concurrent]);

const SMALL: Workload = bytes(64);
const CHURN: Workload = Workload { op: Op::Churn, ..SMALL };
const PING_PONG: Workload = Workload { op: Op::PingPong, ..bytes(100) };
const ERRORS: Workload = Workload { work: Work::Fail, ..SMALL };

/// A workload, and the programs that run it.
pub(super) struct Row {
    pub(super) name: String,
    pub(super) family: Family,
    pub(super) workload: Workload,
}

impl Row {
    /// Returns true if the row takes so long that it runs only when a word selects it.
    pub(super) fn is_extra(&self) -> bool {
        self.name.starts_with("extra:")
    }

    /// Draws the row's sizes. They depend on `seed` and on its name, and not on which other rows run.
    pub(super) fn drawn(self, seed: u32) -> Self {
        let seed = self.name.bytes().fold(u64::from(seed), |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        Self { workload: self.workload.drawn(&mut fastrand::Rng::with_seed(seed)), ..self }
    }
}

/// All rows, in the order in which they run.
pub(super) fn all() -> Vec<Row> {
    let groups =
        [calls, codecs, streams, connections, clusters, handlers, grpc, json, net, python_proto, python_typed, start];
    groups.into_iter().flat_map(|group| group()).collect()
}

fn row(name: impl Into<String>, family: Family, workload: Workload) -> Row {
    Row { name: name.into(), family, workload }
}

/// Rows of one family, whose names begin with `prefix`.
fn group(prefix: &str, family: Family, rows: &[(&str, Workload)]) -> Vec<Row> {
    rows.iter().map(|(name, workload)| row(format!("{prefix}: {name}"), family, *workload)).collect()
}

const fn bytes(len: usize) -> Workload {
    Workload::echo(Kind::Bytes, len)
}

fn text(len: usize) -> Workload {
    Workload::echo(Kind::Text, len)
}

fn records(count: usize) -> Workload {
    Workload::echo(Kind::Records, count)
}

fn floats(count: usize) -> Workload {
    Workload::echo(Kind::Floats, count)
}

fn blobs(count: usize, blob_len: usize) -> Workload {
    Workload { blob_len, ..Workload::echo(Kind::Blobs, count) }
}

/// Streams of `messages`, each of `len` bytes.
fn stream(op: Op, messages: usize, len: usize) -> Workload {
    Workload { op, messages, ..bytes(len) }
}

fn calls() -> Vec<Row> {
    let quiet = Workload { quiet_streams: 900, source: Source::Quiet, ..SMALL };
    vec![
        row("baseline 64 B", TCP, SMALL),
        row("from main, not spawned", TCP_AND_SHM, Workload { from_main: true, ..SMALL }),
        row("from main, 64 joined", TCP, Workload { from_main: true, ..SMALL }.times(64)),
        row("from main: stream ping-pong", TCP, Workload { from_main: true, ..PING_PONG }),
        row("5,000 calls in flight, timers", TCP_AND_CONCURRENT, Workload { work: Work::Timer, ..SMALL }.times(5000)),
        row("calls next to 900 quiet streams", TCP, quiet),
        row("nested: 1,000 rows", TCP_AND_SHM, records(1000)),
        row("nested: 1,000 rows x16", TCP_AND_CONCURRENT, records(1000).times(16)),
        row("nested: 50,000 rows x4", TCP_AND_CONCURRENT, records(50_000).times(4)),
        row("100,000 floats", TCP, floats(100_000)),
        row("string 64 KiB x16", TCP, text(64 * KIB).times(16)),
        row("string 4 MiB", TCP_AND_SHM, text(4 * MIB)),
        row("bytes 16 MiB", TCP_AND_SHM, bytes(16 * MIB)),
        row("64 blobs of 64 KiB", TCP_AND_SHM, blobs(64, 64 * KIB)),
        row("10,000 blobs of 32 B", TCP, blobs(10_000, 32)),
        row("1,000 blobs of 4 KiB", TCP_AND_SHM, blobs(1000, 4 * KIB)),
        row("12 headers, token, interceptors x16", TCP, Workload { metadata: true, ..SMALL }.times(16)),
        row("errors x16", TCP, ERRORS.times(16)),
        row("TLS 64 B", TCP, Workload { tls: true, ..SMALL }),
        row("TLS 1 MiB x8", TCP_AND_CONCURRENT, Workload { tls: true, ..bytes(MIB) }.times(8)),
    ]
}

fn codecs() -> Vec<Row> {
    let with = |codec, workload| Workload { codec: Some(codec), ..workload };
    vec![
        row("gzip 1 KiB x16", TCP, with(Codec::Gzip, text(KIB)).times(16)),
        row("gzip 256 KiB x8", TCP_AND_CONCURRENT, with(Codec::Gzip, text(256 * KIB)).times(8)),
        row("Snappy 1 MiB, against none", Family::Codec, with(Codec::Snappy, bytes(MIB))),
        row("LZ4 1 MiB, against none", Family::Codec, with(Codec::Lz4, bytes(MIB))),
        row("checksum 1 MiB, against none", Family::Codec, with(Codec::Checksum, bytes(MIB))),
    ]
}

fn streams() -> Vec<Row> {
    let from = |source, workload| Workload { source, ..workload };
    let mut rows = Vec::new();
    for (way, op) in [("down", Op::Down), ("up", Op::Up)] {
        rows.extend([
            row(format!("stream {way} 100 B, 100 each"), TCP, stream(op, 100, 100)),
            row(format!("stream {way} 100 B, 100,000 each"), TCP, stream(op, 100_000, 100)),
            row(format!("stream {way} 100 B from a task"), TCP, from(Source::Task, stream(op, 5000, 100))),
            row(format!("stream {way} 2 KiB"), TCP, stream(op, 2000, 2 * KIB)),
            row(format!("stream {way} 1 MiB"), TCP, stream(op, 32, MIB)),
            row(format!("short streams {way} x16"), TCP, stream(op, 3, 100).times(16)),
        ]);
    }
    rows.extend([
        row("stream echo 100 B", TCP, stream(Op::Both, 5000, 100)),
        row("stream ping-pong", TCP, PING_PONG),
        row("stream ping-pong x256", TCP, PING_PONG.times(256)),
        row("500 paced streams", TCP, from(Source::Paced, stream(Op::Down, 20, 100)).times(500)),
        row("file as a stream of 64 KiB", TCP, from(Source::File, stream(Op::Down, 128, 64 * KIB))),
        row("file of 8 MiB in a call", TCP, Workload { work: Work::File, file_len: 8 * MIB, ..bytes(0) }),
    ]);
    rows
}

fn connections() -> Vec<Row> {
    let idle = Workload { idle_connections: 1000, ..SMALL };
    let wait = |settle, length| {
        let op = Op::Wait { settle: Duration::from_millis(settle), length: Duration::from_millis(length) };
        Workload { op, len: 0, connections: 0, ..idle }
    };
    vec![
        row("connect+call+close", TCP_AND_SHM, CHURN),
        row("connect+call+close x16", TCP_AND_SHM, CHURN.times(16)),
        row("connect+call+close TLS", TCP_AND_SHM, Workload { tls: true, ..CHURN }),
        row("connect+call+close 32 servers", TCP, Workload { servers: 32, ..CHURN }),
        row("1,000 idle connections: 4 busy", TCP_AND_SHM, Workload { connections: 4, ..idle }),
        row("1,000 idle connections: CPU for each ms", TCP_AND_SHM, wait(300, 700)),
        row("extra: 1,000 connections, idle for 8 s: CPU for each ms", TCP_AND_SHM, wait(8000, 3000)),
        row("8 callers on each of 8 connections", TCP, Workload { connections: 8, ..SMALL }.times(8)),
        row("256 busy connections", TCP_AND_SHM, Workload { connections: 256, ..SMALL }),
    ]
}

fn clusters() -> Vec<Row> {
    let cluster = |servers, balance| Workload { servers, balance, ..SMALL }.times(16);
    let fan_out = |op, workload| Workload { op, servers: 32, ..workload };
    vec![
        row("cluster of 32 p2c x16", TCP, cluster(32, Balance::P2c)),
        row("cluster of 32 turns x16", TCP, cluster(32, Balance::Turns)),
        row("cluster of 32 random x16", TCP, cluster(32, Balance::Random)),
        row("cluster of 32 ring x16", TCP, cluster(32, Balance::Ring)),
        row("cluster of 500 p2c x16, just connected", TCP_AND_SHM, cluster(500, Balance::P2c)),
        row("fan-out to 32, merged rows", TCP, fan_out(Op::Merge, records(100))),
        row("fan-out to 32", TCP, fan_out(Op::FanOut, SMALL)),
        row("fan-out to 32, 256 KiB", TCP, fan_out(Op::FanOut, bytes(256 * KIB))),
    ]
}

fn handlers() -> Vec<Row> {
    let with = |work, workload| Workload { work, ..workload };
    let mut rows = Vec::new();
    for (name, workload) in [
        ("a timer", with(Work::Timer, SMALL)),
        ("tokio::fs", Workload { work: Work::File, file_len: 4 * KIB, ..SMALL }),
        ("an actor", with(Work::Actor, SMALL)),
        ("a socket", with(Work::Socket, SMALL)),
        ("a proxy", with(Work::Proxy, SMALL)),
    ] {
        rows.push(row(format!("handler awaits {name}"), TCP, workload));
        rows.push(row(format!("handler awaits {name} x64"), TCP_AND_CONCURRENT, workload.times(64)));
    }
    rows.push(row("proxy 1 MiB x4", TCP, with(Work::Proxy, bytes(MIB)).times(4)));
    rows.push(row("proxy of a stream", TCP, with(Work::Proxy, stream(Op::Down, 5000, 100))));
    rows
}

fn grpc() -> Vec<Row> {
    let both = [
        ("64 B x16", SMALL.times(16)),
        ("1,000 rows x16", records(1000).times(16)),
        ("1 MiB x4", bytes(MIB).times(4)),
        ("down 100 B", stream(Op::Down, 5000, 100)),
        ("up 100 B", stream(Op::Up, 5000, 100)),
        ("ping-pong", PING_PONG),
        ("connect+call+close", CHURN),
    ];
    let mut rows = group("gRPC server", Family::GrpcServer, &both);
    rows.push(row("gRPC server: TLS connect+call+close", Family::GrpcServer, Workload { tls: true, ..CHURN }));
    rows.extend(group("GrpcChannel", Family::GrpcChannel, &both));
    rows
}

fn json() -> Vec<Row> {
    let rows = [
        ("64 B", text(64)),
        ("64 B x32", text(64).times(32)),
        ("1,000 rows x8", records(1000).times(8)),
        ("10,000 floats", floats(10_000)),
        // The largest that is drawn has 717 KiB, and a request may have 1 MiB.
        ("string 512 KiB", text(512 * KIB)),
        ("connect+call+close", Workload { op: Op::Churn, ..text(64) }),
    ];
    group("JSON", Family::Json, &rows)
}

fn net() -> Vec<Row> {
    let rows = [
        ("64 B", SMALL),
        ("1 MiB", bytes(MIB)),
        ("connect+echo+close", CHURN),
        ("connect+echo+close x16", CHURN.times(16)),
    ];
    group("ucrpc-net", Family::Net, &rows)
}

fn python_proto() -> Vec<Row> {
    let asyncio = |workload| Workload { asyncio: true, ..workload };
    let rows = [
        ("64 B", SMALL),
        ("1,000 rows", records(1000)),
        ("bytes 4 MiB", bytes(4 * MIB)),
        ("metadata, interceptor", Workload { metadata: true, ..SMALL }),
        ("errors", ERRORS),
        ("8 threads, 8 workers", SMALL.times(8)),
        ("down 100 B", stream(Op::Down, 500, 100)),
        ("up 100 B", stream(Op::Up, 500, 100)),
        ("down 1 MiB", stream(Op::Down, 16, MIB)),
        ("ping-pong", PING_PONG),
        ("short streams", stream(Op::Down, 3, 100)),
        ("connect+call+close", CHURN),
        ("asyncio bytes 1 MiB x4", asyncio(bytes(MIB).times(4))),
        ("asyncio down 100 B", asyncio(stream(Op::Down, 500, 100))),
        ("asyncio up 100 B", asyncio(stream(Op::Up, 500, 100))),
        ("asyncio ping-pong", asyncio(PING_PONG)),
    ];
    group("Python proto", Family::PythonProto, &rows)
}

fn python_typed() -> Vec<Row> {
    let down = |messages, kind, len| Workload { kind, ..stream(Op::Down, messages, len) };
    let rows = [
        ("1,000 dataclasses", records(1000)),
        ("1,000 dicts", Workload::echo(Kind::Dicts, 1000)),
        ("1,000 pydantic models", Workload::echo(Kind::Models, 1000)),
        ("1,000 nested lists", Workload::echo(Kind::Lists, 1000)),
        ("768 floats", floats(768)),
        ("10,000 floats", floats(10_000)),
        ("10,000 words", Workload::echo(Kind::Words, 10_000)),
        ("1,000 lines", Workload::echo(Kind::Lines, 1000)),
        ("str 1 MiB", text(MIB)),
        ("bytes 1 MiB", bytes(MIB)),
        ("8 bytes of 32 B", blobs(8, 32)),
        ("1,000 bytes of 100 B", blobs(1000, 100)),
        ("array 4 MiB", Workload::echo(Kind::Array, MIB)),
        ("1,000 small arrays", Workload::echo(Kind::Arrays, 1000)),
        ("stream of tokens", down(1000, Kind::Text, 5)),
        ("stream of 3 KiB arrays", down(500, Kind::Array, 768)),
    ];
    group("Python typed", Family::PythonTyped, &rows)
}

/// These programs are fixed, so they ignore their workload.
fn start() -> Vec<Row> {
    vec![row("start: README's program", Family::Readme, bytes(0)), row("start: import", Family::Import, bytes(0))]
}
