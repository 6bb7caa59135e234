//! Servers in processes of their own, which are killed, stopped and restarted under load.

use rustix::process::Signal;
use testkit::child::Peer;
use ucrpc::Origin;

use super::*;
use crate::bed::cases;
use crate::ending::all;

pub const EVERYWHERE: &[Case] = cases![servers_that_stop_in_turn_lose_no_call];

/// For all transports but `mem://`.
pub const BETWEEN: &[Case] = cases![a_killed_server_loses_only_its_calls_that_may_not_be_repeated];

pub const ON_SHARED_MEMORY: &[Case] = cases![the_server_on_this_host_is_near_unless_the_program_names_another];

/// What a [`ReplicaProcess`] runs.
pub const CHILDREN: &[Case] = cases![serve];

/// Reads its address and name. Each further line is how many milliseconds a call takes. Stops in order when they end.
fn serve(bed: &Bed) {
    let mut lines = std::io::stdin().lines().map(Result::unwrap);
    let replica = Replica::at(bed, lines.next().unwrap(), &lines.next().unwrap());
    println!("listening on {replica}");
    lines.for_each(|millis| replica.mood.millis.store(millis.parse().unwrap(), SeqCst));
    lazy(bed, Channel::builder(replica.to_string())).block_on(replica.server.shutdown(10 * SECOND));
}

pub(super) struct ReplicaProcess {
    peer: Peer,
    pub(super) address: String,
}

impl ReplicaProcess {
    pub(super) fn start(bed: &Bed, address: impl std::fmt::Display, name: &str, millis: u64) -> Self {
        let mut peer = Peer::start(bed.backend.name, "serve");
        peer.write_line(&format!("{address}\n{name}\n{millis}"));
        Self { address: peer.read_address(), peer }
    }

    pub(super) fn set_millis(&self, millis: u64) {
        self.peer.write_line(&millis.to_string());
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.peer.signal(signal);
    }

    pub(super) fn stop_in_order(&mut self) {
        assert!(self.peer.wait().success());
    }
}

impl Drop for ReplicaProcess {
    fn drop(&mut self) {
        if let Ok(ucrpc::Address::Unix(path) | ucrpc::Address::Shm(path)) = self.address.parse() {
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Each server has more calls in flight than the budget has retries.
fn a_killed_server_loses_only_its_calls_that_may_not_be_repeated(bed: &Bed) {
    let ([a, b], victim) = (replicas(bed), ReplicaProcess::start(bed, bed.address(), "c", 60_000));
    let channel = open(bed, Channel::cluster(format!("list://{a},{b},{}", victim.address)));
    eventually("the connections are the last ones", || channel.transports() == [bed.backend.transport; 3]);
    let there = || channel.health().iter().find(|at| at.address.to_string() == victim.address).unwrap().in_flight;
    let mut calls = Vec::new();
    for (repeatable, until) in [(false, 10), (true, 74)] {
        while there() < until {
            calls.push(call(&channel).repeatable(repeatable).into_future());
        }
    }
    victim.signal(Signal::KILL);
    let mut lost = Vec::new();
    channel.block_on(all(calls.into_iter(), |_, result| lost.extend(result.err())));
    assert!(lost.len() <= 10 && lost.iter().all(|status| status.origin() == Origin::Connection), "{lost:?}");
    assert!(lost.len() == 10 || channel.stats().retries >= 74, "only calls that never arrived may be repeated");
    (0..100).for_each(|_| assert_ne!(who(call(&channel)), "c"));
}

fn servers_that_stop_in_turn_lose_no_call(bed: &Bed) {
    let mut servers = ["a", "b", "c"].map(|name| Replica::at(bed, bed.fixed_address(), name));
    let channel =
        open(bed, Channel::cluster(format!("list://{}", servers.each_ref().map(Replica::to_string).join(","))));
    let (mut runs, mut answers) = (0, 0);
    std::thread::scope(|scope| {
        let restarts = scope.spawn(|| {
            for server in &mut servers {
                eventually("it gets calls", || server.runs() > 0 && channel.transports() == [bed.backend.transport; 3]);
                let before = channel.stats();
                let (start, _) = (Instant::now(), channel.block_on(server.server.shutdown(10 * SECOND)));
                eventually("it is dialled again", || channel.stats().failed_connects > before.failed_connects);
                assert!(start.elapsed() >= 200 * MS, "a server that stops is left alone");
                runs += server.runs();
                *server = Replica::at(bed, server.to_string(), "again");
                eventually("it gets calls again", || server.runs() > 0);
            }
        });
        while !restarts.is_finished() {
            let calls = (0..100).map(|_| slow_call(&channel, 2).into_future());
            channel.block_on(all(calls, |_, result| answers += result.map(|_| 1).unwrap()));
        }
    });
    assert_eq!(runs + servers.iter().map(Replica::runs).sum::<u64>(), answers, "each call ran once");
}

/// Two servers play other hosts: they are reached over TCP, and their answers take longer. `tests/simulation` has the shares
/// of calls that a near server gets.
fn the_server_on_this_host_is_near_unless_the_program_names_another(bed: &Bed) {
    let here = ReplicaProcess::start(bed, bed.address(), "here", 1);
    let far = [(); 2].map(|()| ReplicaProcess::start(bed, "tcp://127.0.0.1:0", "far", 20));
    let builder = || Channel::cluster(format!("list://{},{} zone=b,{}", here.address, far[0].address, far[1].address));
    let warm = |builder| {
        let channel = open(bed, builder);
        eventually("memory is shared", || channel.transports().contains(&"shared memory"));
        (0..12).for_each(|_| drop(who(call(&channel.all().keep_last_values()))));
        channel
    };
    let is_shared =
        |answer: Result<ucrpc::Response<EchoResponse>, Status>| answer.unwrap().stats().transport == "shared memory";
    let one_by_one = |channel: &Channel| (0..100).filter(|_| is_shared(call(channel).blocking())).count();
    let near = |channel: &Channel| channel.health().into_iter().filter(|at| at.is_near).map(|at| at.why + &at.tag);
    let channel = warm(builder());
    assert_eq!(near(&channel).collect::<Vec<_>>(), ["near: shared memory"]);

    let zoned = warm(builder().near(|server| server.get("zone") == Some("b")));
    assert!(near(&zoned).map(|why| why.ends_with("zone=b")).eq([true]));
    let without = one_by_one(&zoned);
    assert!(without <= 80, "{without} of 100 calls went to a server that is not near");
}
