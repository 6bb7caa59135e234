//! Lists with more servers than the process has descriptors, and lists in which most servers cannot be reached.

use std::collections::HashSet;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use testkit::{
    echo::{Service, Way},
    scale::scaled,
};
use ucrpc::Streaming;
use ucrpc::cluster::{Balance, Hash, ServerState};

use super::processes::ReplicaProcess;
use super::*;
use crate::bed::cases;
use crate::ending::all;

/// For `tcp://` and `auto://`.
pub const EVERY_HANDSHAKE: &[Case] = cases![a_long_list_reaches_every_server_and_leaves_descriptors];

pub const CASES: &[Case] = cases![
    partitions_of_a_long_list_open_on_demand_and_others_get_their_turn,
    streams_may_keep_more_connections_than_the_limit,
    servers_that_refuse_are_not_dialled_without_calls,
    many_silent_hosts_do_not_hide_a_good_one,
];

fn limit_descriptors(most: u64) {
    setrlimit(Resource::Nofile, Rlimit { current: Some(most), ..getrlimit(Resource::Nofile) }).unwrap();
}

/// So many addresses of this host with the port of `address`.
fn hosts(address: &str, count: usize) -> impl Iterator<Item = String> + use<> {
    let port = address.rsplit_once(':').unwrap().1.to_owned();
    (0..count).map(move |n| format!("127.1.{}.{}:{port}", n / 250, n % 250 + 1))
}

fn list(bed: &Bed, entries: impl Iterator<Item = String>) -> String {
    let scheme = bed.address().scheme();
    format!("list://{}", entries.map(|entry| format!("{scheme}://{entry}")).collect::<Vec<_>>().join(","))
}

/// One process plays all servers.
fn everywhere(bed: &Bed) -> ReplicaProcess {
    ReplicaProcess::start(bed, format!("{}://0.0.0.0:0", bed.address().scheme()), "a", 0)
}

fn called(channel: &Channel) -> usize {
    channel.health().iter().filter(|server| server.calls > 0).count()
}

/// Sends one call to the point of each server on a new ring. `tests/virtual_time` checks that no key moves, which one
/// does here if a busy machine makes its server take a second to connect.
fn call_all_on_a_ring(bed: &Bed, server: &ReplicaProcess, count: usize) {
    eventually("the last channel is gone", || bed.client.stats().connections == 0);
    let name = list(bed, hosts(&server.address, count));
    let ring = lazy(bed, Channel::cluster(name).balance(Balance::Ring(Hash::Murmur3)).ring_points(1));

    // Two servers may have the same point.
    let codes = hosts(&server.address, count).map(|host| Hash::Murmur3.of(host + "-0"));
    let codes = Vec::from_iter(HashSet::<u32>::from_iter(codes));
    for codes in codes.chunks(1000) {
        let calls = codes.iter().map(|code| call(&ring).request_code(*code).timeout(100 * SECOND).into_future());
        ring.block_on(all(calls, |_, result| drop(result.unwrap())));
    }
}

fn a_long_list_reaches_every_server_and_leaves_descriptors(bed: &Bed) {
    let (server, count) = (everywhere(bed), scaled(1200, 10_000));
    limit_descriptors(1024);
    let name = list(bed, hosts(&server.address, count));
    let calls = || {
        let channel = lazy(bed, Channel::cluster(&name));
        (0..100).for_each(|_| assert_eq!(who(call(&channel)), "a"));
        assert_eq!(who(call(&channel.all().keep_last_values()).timeout(100 * SECOND)).len(), count);
        assert_eq!(called(&channel), count);
        eventually("idle connections close", || channel.transports().len() <= 256);
        drop(channel);

        call_all_on_a_ring(bed, &server, count);
    };
    let mut most = 0;
    std::thread::scope(|scope| {
        let calls = scope.spawn(calls);
        while !calls.is_finished() {
            // This is the application, which needs descriptors too.
            drop([(); 32].map(|()| std::fs::File::open("/dev/null").unwrap()));
            most = most.max(std::fs::read_dir("/proc/self/fd").unwrap().count());
            std::thread::sleep(20 * MS);
        }
    });
    println!("{count} servers took at most {most} descriptors");
}

