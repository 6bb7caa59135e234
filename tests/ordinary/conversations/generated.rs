//! Runs the sessions that proptest draws from a fixed seed, or from `UCRPC_SEED`. `UCRPC_SESSIONS` sets their number.
//!
//! Besides the [model](super::model) of each conversation, these rules hold for a round:
//!
//! - While one method's disk hangs, the calls of other methods end, and so do those with a deadline.
//! - Meanwhile, a call that was given up before it started keeps no place.
//! - A graceful stop does not end in the middle of a write.
//! - All parties end, the connection stays, and places and memory return.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use ucrpc::Tls;

use super::model::Model;
use super::party::Party;
use super::plan::{Leader, Limit, Round, Session, Stop, session};
use super::scene::Scene;
use super::service::{Disk, Expected};
use crate::case::Over;
use crate::certs::Authority;
use crate::scale::scaled;
use crate::serving::LONG;

/// Enough for anything on a busy machine, and less than the timeout of calls.
const PATIENCE: Duration = Duration::from_secs(30);

/// Longer than a stopping server waits for anything but its grace period.
const SLOW_REPAIR: Duration = Duration::from_millis(2500);

async fn until(what: &str, scene: &Scene, is_so: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < PATIENCE, "it does not happen that {what}: {:?}", scene.server.stats());
        sleep(began.elapsed() / 4).await;
    }
}

/// A conversation in progress.
struct Running<'a> {
    model: Model<'a>,
    call: Arc<Expected>,
    party: Cell<Option<oneshot::Receiver<Party>>>,
    has_client: Cell<bool>,
}

impl Running<'_> {
    async fn run(&self, scene: &Scene) {
        let (client_ends, client_ended) = oneshot::channel::<()>();
        let plan = self.model.plan.clone();
        let mut party = self.party.take().unwrap();
        let server = tokio::spawn(async move {
            // Nothing says that a cancelled call will never arrive. If it comes later, its party is dropped.
            let party = tokio::select! {
                party = &mut party => party.ok()?,
                _ = client_ended => party.try_recv().ok()?,
            };
            Some(plan.play(Leader::Server, party).await)
        });

        let client = self.model.plan.call(scene, self.call.index).await;
        self.has_client.set(false);
        drop(client_ends);
        self.model.check(&client, server.await.unwrap().as_ref(), self.has_started());
    }

    fn has_started(&self) -> bool {
        self.call.has_started.load(SeqCst)
    }
}

