//! Metadata and ids take memory like a message, and count against the same limits.

use futures_util::FutureExt;
use testkit::wait::eventually;
use ucrpc::raw::{client::RawCaller, wire::Limits};
use ucrpc::{Code, Server};

use crate::bed::{Closures, WitnessedServer, raw, reply};

#[test]
fn metadata_and_ids_count_against_max_running_bytes() {
    const LIMIT: u64 = 1 << 20;
    let fills: [fn(&mut ucrpc::raw::call::CallOptions); 3] = [
        |options| options.metadata.insert("key", vec![b'v'; 8000]).unwrap(),
        |options| options.request_id = Some("i".repeat(8000).into()),
        |options| (0..128).for_each(|_| options.metadata.append("", "").unwrap()),
    ];
    for fill in fills {
        let service = Closures::default()
            .with("first", |context, _| Box::pin(std::future::pending::<()>().then(|()| reply(context, b""))));
        let bed = WitnessedServer::new(Server::builder().service(service).max_running_bytes(LIMIT));
        let start = |_| {
            let mut call = raw("first", b"");
            call.options.max_attempts = Some(1);
            fill(&mut call.options);
            bed.channel.call(call)
        };
        let mut calls = Vec::from_iter((0..200).map(start));
        let last = calls.pop().unwrap();
        let status = bed.channel.block_on(last).unwrap_err();
        assert_eq!(status.code(), Code::ELIMIT, "{status}");
        assert!((120..=131).contains(&bed.server.stats().running), "{:?}", bed.server.stats());

        drop(calls);
        eventually("the memory returns", || bed.server.stats().running_bytes == 0);
        bed.finish();
    }
}

#[test]
fn a_request_whose_id_or_name_exceeds_the_meta_is_refused_at_once() {
    let service = Closures::default().with("first", |context, _| reply(context, b""));
    let bed = WitnessedServer::new(Server::builder().service(service));
    let channel = ucrpc::Channel::builder(bed.server.address()).limits(Limits::default().max_meta_size(1 << 20));
    let channel = channel.timeout(testkit::wait::CALL_TIMEOUT).connect_lazy().unwrap();

    let long = "x".repeat(70_000);
    let mut with_id = raw("first", b"");
    with_id.options.request_id = Some(long.as_str().into());
    for call in [with_id, raw(long.leak(), b"")] {
        assert_eq!(channel.block_on(channel.call(call)).unwrap_err().code(), Code::EREQUEST);
    }
    channel.block_on(channel.call(raw("first", b""))).unwrap();
    drop(channel);
    bed.finish();
}
