//! Seeded failovers among processes. Several elections run at once, because they mostly wait. `UCRPC_SEED` chooses other orders.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use fastrand::Rng;
use rustix::process::Signal;
use testkit::{
    child::{Peer, parent_line},
    echo::{EchoRequest, EchoResponse, EchoServer, echo_server},
    scale::scaled,
};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet, block_in_place};
use tokio::time::sleep;
use ucrpc::{CallContext, Channel, Code, Origin, Server, Status};
use ucrpc_names::{Election, FencingToken};

use super::members::{HOSTS, Members, compact, encode, keys, name};
use super::{SLOWLY, follow};
use crate::bed::{Bed, Case, cases};
use crate::cluster::outside::is_isolated;
use crate::cluster::{MS, SECOND, call, proxy};

pub const CASES: &[Case] = cases![real_election_never_has_two_leaders];

pub const CHILDREN: &[Case] = cases![stand_for_election];

/// The short form runs alongside other tests, which may delay renewals by seconds.
fn ttl() -> Duration {
    scaled(5, 3) * SECOND
}

/// Answers with its token and its process.
struct Witness;

impl echo_server::Echo for Witness {
    async fn echo(&self, context: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        let FencingToken(token) = context.extensions().get().unwrap();
        Ok(EchoResponse { payload: format!("{token} {}", std::process::id()).into() })
    }
}

/// Reads its prefix and its scheme, and then commands. Leaves in order when they end.
fn stand_for_election(_: &Bed) {
    static IS_CUT: AtomicBool = AtomicBool::new(false);
    let hold_back = |_: &str| {
        while IS_CUT.load(SeqCst) {
            std::thread::sleep(50 * MS);
        }
    };
    let mut hosts = HOSTS.map(|host| proxy(host.to_owned(), hold_back).to_string());
    hosts.rotate_left(std::process::id() as usize % 3);

    let mut election = Election::new(&format!("etcd://{}/{}", hosts.join(","), parent_line().unwrap()), ttl()).unwrap();
    let server = Server::builder().service(election.guard(EchoServer::new(Witness)));
    let server = server.listen(format!("{}://127.0.0.1:0", parent_line().unwrap())).start().unwrap();
    let address = server.address().to_string();
    println!("listening on {address}");

    let (resign, mut resignations) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        while let Some(command) = parent_line() {
            match command.as_str() {
                "resign" => resign.send(()).unwrap(),
                _ => IS_CUT.store(command == "cut", SeqCst),
            }
        }
    });

    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        loop {
            let lead = async {
                let leadership = election.campaign(&address).await.unwrap();
                leadership.serve();
                leadership.lost().await;
            };
            tokio::select! {
                () = lead => {}
                command = resignations.recv() => if command.is_none() { break },
            }
        }
        election.close().await.unwrap();
        server.shutdown(10 * SECOND).await;
    });
}

/// What the callers of one election have seen.
#[derive(Default)]
struct History {
    /// The process of each token, and when it first answered through the channel that follows the election.
    terms: BTreeMap<u64, (u32, Option<Instant>)>,
    violations: Vec<String>,
    /// Of calls through that channel.
    failures: Vec<Status>,
}

impl History {
    fn latest(&self) -> u64 {
        self.terms.last_key_value().map_or(0, |(token, _)| *token)
    }
}

/// Makes a call, and checks that no term admits it after a later term has answered. That needs no common clock.
async fn observe(history: &Mutex<History>, channel: &Channel, repeatable: bool) -> Result<u64, Status> {
    let known = history.lock().unwrap().latest();
    let answer = call(channel).repeatable(repeatable).await?;
    let (token, process) = std::str::from_utf8(&answer.payload).unwrap().split_once(' ').unwrap();
    let (token, process) = (token.parse().unwrap(), process.parse().unwrap());

    let mut history = history.lock().unwrap();
    if token < known || history.terms.entry(token).or_insert((process, None)).0 != process {
        history.violations.push(format!("process {process} admitted a call with token {token} after token {known}"));
    }
    Ok(token)
}

async fn keep_calling(history: Arc<Mutex<History>>, channel: Channel, repeatable: bool) {
    loop {
        let result = observe(&history, &channel, repeatable).await;
        match (result, &mut *history.lock().unwrap()) {
            (Ok(token), history) => _ = history.terms.entry(token).or_default().1.get_or_insert_with(Instant::now),
            (Err(status), history) => history.failures.push(status),
        }
        sleep(scaled(100, 40) * MS).await;
    }
}