/// Waits for all that must happen although the disk of `method` hangs. So many handlers had started in `earlier` rounds.
async fn outlast_disk(scene: &Scene, all: &[Running<'_>], method: &str, earlier: usize) {
    let is_done = |it: &Running<'_>| !it.has_client.get() || it.model.may_wait_for(method);
    until("calls end that need not wait for the disk", scene, || all.iter().all(is_done)).await;

    // A server that waits for memory reads no cancellations.
    if !matches!(scene.settings.limit, Some(Limit::Bytes(_))) {
        let count = |is_so: &dyn Fn(&Running<'_>) -> bool| all.iter().filter(|it| is_so(it)).count();
        let may_run = || {
            let waiting = count(&|it| it.has_client.get() && !it.has_started());
            let ended = count(&|it| !it.has_client.get() && it.has_started() && it.model.plan.kind.method() != method);
            scene.service.started() - earlier - ended + waiting
        };
        until("abandoned calls free their places", scene, || scene.server.stats().running <= may_run() as u64).await;
    }
}

impl Round {
    /// Returns the number of its conversations.
    async fn run(&self, scene: &Scene, stop: Option<Stop>) -> usize {
        *scene.proxy.delays.lock().unwrap() = self.delays;
        let earlier = scene.service.started();
        let method = self.conversations[0].0.kind.method();
        let hangs = self.hangs && scene.settings.blocking.is_some();
        let disk = Arc::<Disk>::default();
        disk.set_hanging(hangs);

        let mut all = Vec::new();
        for plan in self.conversations.iter().flat_map(|(plan, copies)| vec![plan; *copies]) {
            let disk = if plan.kind.method() == method { disk.clone() } else { Arc::default() };
            let (call, party) = scene.service.expect(plan.handler.clone(), disk);
            let model = Model { plan, limit: scene.settings.limit, stop };
            all.push(Running { model, call, party: Some(party).into(), has_client: true.into() });
        }

        let repairing = async {
            if hangs {
                outlast_disk(scene, &all, method, earlier).await;
                let is_abandoned = disk.writers.load(SeqCst) > 0 && !all.iter().any(|it| it.has_client.get());
                sleep(if is_abandoned && stop.is_some() { SLOW_REPAIR } else { Duration::from_millis(10) }).await;
                disk.set_hanging(false);
            }
        };
        let stopping = async {
            let Some(Stop { after, grace }) = stop else { return };
            let is_due = || all.iter().filter(|it| it.has_started()).count() >= after;
            _ = timeout(Duration::from_millis(200), until("handlers start", scene, is_due)).await;
            scene.server.shutdown(grace.unwrap_or(LONG)).await;
            assert!(grace.is_some() || disk.writers.load(SeqCst) == 0, "the server has stopped during a write");
        };
        let everything = async { tokio::join!(join_all(all.iter().map(|it| it.run(scene))), repairing, stopping) };
        if timeout(2 * PATIENCE, everything).await.is_err() {
            let clients: Vec<_> = all.iter().filter(|it| it.has_client.get()).map(|it| it.model.plan).collect();
            panic!("the round does not end: {:?}, with the clients {clients:?}", scene.server.stats());
        }

        let is_empty = || {
            let stats = scene.server.stats();
            stats.running + stats.queued + stats.running_bytes == 0
        };
        until("places and memory return", scene, is_empty).await;
        until("the client drops its attachments", scene, || !scene.holds_attachments()).await;
        all.len()
    }
}

impl Session {
    /// Returns the number of its conversations.
    async fn run(&self, over: &Over, tls: Option<&Tls>) -> usize {
        let scene = Scene::with(over, tls, self.settings).await;
        let connects = scene.client.caller().stats().connects;

        let mut conversations = 0;
        for (number, round) in (1..).zip(&self.rounds) {
            let stop = self.stop.filter(|_| number == self.rounds.len());
            conversations += round.run(&scene, stop).await;

            let stats = scene.server.stats();
            assert_eq!((stats.panicked, stats.bad_frames), (0, 0));
            assert!(stop.is_some() || scene.client.caller().stats().connects == connects, "the connection broke");
        }
        conversations
    }
}

fn run_sessions(over: &Over, tls: Option<&Tls>) {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u32>().expect("a number"));
    // Each kind of server gets other sessions.
    let seed = crc32c::crc32c_append(variable("UCRPC_SEED").unwrap_or(1), over.name.as_bytes());
    let config = Config {
        cases: variable("UCRPC_SESSIONS").unwrap_or(scaled(8, 120)),
        rng_seed: RngSeed::Fixed(u64::from(seed) + u64::from(tls.is_some())),
        max_shrink_time: variable("PROPTEST_MAX_SHRINK_TIME").unwrap_or(30_000),
        failure_persistence: None,
        ..Config::default()
    };

    let conversations = Cell::new(0);
    let result = TestRunner::new(config).run(&session(), |session| {
        conversations.set(conversations.get() + Handle::current().block_on(session.run(over, tls)));
        Ok(())
    });
    result.unwrap_or_else(|failure| panic!("{failure}"));
    println!("{} conversations", conversations.get());
}

pub async fn generated_conversations_agree_with_the_model(over: &'static Over) {
    tokio::task::block_in_place(|| run_sessions(over, None));
}

pub async fn generated_conversations_agree_with_the_model_inside_tls(over: &'static Over) {
    let authority = Authority::new("test");
    let own = authority.issue_with(&[], |_| {});
    let tls = Tls::from_pem(&own.certificate, &own.key).unwrap().trust_pem(authority.pem()).unwrap();
    tokio::task::block_in_place(|| run_sessions(over, Some(&tls)));
}
