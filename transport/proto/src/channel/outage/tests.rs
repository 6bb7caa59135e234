//! A channel and its server in simulated time, with seeded outages, loss, pauses and replaced hosts.

mod socket;
mod world;

use self::world::{Fault, Outcome, Plan};
use super::*;

const SEEDS: u64 = 500;

/// When the first fault may begin. All times are milliseconds.
const SETTLED: u64 = 2000;

fn draw(random: &mut fastrand::Rng) -> Plan {
    let role = random.choice([Role::Single, Role::Single, Role::Cluster, Role::Tunnel]).unwrap();
    Plan {
        role,
        outage_timeout: (role != Role::Tunnel && random.u8(..3) == 0).then_some(PATIENCE),
        has_heartbeat: random.bool(),
        is_client_old: random.u8(..6) == 0,
        is_server_old: random.u8(..6) == 0,
        calls_every: random.choice([None, Some(300), Some(3000)]).unwrap(),
        abandons: random.bool(),
        loss: 0.0,
        faults: Vec::new(),
    }
}

/// Runs a plan for each seed, after `change` has given it its faults.
fn check(change: impl Fn(&mut Plan, &mut fastrand::Rng), holds: impl Fn(&Plan, &Outcome) -> bool) {
    for seed in 0..SEEDS {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut plan = draw(&mut random);
        change(&mut plan, &mut random);
        let outcome = plan.run(random);
        assert!(holds(&plan, &outcome), "seed {seed}: {plan:?}\n{outcome:?}");
    }
}

impl Plan {
    fn is_agreed(&self) -> bool {
        !self.is_client_old && !self.is_server_old && (self.role != Role::Cluster || self.outage_timeout.is_some())
    }

    fn calls_wait(&self) -> bool {
        self.is_agreed() && (self.role == Role::Tunnel || self.outage_timeout.is_some())
    }
}

#[test]
fn calls_run_once_and_in_order_and_none_waits_for_ever() {
    let change = |plan: &mut Plan, random: &mut fastrand::Rng| {
        plan.loss = random.choice([0.0, 0.02]).unwrap();
        for _ in 0..random.u8(1..4) {
            let fault = random.choice([Fault::Outage, Fault::Outage, Fault::Pause, Fault::Replaced]).unwrap();
            let from = random.u64(..20_000);
            plan.faults.push((fault, from..from + random.u64(100..15_000)));
        }
    };
    check(change, |plan, outcome| {
        let mut ran = outcome.ran.clone();
        // An old client resets no socket, so its order depends on which side gives up first.
        if plan.role != Role::Single || plan.is_client_old {
            ran.sort_unstable();
        }
        ran.is_sorted_by(|earlier, later| earlier < later) && outcome.left_waiting == 0
    });
}

#[test]
fn what_may_wait_survives_ten_seconds_and_nothing_waits_without_agreement() {
    let change = |plan: &mut Plan, random: &mut fastrand::Rng| {
        let from = random.u64(SETTLED..9000);
        plan.faults.push((Fault::Outage, from..from + random.u64(8000..=10_000)));
    };
    check(change, |plan, outcome| {
        let has_survived = outcome.stream_failed_at.is_none() && outcome.calls_failed_at.is_empty();
        if !plan.is_agreed() {
            return !has_survived && outcome.ran.is_sorted();
        }
        has_survived || !(plan.calls_wait() || plan.calls_every.is_none())
    });
}

#[test]
fn a_lost_host_is_given_up_at_the_deadline_or_after_the_patience() {
    let change = |plan: &mut Plan, _: &mut fastrand::Rng| plan.faults.push((Fault::Replaced, SETTLED..SETTLED));
    check(change, |plan, outcome| {
        // A host that has acknowledged its last PING must miss probes. Without a heartbeat, the deadline starts again with the first data of a quiet
        // connection.
        let deadline = SETTLED + if plan.has_heartbeat { 3000 } else { 6000 };
        let is_patient = |at: u64| (SETTLED + 28_000..deadline + 28_000).contains(&at);
        let Some(stream) = outcome.stream_failed_at else { return false };

        if plan.calls_wait() || (plan.is_agreed() && plan.calls_every.is_none()) {
            return is_patient(stream) && outcome.calls_failed_at.iter().all(|at| is_patient(*at));
        }
        (plan.is_agreed() || stream <= deadline) && outcome.calls_failed_at.iter().all(|at| *at <= deadline)
    });
}

#[test]
fn lost_probes_and_pauses_end_nothing() {
    let change = |plan: &mut Plan, random: &mut fastrand::Rng| {
        plan.loss = 0.02;
        plan.faults.push((Fault::Pause, SETTLED..random.u64(SETTLED..50_000)));
    };
    check(change, |_, outcome| outcome.stream_failed_at.is_none() && outcome.calls_failed_at.is_empty());
}

#[test]
fn after_an_offer_a_stream_waits_although_the_answer_is_behind_its_messages() {
    let mut rules = ClientRules::new(Role::Single, None, false);
    rules.on_hello();
    rules.on_offer(MAX_PATIENCE);
    assert_eq!((rules.ask(Traffic::default()), rules.patience()), (None, Duration::ZERO));

    rules.on_stream();
    assert!(rules.ask(Traffic::default()).is_some());
    assert_eq!(rules.patience(), PATIENCE);
}

#[test]
fn neither_side_can_make_the_other_wait_beyond_its_limit() {
    let endless = Terms { patience: Duration::MAX, covers_calls: true };
    let mut server = ServerRules::default();
    server.on_question(endless);
    assert_eq!(server.patience(), MAX_PATIENCE);

    for (has_own_keepalive, patience) in [(false, PATIENCE), (true, Duration::ZERO)] {
        let mut client = ClientRules::new(Role::Tunnel, None, has_own_keepalive);
        client.on_hello();
        client.ask(Traffic::default());
        client.on_answer(endless);
        assert_eq!(client.patience(), patience);
    }
}
