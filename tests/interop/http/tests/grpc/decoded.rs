//! A request counts against `max_running_bytes` with the size that it has when it is decoded, on every protocol.

use ucrpc::{
    CallContext, Channel, Code, CompressType, RetryOn, RetryPolicy, Streaming,
    prost::Message,
    raw::{
        call::{MethodName, RawMessage},
        client::Call,
    },
};
use ucrpc_http_interop::ledger::{Account, Row, Table, ledger_client::LedgerClient, ledger_server::*};

use crate::{schemas::post, *};

const MIB: u64 = 1 << 20;

struct Counter;

impl Ledger for Counter {
    async fn count(&self, _: &mut CallContext, table: Table) -> Result<Account, Status> {
        if table.keep() {
            std::future::pending::<()>().await;
        }
        Ok(Account { bank: 0, number: table.rows.len() as u64 })
    }

    async fn count_all(&self, cx: &mut CallContext, mut tables: Streaming<Table>) -> Result<Account, Status> {
        let mut number = 0;
        while let Some(table) = tables.next().await {
            number += self.count(cx, table?).await?.number;
        }
        Ok(Account { bank: 0, number })
    }
}

async fn counter(builder: ServerBuilder) -> (Server, SocketAddr, LedgerClient) {
    let (server, address) = start(builder.service(LedgerServer::new(Counter)));
    let channel = Channel::builder(server.address()).timeout(PATIENCE).retry(RetryPolicy::default().on(RetryOn::Never));
    let client = LedgerClient::new(channel.connect().await.unwrap());
    (server, address, client)
}

fn empty_rows(count: usize) -> Table {
    Table { rows: vec![Row::default(); count], ..Table::default() }
}

fn kept(table: Table) -> Table {
    Table { keep: Some(true), ..table }
}

#[tokio::test]
async fn a_million_small_records_fit_the_default_limit() {
    let row = Row { id: Some("k7".to_owned()), age: Some(40), ..Row::default() };
    let table = RawMessage(Table { rows: vec![row], ..Table::default() }.encode_to_vec().repeat(1_000_000).into());
    let (server, _, client) = counter(builder().concurrent(true)).await;
    let call = Call::<_, _, Account>::new(client.caller().clone(), MethodName::new("ledger.Ledger", "Count"), table);
    assert_eq!(call.await.unwrap().number, 1_000_000);
    assert_eq!(server.stats().running_bytes, 0);
}

