//! No call is lost while a healthy server is listed.

use testkit::echo::{Service, Way};
use ucrpc::Streaming;
use ucrpc::cluster::{Balance, Group, Hash, ServerState, feed};
use ucrpc::raw::client::Backoff;

use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![
    a_majority_that_fails_is_passed_over,
    a_slow_call_or_one_bad_key_moves_no_other_keys,
    open_streams_are_load,
    when_the_last_server_goes_the_others_are_dialled_at_once,
    a_server_that_starts_late_costs_no_call_and_gets_its_keys,
    a_subset_takes_spare_servers_and_gives_them_back,
    a_partition_that_leaves_the_list_is_a_part_that_fails,
    a_group_does_not_wait_for_a_channel_without_a_list,
    a_server_with_two_tags_runs_an_unrepeatable_call_once,
];

fn stop(channel: &Channel, replica: &Replica) {
    channel.block_on(replica.server.shutdown(SECOND));
    let is_open = |at: &ucrpc::cluster::ServerHealth| at.is_open && at.address == *replica.server.address();
    eventually("its connection has ended", || !channel.health().iter().any(is_open));
}

fn a_majority_that_fails_is_passed_over(bed: &Bed) {
    let ([a, b], without_service) = (replicas(bed), bed.serve(Server::builder()));
    let name = format!("list://{a},{b},{}", without_service.address());
    for (balance, code) in [("p2c", Code::EAGAIN), ("rr", Code::ENOMETHOD), ("c_md5", Code::EINTERNAL)] {
        b.mood.fails_with.store(code.to_wire(), SeqCst);
        let channel = open(bed, Channel::cluster(&name).balance(balance.parse().unwrap()));
        let lost = (0..500_u32).filter(|key| call(&channel).key(key.to_le_bytes()).blocking().is_err()).count();
        // Ten failures eject each of the two. The rest allows for two minutes of probes.
        assert!(lost <= 80, "{balance}: {lost} of 500 failed: {:?}", channel.health());
    }
    // `ucrpc servers` asks each server for a method that it lacks.
    let channel = open(bed, Channel::cluster(&name));
    (0..32).for_each(|_| drop(channel.block_on(call(&channel.all()).each())));
    let health = channel.health();
    let lacks = health.iter().find(|at| at.address == *without_service.address()).unwrap();
    assert!(lacks.failures == 0 && lacks.latency.is_some() && lacks.rating < Some(SECOND), "{lacks:?}");
}

fn a_slow_call_or_one_bad_key_moves_no_other_keys(bed: &Bed) {
    let [a, b] = replicas(bed);
    let channel = open(bed, Channel::cluster(format!("list://{a},{b}")).balance(Balance::Ring(Hash::Murmur3)));
    let owners = || (0..40).map(|key| who(call(&channel).key([key]))).collect::<Vec<_>>();
    let first = owners();
    slow_call(&channel, 1200).key([0]).blocking().unwrap();
    assert_eq!(owners(), first);
    [&a, &b].iter().for_each(|server| server.mood.fails_with.store(Code::EINTERNAL.to_wire(), SeqCst));
    (0..30).for_each(|_| drop(call(&channel).key([0]).blocking().unwrap_err()));
    [&a, &b].iter().for_each(|server| server.mood.fails_with.store(0, SeqCst));
    assert_eq!(owners(), first);
}

fn open_streams_are_load(bed: &Bed) {
    let servers = [(); 3].map(|()| bed.serve(Server::builder().service(EchoServer::new(Service::new(Way::Local).0))));
    let (name, near) = (servers.each_ref().map(|at| at.address().to_string()).join(","), servers[0].address().clone());
    let builder = Channel::cluster(format!("list://{name}")).near(move |server| server.address == near);
    let channel = open(bed, builder.max_streams(8));
    let chat = || EchoClient::new(channel.clone()).chat(Streaming::new(futures_util::stream::pending())).blocking();
    let streams: Vec<_> = (0..24).map(|_| chat().unwrap()).collect();
    assert_eq!(chat().map(drop).unwrap_err().code(), Code::ELIMIT);
    assert!(channel.health().iter().all(|server| server.in_flight == 0), "a stream waits for no answer");
    drop(streams);
    eventually("there is capacity again", || chat().is_ok());
}

