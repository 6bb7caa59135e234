//! Elections through a real etcd of three members.

pub(super) mod blocked;
#[path = "../../../examples/metadata.rs"]
#[allow(dead_code, reason = "its `main` only reads the name")]
mod example;
pub(super) mod failovers;
mod members;
pub(super) mod operation;

use std::pin::pin;

use serde_json::json;
use testkit::{
    echo::{Seen, Service, UNTIL_OPEN, Way},
    wait::Wait,
};
use tokio::time::timeout;
use ucrpc::{Origin, Streaming};
use ucrpc_names::{Election, Leadership, cluster};

use self::members::{HOSTS, Members, ask, encode, keys, name};
use super::outside::{insist, is_isolated};
use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![real_election_is_followed_by_calls, real_election_outlasts_troubles_of_etcd];

/// No lease of this length expires during a case.
const LONG: Duration = Duration::from_secs(600);

/// A candidate in this process.
struct Node {
    election: Election,
    server: Server,
    seen: Arc<Seen>,
}

impl Node {
    fn new(name: &str, ttl: Duration) -> Self {
        let election = Election::new(name, ttl).unwrap();
        let (service, seen) = Service::new(Way::Inline);
        let server = Server::builder().concurrent(true).service(election.guard(EchoServer::new(service)));
        Self { election, server: server.listen("tcp://127.0.0.1:0").start().unwrap(), seen }
    }

    async fn campaign(&mut self) -> Leadership {
        self.election.campaign(&self.server.address().to_string()).await.unwrap()
    }

    async fn lead(&mut self) -> Leadership {
        let leadership = self.campaign().await;
        leadership.serve();
        leadership
    }

    async fn assert_refuses(&self, why: &str) {
        let status = call(&Channel::connect(self.server.address()).await.unwrap()).await.unwrap_err();
        assert!(status.code() == Code::ELOGOFF && status.did_not_run() && status.message().contains(why), "{status}");
    }

    async fn has_started(&self, calls: u64) {
        SLOWLY.until("the handlers run", || Seen::get(&self.seen.started) == calls).await;
    }
}

fn follow(name: &str) -> Channel {
    // Python's channels always set `wait_for_ready`.
    cluster(name).unwrap().wait_for_ready(false).timeout(60 * SECOND).connect_lazy().unwrap()
}

/// Many checks ask etcd.
const SLOWLY: Wait = Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(100));

async fn stays_pending(future: impl Future) {
    assert!(timeout(300 * MS, future).await.is_err());
}

fn real_election_is_followed_by_calls(_: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let _members = Members::new();

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        calls_wait_until_a_leader_serves().await;
        a_resignation_waits_for_calls_and_ends_streams().await;
        a_removed_key_or_lease_ends_the_term().await;
        etcds_own_candidates_take_part().await;
        example::demonstrate(&name("example")).await.unwrap();
        logins_may_fail_or_expire().await;
    });
}

async fn calls_wait_until_a_leader_serves() {
    let name = name("wait");
    assert!(Election::new("consul://127.0.0.1/wait", LONG).is_err());
    assert!(Election::new(&name, Duration::MAX).is_err());

    let mut node = Node::new(&name, LONG);
    let channel = follow(&name);
    assert!(node.election.campaign("0.0.0.0:8000").await.is_err());
    node.assert_refuses("not the leader").await;
    brpc_is_not_told_to_give_up_its_connection(&node.server);

    let late = call(&channel).timeout(100 * MS).await.unwrap_err();
    assert!(late.code() == Code::ERPCTIMEDOUT && late.message().contains("waiting for a leader"), "{late}");

    // These are more calls than the budget has retries, and they are refused more often than they have attempts.
    let calls: Vec<_> = (0..50).map(|_| tokio::spawn(call(&channel).repeatable(false).into_future())).collect();
    let leadership = node.campaign().await;
    node.assert_refuses("Leadership::serve").await;
    SLOWLY.until("the calls are repeated", || channel.stats().retries > 250).await;
    assert_eq!(call(&channel).timeout(100 * MS).await.unwrap_err().code(), Code::ERPCTIMEDOUT);

    leadership.serve();
    for call in calls {
        call.await.unwrap().unwrap();
    }

    // A handler's own `ELOGOFF` is an answer.
    let request = EchoRequest { fail_with: Code::ELOGOFF.to_wire(), ..EchoRequest::default() };
    assert_eq!(EchoClient::new(channel).echo(request).await.unwrap_err().stats().unwrap().attempts, 1);

    let next = node.campaign().await;
    assert!(leadership.is_lost() && next.token() > leadership.token());
    node.election.close().await.unwrap();
    assert!(next.is_lost() && keys("wait").is_empty());
}