#[tokio::test]
async fn a_request_that_can_never_fit_is_refused_before_it_is_decoded() {
    for is_concurrent in [false, true] {
        let (server, address, brpc) = counter(builder().concurrent(is_concurrent).max_running_bytes(4 * MIB)).await;
        let grpc = LedgerClient::new(channel(address));
        let table = || empty_rows(50_000);
        for how in [CompressType::None, CompressType::Gzip] {
            let status = brpc.count(table()).compress(how).await.unwrap_err();
            assert!(status.code() == Code::ELIMIT && status.did_not_run(), "{status}");
            for status in [status, grpc.count(table()).compress(how).await.unwrap_err()] {
                assert!(status.message().contains("max_running_bytes of 4194304 when it is decoded"), "{status}");
            }
        }
        let json = format!(r#"{{"rows":[{}{{}}]}}"#, "{},".repeat(50_000));
        for (kind, body) in [("json", json.into_bytes()), ("proto", table().encode_to_vec())] {
            let (_, body) = post(address, "ledger.Ledger/Count", kind, &body).await;
            assert!(body.contains("when it is decoded"), "{body}");
        }
        assert_eq!(server.stats().started, 0);

        let tables = || Streaming::iter([empty_rows(1), table()].map(Ok));
        for status in [brpc.count_all(tables()).await.unwrap_err(), grpc.count_all(tables()).await.unwrap_err()] {
            assert!(status.message().contains("when it is decoded"), "{status}");
        }
        assert_eq!(brpc.count(empty_rows(10_000)).await.unwrap().number, 10_000);
        assert_eq!(server.stats().running_bytes, 0);
    }
}

#[tokio::test]
async fn handlers_that_keep_their_requests_fill_the_limit_with_their_decoded_size() {
    for is_concurrent in [false, true] {
        // Each of these has 16 kB on the wire, and takes a hundred times as much. Two fit.
        let table = || kept(empty_rows(8192));
        let each = 8192 * size_of::<Row>() as u64;
        let (server, _, client) = counter(builder().concurrent(is_concurrent).max_running_bytes(each * 5 / 2)).await;
        let unary = tokio::spawn(client.count(table()).into_future());
        let upload = tokio::spawn(client.count_all(Streaming::iter([Ok(table())])).into_future());
        PATIENTLY.until("both are kept", || server.stats().running_bytes > each * 3 / 2).await;
        let waiting = tokio::spawn(client.count_all(Streaming::iter([Ok(empty_rows(8192))])).into_future());
        PATIENTLY.until("the third call runs", || server.stats().running == 3).await;
        // A concurrent server lets a call wait for its bytes.
        if !is_concurrent {
            assert_eq!(client.count(table()).await.unwrap_err().code(), Code::ELIMIT);
        }
        assert_eq!(client.count(empty_rows(100)).await.unwrap().number, 100);
        assert!(!waiting.is_finished(), "its message does not fit");
        [unary, upload].iter().for_each(|call| call.abort());
        assert_eq!(soon(waiting).await.unwrap().unwrap().number, 8192);
        PATIENTLY.until("the memory returns", || server.stats().running_bytes == 0).await;
    }
}

#[tokio::test]
async fn messages_that_fit_do_not_wait_for_ever_behind_one_that_does_not() {
    let each = 8192 * size_of::<Row>() as u64;
    let (server, _, client) = counter(builder().max_running_bytes(9 * each)).await;
    let upload = |table| tokio::spawn(client.count_all(Streaming::iter([Ok(table)])).into_future());
    let mut keepers = vec![upload(kept(empty_rows(2 * 8192)))];
    PATIENTLY.until("the first is kept", || server.stats().running_bytes > each * 3 / 2).await;
    let large = upload(empty_rows(8 * 8192));
    PATIENTLY.until("the large one runs", || server.stats().running == 2).await;

    // The large message is ahead of these at the latest when the first of them has passed.
    for held in 3..=5 {
        keepers.push(upload(kept(empty_rows(8192))));
        PATIENTLY.until("one more is kept", || server.stats().running_bytes > each * held - each / 2).await;
    }
    assert!(!large.is_finished(), "its message does not fit");
    keepers.iter().for_each(tokio::task::JoinHandle::abort);
    assert_eq!(soon(large).await.unwrap().unwrap().number, 8 * 8192);
}

#[tokio::test]
async fn honest_calls_and_streams_may_have_more_than_the_limit_in_total() {
    let (server, _, client) = counter(builder().concurrent(true).max_running_bytes(5 * MIB)).await;
    let calls = (0..16).map(|_| client.count(empty_rows(10_000)).into_future());
    for counted in futures_util::future::join_all(calls).await {
        assert_eq!(counted.unwrap().number, 10_000);
    }
    let tables = Streaming::iter((0..16).map(|_| Ok(empty_rows(10_000))));
    assert_eq!(client.count_all(tables).await.unwrap().number, 160_000);
    assert_eq!((server.stats().limited, server.stats().running_bytes), (0, 0));
}

/// The allocator is the oracle. The estimate covers what the decoded message holds, and is at most three times that.
#[tokio::test]
async fn the_estimate_agrees_with_the_allocator() {
    fn row(random: &mut fastrand::Rng) -> Row {
        let mut text = || random.bool().then(|| "x".repeat(random.usize(..40)));
        let id = text();
        let city = text();
        let photo = text().map(Into::into);
        Row { id, city, photo, tags: vec!["a tag of some length".to_owned(); random.usize(..3)], ..Row::default() }
    }
    fn table(random: &mut fastrand::Rng, depth: u32) -> Table {
        let [rows, numbers, weights, entries] = [(); 4].map(|()| usize::from(random.bool()) * random.usize(..512));
        Table {
            keep: Some(true),
            rows: (0..rows).map(|_| row(random)).collect(),
            numbers: (0..numbers).map(|_| random.u64(..) >> random.u32(..64)).collect(),
            weights: vec![0.5; weights],
            by_id: (0..entries as u32).map(|id| (id, row(random))).collect(),
            next: (depth > 0).then(|| Box::new(table(random, depth - 1))),
        }
    }
    // With this many calls, no message is short enough to count with its worst case.
    let (server, _, client) = counter(builder().max_running_bytes(64 * MIB).max_concurrency(1 << 20)).await;
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..100 {
        let table = table(&mut random, 1 + round % 3);
        let bytes = table.encode_to_vec();
        let mut decoded = None;
        let held = allocation_counter::measure(|| decoded = Table::decode(&bytes[..]).ok()).bytes_current as u64;
        let call = tokio::spawn(client.count(table).into_future());
        PATIENTLY.until("the call runs", || server.stats().running == 1).await;
        let counted = server.stats().running_bytes;
        assert!(held <= counted && counted <= 3 * held + 1024, "round {round}: {counted} for {held}");
        call.abort();
        PATIENTLY.until("the call ends", || server.stats().running == 0).await;
    }
}