fn partitions_of_a_long_list_open_on_demand_and_others_get_their_turn(bed: &Bed) {
    let server = everywhere(bed);
    limit_descriptors(128);
    let tagged = hosts(&server.address, 400).zip(0..).map(|(host, n)| format!("{host} {}/200", n % 200));
    let name = list(bed, tagged);
    let channel = lazy(bed, Channel::cluster(&name));
    assert_eq!(who(call(&channel.partitions().keep_last_values())).len(), 200);
    drop(channel);
    eventually("the first channel is gone", || bed.client.stats().connections == 0);
    let channel = lazy(bed, Channel::cluster(&name).balance(Balance::Turns));
    eventually("more servers get calls than are opened in advance", || {
        who(call(&channel)) == "a" && called(&channel) > 128 / 4
    });
}

fn streams_may_keep_more_connections_than_the_limit(bed: &Bed) {
    let service = EchoServer::new(Service::new(Way::Local).0);
    let server = Server::builder().service(service).on(&bed.server).listen("tcp://0.0.0.0:0").start().unwrap();
    let name = list(bed, hosts(&server.address().to_string(), 100));
    // Another channel leaves this one a share of 32 servers, and the process has descriptors for both ends of more.
    let _other = lazy(bed, Channel::cluster(list(bed, hosts(":1", 2000))));
    limit_descriptors(1024);
    let ring = lazy(bed, Channel::cluster(name).balance(Balance::Ring(Hash::Murmur3)).ring_points(1));
    let chat = |host: String| {
        let call = EchoClient::new(ring.clone()).chat(Streaming::new(futures_util::stream::pending()));
        call.request_code(Hash::Murmur3.of(host + "-0")).into_future()
    };
    let mut streams = Vec::new();
    let calls = hosts(&server.address().to_string(), 70).map(chat);
    ring.block_on(all(calls, |_, stream| streams.push(stream.unwrap())));
    assert_eq!(called(&ring), 70);
}

fn servers_that_refuse_are_not_dialled_without_calls(bed: &Bed) {
    let address = bed.fixed_address();
    let name = list(bed, (0..200).map(|tag| format!("{} t{tag}", address.host_port().unwrap())));
    // The list is long only with the lower limit.
    for descriptors in [1024, 128] {
        limit_descriptors(descriptors);
        let channel = lazy(bed, Channel::cluster(&name));
        assert_eq!(call(&channel).blocking().unwrap_err().code(), Code::ECONNREFUSED);
        // An idle server has no task that could dial it.
        eventually("the channel rests", || {
            channel.health().iter().all(|at| at.state == ServerState::Idle && at.why.contains("refused"))
                && bed.client.stats().timers == 0
        });
        let back = Replica::at(bed, &address, "back");
        assert_eq!(who(call(&channel)), "back");
        drop((channel, back));
        eventually("all is closed", || bed.client.stats().connections + bed.server.stats().connections == 0);
    }
}

fn many_silent_hosts_do_not_hide_a_good_one(bed: &Bed) {
    // It never answers the handshake of `auto://`.
    let ([good], silent) = (replicas(bed), TcpListener::bind("127.0.0.1:0").unwrap());
    let entries: Vec<_> = (0..300).map(|tag| format!("{} t{tag}", silent.local_addr().unwrap())).collect();
    // The good one comes last, which takes nine seconds if 32 servers are dialled in each.
    let builder = Channel::cluster(format!("list://{},{good}", entries.join(","))).near(|at| !at.tag.is_empty());
    assert_eq!(who(call(&lazy(bed, builder)).timeout(8 * SECOND)), "a");
}