/// A process, and a client that calls it whether it leads or not.
struct Candidate {
    peer: Peer,
    address: String,
    direct: Channel,
    caller: JoinHandle<()>,
}

impl Candidate {
    fn start(prefix: &str, history: Arc<Mutex<History>>, rng: &mut Rng) -> Self {
        let mut peer = Peer::start("tcp", "stand_for_election");
        peer.write_line(&format!("{prefix}\n{}", if rng.bool() { "tcp" } else { "auto" }));
        let address = block_in_place(|| peer.read_address());

        let mut once = ucrpc::RetryPolicy::default();
        once.max_attempts = 1;
        let direct = Channel::builder(address.as_str()).retry(once).timeout(60 * SECOND).connect_lazy().unwrap();
        let channel = direct.clone();
        let caller = tokio::spawn(async move {
            loop {
                let _ = observe(&history, &channel, false).await;
                sleep(scaled(400, 150) * MS).await;
            }
        });
        Self { peer, address, direct, caller }
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        self.caller.abort();
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    Resigns,
    Exits,
    Killed,
    Paused,
    CutOff,
    /// The next candidate sleeps through the end of its lease, and through the resignation that would have made it the leader.
    StandbyExpires,
}

/// One election, with three candidates.
struct Contest {
    prefix: String,
    candidates: [Candidate; 3],
    history: Arc<Mutex<History>>,
    rng: Rng,
    /// The time from each trouble to the first answer of a successor.
    gaps: Vec<(Trouble, Duration)>,
    channel: Channel,
}

impl Contest {
    fn new(prefix: String, mut rng: Rng) -> Self {
        let history = Arc::<Mutex<History>>::default();
        let candidates = [(); 3].map(|()| Candidate::start(&prefix, history.clone(), &mut rng));
        let channel = follow(&name(&prefix));
        for repeatable in [false, true] {
            tokio::spawn(keep_calling(history.clone(), channel.clone(), repeatable));
        }
        Self { prefix, candidates, history, rng, gaps: Vec::new(), channel }
    }

    /// The candidates that have keys, the oldest first, and the tokens that they would get.
    fn queue(&self) -> Vec<(usize, u64)> {
        let place = |key: &serde_json::Value| {
            let at = self.candidates.iter().position(|candidate| key["value"] == encode(&candidate.address))?;
            Some((at, key["create_revision"].as_str()?.parse().ok()?))
        };
        block_in_place(|| keys(&self.prefix)).iter().filter_map(place).collect()
    }

    /// Waits until all three take part and the first one serves. Returns their order.
    async fn settle(&self) -> Vec<(usize, u64)> {
        let mut queue = Vec::new();
        SLOWLY
            .until("all three take part", || {
                queue = self.queue();
                let has_all = (0..3).all(|candidate| queue.iter().any(|(at, _)| *at == candidate));
                has_all && queue.len() == 3 && self.first_answer(queue[0].1 - 1).is_some()
            })
            .await;
        queue
    }

    fn first_answer(&self, after: u64) -> Option<Instant> {
        self.history.lock().unwrap().terms.range(after + 1..).find_map(|(_, (_, answered))| *answered)
    }

    async fn suffer(&mut self, trouble: Trouble) {
        let queue = self.settle().await;
        let (leader, token) = queue[0];
        let victim = if trouble == Trouble::StandbyExpires { queue[1].0 } else { leader };
        sleep(self.rng.u32(..600) * MS).await;

        if trouble == Trouble::StandbyExpires {
            self.candidates[victim].peer.signal(Signal::STOP);
            sleep(ttl()).await;
            SLOWLY.until("its lease expires", || self.queue().iter().all(|(at, _)| *at != victim)).await;
        }

        let began = Instant::now();
        let peer = &mut self.candidates[leader].peer;
        match trouble {
            Trouble::Resigns | Trouble::StandbyExpires => peer.write_line("resign"),
            Trouble::Exits => assert!(block_in_place(|| peer.wait()).success()),
            Trouble::Killed => peer.signal(Signal::KILL),
            Trouble::Paused => peer.signal(Signal::STOP),
            Trouble::CutOff => peer.write_line("cut"),
        }
        SLOWLY.until(&format!("a leader returns after {trouble:?}"), || self.first_answer(token).is_some()).await;
        self.gaps.push((trouble, self.first_answer(token).unwrap() - began));
        println!("{}: {trouble:?} took {:.2?}", self.prefix, began.elapsed());
        block_in_place(compact);

        if matches!(trouble, Trouble::Exits | Trouble::Killed) {
            self.candidates[victim] = Candidate::start(&self.prefix, self.history.clone(), &mut self.rng);
        } else {
            // A paused process finds this call as soon as it runs again.
            let Candidate { peer, direct, .. } = &self.candidates[victim];
            let _ = tokio::join!(observe(&self.history, direct, false), async { peer.signal(Signal::CONT) });
            peer.write_line("mend");
        }
        self.check(trouble == Trouble::Killed);
    }