fn brpc_is_not_told_to_give_up_its_connection(standby: &Server) {
    let mut socket = TcpStream::connect(standby.address().host_port().unwrap().to_string()).unwrap();
    socket.write_all(b"PRPC\0\0\0\x10\0\0\0\x10\x0a\x0c\x0a\x04Echo\x12\x04Echo\x20\x01").unwrap();

    // The text of an error begins with the original code only if it was sent with another one.
    let mut start = [0; 64];
    socket.read_exact(&mut start).unwrap();
    assert!(String::from_utf8_lossy(&start).contains("ELOGOFF: this server"));
}

async fn a_resignation_waits_for_calls_and_ends_streams() {
    let name = name("resign");
    let [mut first, mut second] = [(); 2].map(|()| Node::new(&name, LONG));
    let channel = follow(&name);
    let leadership = first.lead().await;
    let mut successor = pin!(second.lead());

    let (_sender, requests) = Streaming::<EchoRequest>::channel(1);
    let mut stream = EchoClient::new(channel.clone()).chat(requests).await.unwrap();
    let running = tokio::spawn(slow_call(&channel, UNTIL_OPEN).into_future());
    first.has_started(1).await;

    let resigned = tokio::spawn(leadership.resign());
    assert_eq!(stream.next().await.unwrap().unwrap_err().code(), Code::EAGAIN);
    first.assert_refuses("not the leader").await;
    let waiting = tokio::spawn(call(&channel).into_future());
    stays_pending(&mut successor).await;
    assert!(!resigned.is_finished());

    first.seen.gate.send_replace(true);
    running.await.unwrap().unwrap();
    resigned.await.unwrap().unwrap();
    let _successor = successor.await;
    waiting.await.unwrap().unwrap();
    assert_eq!(Seen::get(&first.seen.started), 1);
}

async fn a_removed_key_or_lease_ends_the_term() {
    let name = name("removed");
    let channel = follow(&name);

    for (path, argument, field) in [("kv/deleterange", "key", "key"), ("lease/revoke", "ID", "lease")] {
        let mut node = Node::new(&name, LONG);
        let leadership = node.lead().await;
        let running = tokio::spawn(slow_call(&channel, UNTIL_OPEN).into_future());
        node.has_started(1).await;

        ask(path, json!({ argument: keys("removed")[0][field] }));
        leadership.lost().await;
        let status = running.await.unwrap().unwrap_err();
        assert_eq!((status.code(), status.origin()), (Code::EAGAIN, Origin::Handler));
        assert_eq!(Seen::get(&node.seen.dropped), 1);
        leadership.resign().await.unwrap();
    }
}

