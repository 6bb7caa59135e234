//! What a service needs that calls others: the request id, the server of an error, and calls to a chosen server.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use ucrpc::cluster::{Balance, Hash};
use ucrpc::raw::call::RawMessage;
use ucrpc::{Code, Relay, Server, Status};

use super::worker::{Seen, Worker, call, raw};
use super::{Messages, endless};
use crate::bed::{Bed, Case, cases};

pub const CASES: &[Case] = cases![
    nested_calls_inherit_the_request_id,
    a_handler_passes_on_named_arrays_but_no_credentials,
    a_call_goes_to_its_chosen_server,
    a_relay_on_a_ring_needs_no_key,
    errors_name_their_server
];

fn worker(bed: &Bed) -> (Server, Arc<Seen>) {
    let seen = Arc::<Seen>::default();
    (bed.serve(Server::builder().fallback(Worker(seen.clone()))), seen)
}

fn nested_calls_inherit_the_request_id(bed: &Bed) {
    let ((outer, seen), (inner, _)) = (worker(bed), worker(bed));
    *seen.next.lock().unwrap() = Some(bed.channel(&inner).connect_lazy().unwrap());
    let channel = bed.channel(&outer).connect_lazy().unwrap();
    let ask = || call::<_, RawMessage>(&channel, "Ask", raw(""));

    let named = ask().request_id("r1").blocking().unwrap();
    assert_eq!(named.metadata().get("ids"), Some(r#"Some("r1") None, Some("own") None, Some("r1") None"#));
    let unnamed = ask().blocking().unwrap();
    assert_eq!(unnamed.metadata().get("ids"), Some(r#"None None, Some("own") None, None None"#));
}

fn a_handler_passes_on_named_arrays_but_no_credentials(bed: &Bed) {
    let ((outer, seen), (inner, _)) = (worker(bed), worker(bed));
    *seen.next.lock().unwrap() = Some(bed.channel(&inner).connect_lazy().unwrap());
    let channel = bed.channel(&outer).connect_lazy().unwrap();
    let forward = call::<_, RawMessage>(&channel, "Forward", raw("")).attachment(raw("arrays").0);
    let entries = [("ucrpc-arrays", "[]"), ("tenant", "forged"), ("session", "s"), ("Cookie", "secret")];
    let response =
        entries.into_iter().fold(forward, |call, (key, value)| call.metadata(key, value)).blocking().unwrap();

    let seen = ["ucrpc-arrays", "tenant", "session", "Cookie", "second"].map(|key| response.metadata().get(key));
    assert_eq!(seen, [Some("[]"), Some("own"), Some("s"), None, Some(r#"[Some("[]"), None]"#)]);
    assert_eq!(response.attachment(), "arrays");
}

fn a_call_goes_to_its_chosen_server(bed: &Bed) {
    let [(first, of_first), (second, of_second), (other, of_other)] = [(); 3].map(|()| worker(bed));
    let cluster = bed.channel(&first).address(second.address()).connect_lazy().unwrap();
    for _ in 0..4 {
        call::<_, RawMessage>(&cluster, "Echo", raw("")).server(second.address()).blocking().unwrap();
        call::<_, Messages>(&cluster, "Token", raw("")).server(second.address()).blocking().unwrap();
    }
    let single = bed.channel(&second).connect_lazy().unwrap();
    call::<_, RawMessage>(&single, "Echo", raw("")).server(second.address()).blocking().unwrap();

    let other_schemes = second.address().host_port().map(|at| [at.to_string(), format!("tcp://{at}")]);
    let other_schemes = Vec::from_iter(other_schemes.into_iter().flatten());
    for channel in [&cluster, &single] {
        for address in &other_schemes {
            call::<_, RawMessage>(channel, "Echo", raw("")).server(address).blocking().unwrap();
        }
        let unlisted = call::<_, RawMessage>(channel, "Echo", raw("")).server(other.address()).blocking().unwrap_err();
        let invalid = call::<_, Messages>(channel, "Token", raw("")).server("no address").blocking().unwrap_err();
        let outcomes = [unlisted, invalid].map(|status| (status.code(), status.did_not_run()));
        assert_eq!(outcomes, [(Code::ENODATA, true), (Code::EINVAL, true)]);
    }

    let address = second.address().to_string();
    drop(second);
    let status = call::<_, RawMessage>(&cluster, "Echo", raw("")).server(&address).blocking().unwrap_err();
    assert_eq!(status.server(), Some(&*address));
    assert_eq!(
        [of_first, of_second, of_other].map(|seen| seen.started.load(SeqCst)),
        [0, 9 + 2 * other_schemes.len(), 0]
    );
}

fn a_relay_on_a_ring_needs_no_key(bed: &Bed) {
    let [(first, of_first), (second, of_second)] = [(); 2].map(|()| worker(bed));
    let ring = bed.channel(&first).address(second.address()).balance(Balance::Ring(Hash::Murmur3));
    let gateway = bed.serve(Server::builder().fallback(Relay::new(ring.connect_lazy().unwrap())));
    let channel = bed.channel(&gateway).connect_lazy().unwrap();
    testkit::wait::eventually("both workers get calls", || {
        call::<_, RawMessage>(&channel, "Echo", raw("")).blocking().unwrap();
        of_first.started.load(SeqCst) > 0 && of_second.started.load(SeqCst) > 0
    });
}

fn errors_name_their_server(bed: &Bed) {
    for is_cluster in [false, true] {
        let ((server, seen), (spare, _)) = (worker(bed), worker(bed));
        let address = server.address().to_string();
        let builder = bed.channel(&server);
        let channel = if is_cluster { builder.address(spare.address()) } else { builder }.connect_lazy().unwrap();
        let named = |status: Status| assert_eq!(status.server(), Some(&*address), "{status}");
        let unary = |method| call::<_, RawMessage>(&channel, method, raw("")).server(&address);
        let tokens = || call::<_, Messages>(&channel, "Token", raw("")).server(&address);

        named(unary("Refuse").blocking().unwrap_err());

        let mut lost = tokens().blocking().unwrap();
        let upload = call::<_, RawMessage>(&channel, "Count", endless("a")).server(&address).into_future();
        testkit::wait::eventually("the upload runs", || seen.started.load(SeqCst) == 3);

        // The timeout ends either the opening or the wait for a message.
        named(match tokens().idle_timeout(Duration::from_millis(1)).blocking() {
            Ok(mut idle) => std::iter::from_fn(|| idle.blocking_next()).find_map(Result::err).unwrap(),
            Err(status) => status,
        });
        drop(server);
        named(std::iter::from_fn(|| lost.blocking_next()).find_map(Result::err).unwrap());
        named(ucrpc::transport::park_on(upload).unwrap_err());
    }
}