    /// A call may fail only if it was at a server that was killed, or whose term expired during the call.
    fn check(&self, was_killed: bool) {
        let mut history = self.history.lock().unwrap();
        assert!(history.violations.is_empty(), "{:?}", history.violations);

        let failures = std::mem::take(&mut history.failures);
        for status in &failures {
            let is_lost = was_killed && status.origin() == Origin::Connection;
            assert!(failures.len() <= 2 && (is_lost || status.code() == Code::EAGAIN), "{failures:?}");
            println!("a call has failed after {:?}: {status}", self.gaps.last());
        }
    }
}

/// Deals the troubles out to the contests, which suffer them at the same time.
async fn suffer_all(contests: Vec<Contest>, each: usize, rng: &mut Rng) -> Vec<Contest> {
    use Trouble::*;
    let mut deck = Vec::new();
    let mut running = JoinSet::new();

    for mut contest in contests {
        while deck.len() < each {
            let mut all = [Resigns, Exits, Killed, Paused, CutOff, StandbyExpires];
            rng.shuffle(&mut all);
            deck.extend(all);
        }

        let troubles: Vec<_> = deck.drain(..each).collect();
        running.spawn(async move {
            for trouble in troubles {
                contest.suffer(trouble).await;
            }
            contest
        });
    }
    running.join_all().await
}

/// etcd loses a follower or its leader, and then its quorum for longer than all leases.
async fn lose_members(members: &mut Members, contests: &[Contest], rng: &mut Rng) {
    let first = (members.leader() + rng.usize(..2)) % 3;
    members.kill(first);
    sleep(scaled(SECOND, ttl())).await;
    for contest in contests {
        until_answered(contest).await;
    }

    members.kill((first + rng.usize(1..3)) % 3);
    sleep(ttl() + SECOND).await;
    let mut tokens = Vec::new();
    for contest in contests {
        for candidate in &contest.candidates {
            assert_eq!(call(&candidate.direct).await.unwrap_err().code(), Code::ELOGOFF);
        }
        tokens.push(contest.history.lock().unwrap().latest());
    }

    println!("nobody has served without a quorum");
    members.start();
    for (contest, token) in contests.iter().zip(tokens) {
        assert!(until_answered(contest).await > token);
        contest.settle().await;
        contest.check(false);
    }
}

/// Returns the leader's token.
async fn until_answered(contest: &Contest) -> u64 {
    loop {
        match observe(&contest.history, &contest.channel, true).await {
            Ok(token) => return token,
            Err(status) => assert_eq!(status.code(), Code::EAGAIN, "{status}"),
        }
    }
}

fn real_election_never_has_two_leaders(_: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let seed = std::env::var("UCRPC_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = Rng::with_seed(seed);
    let mut members = Members::new();

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let contests = (0..scaled(3, 6)).map(|number| Contest::new(format!("contest{number}"), rng.fork())).collect();
        let contests = suffer_all(contests, scaled(2, 9), &mut rng).await;
        lose_members(&mut members, &contests, &mut rng).await;

        let mut gaps: Vec<_> = contests.iter().flat_map(|contest| contest.gaps.clone()).collect();
        gaps.sort();
        let mut are_quick = true;
        for gaps in gaps.chunk_by(|a, b| a.0 == b.0) {
            let (trouble, median) = gaps[gaps.len() / 2];
            let longest = gaps[gaps.len() - 1].1;
            println!("{trouble:?}, {} times: calls resume after {median:.2?}, at most {longest:.2?}", gaps.len());

            let waits_for_lease = matches!(trouble, Trouble::Killed | Trouble::Paused | Trouble::CutOff);
            let bound = if waits_for_lease { ttl() + SECOND } else { 200 * MS };
            are_quick &= median < bound;
        }

        // The short form runs alongside other tests, and has too few samples for a median.
        assert!(scaled(true, are_quick), "the failovers were correct, but slow");
    });
}
