//! Runs the sessions that proptest draws from a fixed seed, or from `UCRPC_SEED`. `UCRPC_SESSIONS` sets their number.

use std::cell::Cell;
use std::sync::{Mutex, Once};

use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use testkit::{certs::Authority, progress, scale::scaled};
use tokio::runtime::Handle;
use ucrpc::Tls;

use super::draw::{lagging_session, session, session_with_flows};
use super::plan::Session;
use super::round::Harm;
use super::scene::{PlannedPair, has_sides};
use super::script::prepare_region;
use crate::case::{Over, TCP};

impl Session {
    /// Returns the number of its conversations.
    pub async fn run(&self, over: &'static Over, tls: Option<&Tls>) -> usize {
        watch_panics();
        let mut scene = PlannedPair::with(over, tls, self.settings).await;
        if self.settings.has_region {
            prepare_region(&scene).await;
        }

        let (mut conversations, mut harm) = (0, Harm::None);
        for round in &self.rounds {
            harm = harm.max(round.harm(self.settings));
            conversations += round.run(&mut scene, harm).await;
            progress::note();
        }

        scene.close().await;
        let panics = std::mem::take(&mut *PANICS.lock().unwrap());
        assert!(panics.is_empty(), "a task has panicked: {panics:?}");
        conversations
    }
}

/// The panics of the current session. Without this list, a failed assertion of ucrpc would end only its task. In a debug build, such
/// assertions check that each account of memory is empty when it is dropped.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn watch_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.lock().unwrap().push(panic.to_string());
            print(panic);
        }));
    });
    // While proptest shrinks a plan, the list has the failure of the previous one.
    PANICS.lock().unwrap().clear();
}

pub fn variable(name: &str) -> Option<u32> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// Settings for TLS with which a process trusts itself.
pub fn own_tls() -> Tls {
    let authority = Authority::new("test");
    let own = authority.issue_with(&[], |_| {});
    Tls::from_pem(&own.certificate, &own.key).unwrap().trust_pem(authority.pem()).unwrap()
}

fn run_sessions(over: &'static Over, tls: Option<&Tls>) {
    // Only over TCP can the proxy delay a side connection, and lose its frames.
    let count = if has_sides(over) && over.transport == TCP.transport { 20 } else { 12 };
    run_drawn(over, tls, &session(has_sides(over)), scaled(count, 120));
}

fn run_drawn(over: &'static Over, tls: Option<&Tls>, sessions: &impl Strategy<Value = Session>, count: u32) {
    // Each kind of server gets other sessions.
    let seed = crc32c::crc32c_append(variable("UCRPC_SEED").unwrap_or(1), over.name.as_bytes());
    let config = Config {
        cases: variable("UCRPC_SESSIONS").unwrap_or(count),
        rng_seed: RngSeed::Fixed(u64::from(seed) + u64::from(tls.is_some())),
        max_shrink_time: variable("PROPTEST_MAX_SHRINK_TIME").unwrap_or(30_000),
        failure_persistence: None,
        ..Config::default()
    };

    let conversations = Cell::new(0);
    let result = TestRunner::new(config).run(sessions, |session| {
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
    tokio::task::block_in_place(|| run_sessions(over, Some(&own_tls())));
}

pub async fn generated_conversations_wait_for_grants(over: &'static Over) {
    tokio::task::block_in_place(|| run_drawn(over, None, &lagging_session(), scaled(2, 12)));
}

pub async fn generated_conversations_keep_their_order_over_flows(over: &'static Over) {
    tokio::task::block_in_place(|| run_drawn(over, None, &session_with_flows(), scaled(4, 120)));
}