fn when_the_last_server_goes_the_others_are_dialled_at_once(bed: &Bed) {
    let never = Backoff { first: 3600 * SECOND, max: 3600 * SECOND, jitter: 0.0 };
    for tag in ["", "0/2"] {
        let ([a, other], address) = (replicas(bed), bed.fixed_address());
        let other = if tag.is_empty() { String::new() } else { format!("{other} 1/2") };
        let channel = lazy(bed, Channel::cluster(format!("list://{a} {tag},{address} {tag},{other}")).reconnect(never));
        let answer = || who(if tag.is_empty() { call(&channel) } else { call(&channel).partition(0, 2) });
        eventually("one is down", || {
            answer() == "a" && channel.health().iter().any(|at| at.state == ServerState::Down)
        });
        let _back = Replica::at(bed, &address, "back");
        stop(&channel, &a);
        assert_eq!(answer(), "back");
    }
}

fn a_server_that_starts_late_costs_no_call_and_gets_its_keys(bed: &Bed) {
    let ([a], address) = (replicas(bed), bed.fixed_address());
    let channels = [Balance::P2c, Balance::Ring(Hash::Murmur3)]
        .map(|balance| lazy(bed, Channel::cluster(format!("list://{address},{a}")).balance(balance)));
    let owners = |channel| tally((0..100).map(|key| who(call(channel).key([key]).repeatable(false))));
    channels.iter().for_each(|channel| assert_eq!(owners(channel)["a"], 100));
    let _late = Replica::at(bed, &address, "late");
    eventually("it has keys", || owners(&channels[1]).contains_key("late"));
}

fn a_subset_takes_spare_servers_and_gives_them_back(bed: &Bed) {
    let addresses = [(); 4].map(|()| bed.fixed_address());
    let mut servers = Vec::from(addresses.each_ref().map(|address| Replica::at(bed, address, &address.to_string())));
    let name = format!("list://{}", addresses.map(|address| address.to_string()).join(","));
    let channel = open(bed, Channel::cluster(name).subset(1));
    let first = who(call(&channel));
    while servers.len() > 1 {
        let current = who(call(&channel));
        stop(&channel, &servers.remove(servers.iter().position(|server| server.mood.name == current).unwrap()));
    }
    assert_eq!(who(call(&channel)), servers[0].mood.name);
    let _back = Replica::at(bed, &*first, "back");
    eventually("the first is the only one again", || who(call(&channel)) == "back" && channel.health().len() == 1);
    assert_eq!(channel.stats().lists, 1);
}

fn a_partition_that_leaves_the_list_is_a_part_that_fails(bed: &Bed) {
    let [a, b] = replicas(bed);
    let channel = lazy(bed, Channel::cluster(format!("list://{a} 0/3,{b} 2/3")));
    assert_eq!(call(&channel.partitions()).blocking().unwrap_err().code(), Code::ENODATA);
    assert_eq!(who(call(&channel.partitions().keep_last_values().fail_limit(2))), "ab");
    let each = channel.block_on(call(&channel.partitions().fail_limit(2)).each()).unwrap();
    let codes: Vec<_> = each.iter().map(|(_, result)| result.as_ref().err().map(Status::code)).collect();
    assert_eq!(codes, [None, Some(Code::ENODATA), None]);
    let absurd = lazy(bed, Channel::cluster(format!("list://{a} 0/4000000000")));
    assert_eq!(call(&absurd.partitions().fail_limit(usize::MAX)).blocking().unwrap_err().code(), Code::ENODATA);
}

fn a_group_does_not_wait_for_a_channel_without_a_list(bed: &Bed) {
    let [a] = replicas(bed);
    for _ in 0..10 {
        let (_list, silent) = feed();
        let group =
            Group::new([Channel::builder(a.to_string()), Channel::with_resolver(silent)].map(|to| lazy(bed, to)));
        // The first call finds no channel connected.
        (0..5).for_each(|_| assert_eq!(who(call(&group)), "a"));
    }
}

fn a_server_with_two_tags_runs_an_unrepeatable_call_once(bed: &Bed) {
    let [a] = replicas(bed);
    let all = lazy(bed, Channel::cluster(format!("list://{a} x,{a} y"))).all();
    assert_eq!([who(call(&all)), who(call(&all).repeatable(false))], ["aa", "a"]);
}
