//! Calls to many servers at once, and groups of channels.

use testkit::echo::{Service, Way};
use ucrpc::cluster::{Balance, Group, feed};
use ucrpc::raw::tower::Layered;

use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![
    all_servers_answer_in_order_and_failures_have_a_limit,
    each_part_gets_the_whole_request,
    one_server_of_each_partition_answers,
    a_group_avoids_bad_channels_and_runs_no_call_twice,
];

fn all_servers_answer_in_order_and_failures_have_a_limit(bed: &Bed) {
    let [a, b, c] = replicas(bed);
    let channel = lazy(bed, Channel::builder(a.to_string()).address(b.to_string()).address(c.to_string()));
    a.mood.millis.store(20, SeqCst);
    let merged = call(&channel.all().keep_last_values()).blocking().unwrap();
    assert_eq!((&merged.attachment()[..], &merged.payload[..], merged.stats().attempts), (&b"abc"[..], &b"c"[..], 3));
    let status = call(&channel.all()).blocking().unwrap_err();
    assert!(status.code() == Code::ERESPONSE && status.message().contains("use `each()`"), "{status}");
    let layered = |all: ucrpc::cluster::Parallel| Layered::new(tower::service_fn(move |call| all.call(call)));
    let status = call(&layered(channel.all())).blocking().unwrap_err();
    assert!(status.code() == Code::ERESPONSE && status.message().contains("use `each()`"), "{status}");
    assert_eq!(call(&layered(channel.all().keep_last_values())).blocking().unwrap().payload[..], *b"c");
    b.mood.fails_with.store(Code::ENOENT.to_wire(), SeqCst);
    assert_eq!(who(call(&channel.all().keep_last_values().fail_limit(2))), "ac");
    let each = channel.block_on(call(&channel.all()).each()).unwrap();
    let codes: Vec<_> = each.iter().map(|(_, result)| result.as_ref().err().map(Status::code)).collect();
    assert_eq!((codes, each[1].0.server()), (vec![None, Some(Code::ENOENT), None], Some(&b.entry(""))));
    assert_eq!(who(call(&each[2].0)), "c");
    c.mood.hangs.store(true, SeqCst);
    let status = call(&channel.all()).blocking().unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::ETOOMANYFAILS, "1 of 3; part 1: not found"));
    assert_eq!(channel.stats().in_flight, 0);
    let alone = lazy(bed, Channel::builder(b.to_string()));
    assert_eq!(call(&alone.all().fail_limit(9)).blocking().unwrap_err().code(), Code::ETOOMANYFAILS);
}

fn each_part_gets_the_whole_request(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Service::new(Way::Inline).0)));
    let channel = lazy(bed, Channel::cluster(format!("list://{0} x,{0} y", server.address())));
    let request = EchoRequest { payload: crate::unary::bytes_of(1, 300_000), ..EchoRequest::default() };
    let call = EchoClient::new(channel.all()).echo(request.clone()).attachment(vec![7; 9]).metadata("k", "v");
    let each = channel.block_on(call.compress(ucrpc::CompressType::Snappy).each()).unwrap();
    assert_eq!(each.len(), 2);
    for answer in each.into_iter().map(|(_, answer)| answer.unwrap()) {
        assert!(answer.payload == request.payload);
        assert_eq!((answer.attachment().len(), answer.metadata().get("k")), (9, Some("v")));
    }
}

fn one_server_of_each_partition_answers(bed: &Bed) {
    let ([a, b, c, d], (list, resolver)) = (replicas(bed), feed());
    let channel = lazy(bed, Channel::with_resolver(resolver).balance(Balance::Turns));
    let answers =
        || tally((0..40).map(|_| who(call(&channel.partitions().keep_last_values())))).into_keys().collect::<Vec<_>>();
    list.send(Ok(vec![a.entry("0/2"), d.entry("0/4000000000")]));
    assert_eq!(call(&channel.partitions()).blocking().unwrap_err().code(), Code::ENODATA);
    assert_eq!(call(&channel).partition(1, 2).blocking().unwrap_err().code(), Code::ENODATA);
    let mut entries = vec![c.entry("1/2"), a.entry("0/2"), b.entry("0/2"), d.entry("0/3")];
    list.send(Ok(entries.clone()));
    comes_to(&channel, "abcd");
    eventually("both replicas answer", || answers() == ["ac", "bc"]);
    assert_eq!(who(call(&channel).partition(1, 2)), "c");
    entries.extend([d.entry("1/3"), d.entry("2/3")]);
    list.send(Ok(entries));
    eventually("both numbers of partitions answer", || answers() == ["ac", "bc", "ddd"]);
    channel.block_on(c.server.shutdown(SECOND));
    eventually("it is down", || call(&channel).partition(1, 2).blocking().unwrap_err().code() == Code::ECONNREFUSED);
    assert_eq!(answers(), ["ddd"]);
}

fn a_group_avoids_bad_channels_and_runs_no_call_twice(bed: &Bed) {
    let [a, b] = replicas(bed);
    let to = |address: String| lazy(bed, Channel::builder(address));
    let group = Group::new([to(a.to_string()), to(b.to_string())]);
    eventually("both have answered", || !who(call(&group)).is_empty() && a.runs() > 0 && b.runs() > 0);
    for _ in 0..20 {
        assert_eq!(who(call(&Group::new([to(a.to_string()), to(bed.fixed_address().to_string())]))), "a");
    }
    [&a, &b].iter().for_each(|server| server.mood.fails_with.store(Code::ECONNRESET.to_wire(), SeqCst));
    let before = a.runs() + b.runs();
    assert_eq!(call(&group).repeatable(true).blocking().unwrap_err().code(), Code::ECONNRESET);
    assert_eq!(a.runs() + b.runs(), before + 1);
    assert_eq!(call(&Group::new([])).blocking().unwrap_err().code(), Code::ENODATA);
}
