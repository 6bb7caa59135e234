//! Every state of a channel with three calls or messages keeps their order, and the channel still gets ahead where it may.

mod world;

use std::collections::{HashSet, VecDeque};

use self::world::{Event, Settings, World};
use super::*;
use crate::channel::outage::{Cause, ClientRules, PATIENCE, Role, Traffic, Trouble, Verdict};

/// Visits all states, the nearest first. From each, the network recovers and delivers everything.
fn explore(settings: Settings) {
    let mut seen = HashSet::new();
    let mut open = VecDeque::from([(World::new(settings), Vec::<Event>::new())]);
    while let Some((world, past)) = open.pop_front() {
        for event in world.events() {
            let mut next = world.clone();
            let result = next.apply(event);
            if result.is_ok() && (next == world || !seen.insert(next.clone())) {
                continue;
            }
            if let Err(fault) = result.and_then(|()| next.clone().recover()) {
                panic!("{fault}, after {past:?} and {event:?} with {settings:?}");
            }
            open.push_back((next, [&past[..], &[event]].concat()));
        }
    }
    println!("{} states with {settings:?}", seen.len());
}

#[test]
fn no_sequence_of_events_breaks_the_order_or_holds_a_call_for_ever() {
    for has_outage_timeout in [false, true] {
        explore(Settings { has_outage_timeout, has_heartbeats: true, is_ucrpc: true });
        explore(Settings { has_outage_timeout, has_heartbeats: false, is_ucrpc: true });
    }
    explore(Settings { has_outage_timeout: false, has_heartbeats: false, is_ucrpc: false });
}

const BUSY: Facts = Facts {
    is_ordered: true,
    may_arrive: true,
    has_byte_streams: false,
    has_senders: false,
    has_waiting_call: true,
    is_brpc: false,
    is_silent: false,
    seems_stalled: false,
    has_outage_timeout: false,
};

fn first_step(change: Change, facts: Facts) -> Step {
    let mut gate = Gate::default();
    assert!(gate.open());
    gate.request(change);
    gate.review(facts)
}

#[test]
fn only_a_byte_stream_to_an_ordered_server_postpones_a_move() {
    let bytes = Facts { has_byte_streams: true, ..BUSY };
    assert_eq!(first_step(Change::Faster, BUSY), Step::SendFence);
    assert_eq!(first_step(Change::Faster, bytes), Step::Wait);
    assert_eq!(first_step(Change::Faster, Facts { is_ordered: false, ..bytes }), Step::Pass);
}

#[test]
fn calls_do_not_wait_for_an_idle_connection_nor_after_a_forced_change_for_a_silent_one() {
    let silent = Facts { is_silent: true, ..BUSY };
    for change in [Change::GoAway, Change::Credentials] {
        assert_eq!(first_step(change, Facts { may_arrive: false, ..BUSY }), Step::Pass);
        assert_eq!(first_step(change, silent), Step::Pass);
    }
    assert_eq!(first_step(Change::Credentials, Facts { is_brpc: true, ..BUSY }), Step::Pass);
}

#[test]
fn only_new_credentials_leave_a_connection_that_seems_stalled() {
    let stalled = Facts { seems_stalled: true, ..BUSY };
    assert_eq!(first_step(Change::Credentials, stalled), Step::Pass);
    assert_eq!(first_step(Change::Credentials, Facts { has_outage_timeout: true, ..stalled }), Step::SendFence);
    assert_eq!(first_step(Change::GoAway, stalled), Step::SendFence);
}

const IDLE: Traffic = Traffic { has_calls: false, has_streams: false, has_byte_streams: false, is_ordered: true };
const CALLS: Traffic = Traffic { has_calls: true, ..IDLE };
const TYPED: Traffic = Traffic { has_streams: true, ..IDLE };
const BYTES: Traffic = Traffic { has_byte_streams: true, ..TYPED };
const PATH: Trouble = Trouble::Silent(Cause::Path);

/// The rules of a connection, with a byte stream if its `traffic` has one.
fn rules(role: Role, has_outage_timeout: bool, traffic: Traffic) -> ClientRules {
    let mut rules = ClientRules::new(role, has_outage_timeout.then_some(PATIENCE), false);
    rules.on_hello();
    if traffic.has_byte_streams {
        rules.on_byte_stream();
        rules.on_stream();
    }
    rules
}

fn verdict(role: Role, has_outage_timeout: bool, trouble: Trouble, traffic: Traffic) -> Verdict {
    rules(role, has_outage_timeout, traffic).judge(trouble, traffic)
}

#[test]
fn calls_leave_a_silent_path_once_the_server_has_confirmed_all_that_was_sent() {
    for has_outage_timeout in [false, true] {
        let mut rules = rules(Role::Single, has_outage_timeout, BYTES);
        let terms = rules.ask(BYTES).expect("the first question");
        rules.on_answer(terms);
        assert_eq!([rules.ask(BYTES), rules.ask(TYPED)], [None, Some(terms)]);
        assert_eq!(rules.clone().judge(PATH, TYPED), Verdict::Wait);

        rules.on_answer(terms);
        assert_eq!(rules.judge(PATH, TYPED), Verdict::Redial);
    }
}

#[test]
fn calls_beside_a_byte_stream_wait_unsent_on_a_silent_path_and_leave_a_silent_host() {
    let mut rules = rules(Role::Single, false, BYTES);
    for traffic in [BYTES, Traffic { has_calls: true, ..BYTES }] {
        assert_eq!(rules.judge(PATH, traffic), Verdict::Wait);
        assert!(rules.is_holding());
    }
    assert_eq!(verdict(Role::Single, false, Trouble::Silent(Cause::Host), BYTES), Verdict::Redial);
}

#[test]
fn a_stuck_transfer_is_left_only_if_the_server_can_confirm_that() {
    let verdicts = |role, traffic| {
        [true, false].map(|can_leave| verdict(role, false, Trouble::Stuck { are_repeatable: true, can_leave }, traffic))
    };
    assert_eq!(verdicts(Role::Single, CALLS), [Verdict::GiveUp, Verdict::Wait]);
    assert_eq!(verdicts(Role::Single, IDLE), [Verdict::Redial; 2]);
    assert_eq!(verdicts(Role::Cluster, CALLS), [Verdict::GiveUp, Verdict::Redial]);
}

#[test]
fn a_paused_server_gives_way_unless_the_channel_waits_through_outages_or_has_a_byte_stream() {
    assert_eq!(
        verdict(Role::Single, false, Trouble::Superseded, Traffic { has_calls: true, ..TYPED }),
        Verdict::Redial
    );
    assert_eq!(verdict(Role::Tunnel, false, Trouble::Superseded, BYTES), Verdict::Redial);
    assert_eq!(verdict(Role::Single, true, Trouble::Superseded, IDLE), Verdict::Wait);
    assert_eq!(verdict(Role::Single, false, Trouble::Superseded, BYTES), Verdict::Wait);
}