/// etcd's election service runs the same code as `etcdctl elect`.
async fn etcds_own_candidates_take_part() {
    let lease = ask("lease/grant", json!({ "TTL": 600 }))["ID"].take();
    let proposal = json!({ "name": encode("mixed"), "lease": lease, "value": encode("no address") });
    let theirs = ask("election/campaign", proposal.clone())["leader"].take();

    let mut quitter = Node::new(&name("mixed"), LONG);
    tokio::select! {
        _ = quitter.campaign() => panic!("there are two leaders"),
        () = SLOWLY.until("it has entered", || keys("mixed").len() == 2) => {}
    }
    SLOWLY.until("a cancelled campaign leaves no key", || keys("mixed").len() == 1).await;

    let mut node = Node::new(&name("mixed"), LONG);
    let address = node.server.address().to_string();
    let mut campaign = pin!(node.campaign());
    stays_pending(&mut campaign).await;
    ask("election/resign", json!({ "leader": theirs }));
    let leadership = campaign.await;

    let observed = ask("election/leader", json!({ "name": encode("mixed") }))["kv"].take();
    let lease: i64 = observed["lease"].as_str().unwrap().parse().unwrap();
    assert_eq!(observed["key"], encode(&format!("mixed/{lease:x}")));
    assert_eq!(observed["value"], encode(&address));
    assert_eq!(observed["create_revision"].as_str().unwrap().parse(), Ok(leadership.token()));

    let mut theirs = tokio::task::spawn_blocking(|| ask("election/campaign", proposal));
    stays_pending(&mut theirs).await;
    drop(leadership);
    theirs.await.unwrap();
}

async fn logins_may_fail_or_expire() {
    ask("auth/user/add", json!({ "name": "root", "password": "right" }));
    ask("auth/role/add", json!({ "name": "root" }));
    ask("auth/user/grant", json!({ "user": "root", "role": "root" }));
    ask("auth/enable", json!({}));
    for host in HOSTS {
        insist(host, "POST /v3/auth/authenticate", &json!({ "name": "root", "password": "right" }).to_string());
    }

    let with_login = |login| name("login").replace("://", &format!("://{login}"));
    for (login, why) in [("root:sesame@", "authentication failed"), ("", "write etcd://USER:PASSWORD@")] {
        let mut election = Election::new(&with_login(login), LONG).unwrap();
        let error = election.campaign("127.0.0.1:1").await.unwrap_err().to_string();
        assert!(error.contains(why) && !format!("{error} {election:?}").contains("sesame"), "{error}");
    }

    let name = with_login("root:right@");
    let [mut first, mut second] = [(); 2].map(|()| Node::new(&name, 20 * SECOND));
    let channel = follow(&name);
    let leadership = first.lead().await;
    let mut successor = pin!(second.lead());

    // A token lasts for 3 s. Without a new one, the term would end within this time.
    assert!(timeout(22 * SECOND, &mut successor).await.is_err() && !leadership.is_lost());
    leadership.resign().await.unwrap();
    let _successor = successor.await;
    call(&channel).await.unwrap();
}

fn real_election_outlasts_troubles_of_etcd(_: &Bed) {
    const TTL: Duration = Duration::from_secs(20);
    if !is_isolated(&[]) {
        return;
    }
    let mut members = Members::new();

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        // The candidate first asks etcd's leader, which then falls silent.
        let leader = members.leader();
        let mut hosts = HOSTS;
        hosts.rotate_left(leader);
        let name_with_leader_first = format!("etcd://{}/stays?leader", hosts.join(","));
        let mut node = Node::new(&name_with_leader_first, TTL);
        let channel = follow(&name_with_leader_first);
        let leadership = node.lead().await;

        // A resignation waits only until the term ends.
        let mut slow = Node::new(&name("slow"), 8 * SECOND);
        let resigning = slow.lead().await;
        let endless = tokio::spawn(slow_call(&follow(&name("slow")), UNTIL_OPEN).into_future());
        slow.has_started(1).await;
        let resigned = tokio::spawn(resigning.resign());

        members.freeze(leader);
        assert!(timeout(TTL, leadership.lost()).await.is_err(), "an election in etcd has deposed the leader");
        assert_eq!(endless.await.unwrap().unwrap_err().code(), Code::EAGAIN);
        resigned.await.unwrap().unwrap();

        call(&channel).await.unwrap();
        (0..3).for_each(|member| members.kill(member));
        SLOWLY.until("the channel notices", || channel.resolve_error().is_some()).await;
        call(&channel).await.unwrap();
        assert!(leadership.resign().await.is_err());
        node.assert_refuses("not the leader").await;
    });
}
