//! The hand-over of a loop, without its lease: a waiter that nobody serves is a deadlock here.

use std::{
    sync::Arc,
    task::{Wake, Waker},
};

use super::{Drops, Value};
use crate::queue::{
    handover::{Completed, Handover, Loop, Outcome, Signals},
    primitive::{Condvar, Mutex, UnsafeCell, model, thread},
};

/// The kernel and the callers' table, as plain state under one lock.
#[derive(Default)]
struct State {
    /// Answers that nobody has read yet, and answers that were read. Each caller has one bit.
    arrived: u8,
    read: u8,
    is_watched: bool,
    is_recalled: bool,
    is_stopped: bool,
    /// The callers whose wakers were called.
    woken: u8,
    /// A host has left its waker for the thread.
    host_waits: bool,
}

struct World(Mutex<State>, Condvar);

impl World {
    fn change<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let result = change(&mut self.0.lock().unwrap());
        self.1.notify_all();
        result
    }

    fn wait<R>(&self, mut until: impl FnMut(&mut State) -> Option<R>) -> R {
        let mut state = self.0.lock().unwrap();
        loop {
            match until(&mut state) {
                Some(result) => return result,
                None => state = self.1.wait(state).unwrap(),
            }
        }
    }
}

impl Signals for Arc<World> {
    fn recall(&self) {
        self.change(|state| state.is_recalled = true);
    }

    fn defer(&self, waker: &Waker) {
        waker.wake_by_ref();
    }

    fn defer_alone(&self, waker: Waker) {
        waker.wake();
    }

    fn release(&self) {
        self.change(|state| state.woken |= u8::from(std::mem::take(&mut state.host_waits)));
    }
}

struct Model {
    world: Arc<World>,
    /// Stands for the loop's state that is not `Sync`. loom reports two users that are not ordered.
    reads: UnsafeCell<u32>,
    _counted: Value,
}

impl Model {
    fn turn(&self) -> u8 {
        let (new, read) = self.world.change(|state| {
            let new = std::mem::take(&mut state.arrived);
            state.read |= new;
            (new, state.read)
        });
        // SAFETY: only the owner of the loop gets here, which is what the model checks.
        self.reads.with_mut(|reads| unsafe { *reads += new.count_ones() });
        read
    }
}

impl Loop for Model {
    type Signals = Arc<World>;

    fn borrow(&mut self) {
        self.world.0.lock().unwrap().is_watched = false;
    }

    fn give_back(&mut self) -> bool {
        self.world.change(|state| state.is_watched = true);
        true
    }

    fn rest(&mut self, _: bool) -> bool {
        true
    }

    fn has_other_users(&self) -> bool {
        false
    }

    fn is_burst(&mut self, _: Completed) -> bool {
        false
    }
}

struct CallerWaker(Arc<World>, u8);

impl Wake for CallerWaker {
    fn wake(self: Arc<Self>) {
        self.0.change(|state| state.woken |= self.1);
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Caller {
    /// Its answer is there when it first runs the loop, which it does without yielding.
    Alone,
    /// It waits to become the leader.
    Leads,
    /// It gives up spinning, and its answer comes later.
    Slow,
    /// It cannot run the loop.
    Passive,
    /// It is dropped before its answer comes.
    Cancelled,
    /// It sends a stream's message, and waits for no answer.
    Writer,
    /// It sends the first frame of a batch, and waits for no answer.
    Batching,
    /// It sends through the armed loop, and leaves its answer to others.
    Pausing,
}

fn call(handover: &Arc<Handover<Model>>, bit: u8, kind: Caller) {
    let world = handover.signals();
    let answer = || world.change(|state| state.arrived |= bit);
    let run = |lent: &mut Model| if lent.turn() & bit == 0 { Outcome::Idle } else { Outcome::Done };
    if kind == Caller::Batching {
        return handover.borrow_until_pass();
    }
    let may_lead = !matches!(kind, Caller::Passive | Caller::Pausing);
    if may_lead {
        handover.borrow();
    }
    if kind == Caller::Pausing {
        // SAFETY: only the owner of the loop gets here, which is what the model checks.
        handover.visit_armed(|lent| lent.reads.with_mut(|reads| unsafe { *reads += 0 }));
    }
    if kind == Caller::Writer {
        return handover.cover_waiters();
    }
    if !matches!(kind, Caller::Slow | Caller::Cancelled) {
        answer();
    }
    if kind == Caller::Alone && handover.drive_alone(run) == Some(Outcome::Done) {
        return;
    }
    let waker = Waker::from(Arc::new(CallerWaker(world.clone(), bit)));
    let waiter = handover.enter(may_lead.then_some(&waker));
    if kind == Caller::Cancelled {
        return;
    }
    if kind == Caller::Slow {
        if waiter.is_leader() {
            waiter.lead(&waker, run);
        }
        answer();
    }
    let has_news = |state: &mut State| {
        let is_woken = state.woken & bit != 0;
        state.woken &= !bit;
        (is_woken || state.read & bit != 0).then_some(state.read & bit != 0)
    };
    while !world.wait(has_news) {
        if waiter.is_leader() {
            waiter.lead(&waker, run);
        }
    }
}

/// The loop's thread, which begins asleep.
fn serve(handover: &Handover<Model>) -> Model {
    loop {
        let is_stopped = handover.signals().wait(|state| {
            let has_input = state.is_watched && state.arrived != 0;
            (std::mem::take(&mut state.is_recalled) || has_input || state.is_stopped).then_some(state.is_stopped)
        });
        let (mut own, _) = handover.take_back().expect("the loop");
        if is_stopped {
            return own;
        }
        own.turn();
        own.give_back();
        handover.lend(own);
    }
}

fn everybody_gets_an_answer(first: Caller, second: Caller) {
    model(2, move || {
        let state = State { is_watched: true, ..State::default() };
        let (world, drops) = (Arc::new(World(Mutex::new(state), Condvar::new())), Drops::default());
        let handover = Handover::new(world.clone());
        handover.lend(Model { world: world.clone(), reads: UnsafeCell::new(0), _counted: drops.value(0) });
        let (one, other) = (handover.clone(), handover.clone());
        let (own, other) = (thread::spawn(move || serve(&one)), thread::spawn(move || call(&other, 2, second)));
        call(&handover, 1, first);
        other.join().unwrap();
        world.change(|state| state.is_stopped = true);
        let own = own.join().unwrap();
        let answers = if matches!(second, Caller::Cancelled | Caller::Writer | Caller::Batching) { 1 } else { 2 };
        // SAFETY: the other threads have ended.
        assert_eq!(own.reads.with(|reads| unsafe { *reads }), answers, "each answer is read once");
        drop(own);
        assert_eq!((handover.waiters(), drops.count()), (0, 1));
        assert_eq!(Arc::strong_count(&handover), 1);
    });
}

#[test]
fn a_caller_that_leaves_passes_the_loop_on() {
    everybody_gets_an_answer(Caller::Alone, Caller::Leads);
}

#[test]
fn a_leader_that_gives_up_returns_the_loop() {
    everybody_gets_an_answer(Caller::Leads, Caller::Slow);
}

#[test]
fn a_waiter_that_cannot_lead_is_served() {
    everybody_gets_an_answer(Caller::Alone, Caller::Passive);
}

#[test]
fn a_caller_that_sends_through_the_armed_loop_strands_nobody() {
    everybody_gets_an_answer(Caller::Leads, Caller::Pausing);
}

#[test]
fn a_leader_that_is_dropped_passes_the_loop_on() {
    everybody_gets_an_answer(Caller::Slow, Caller::Cancelled);
}

#[test]
fn a_writer_that_borrows_the_loop_leaves_no_waiter_behind() {
    everybody_gets_an_answer(Caller::Slow, Caller::Writer);
    everybody_gets_an_answer(Caller::Passive, Caller::Writer);
}

#[test]
fn the_pass_after_a_batch_leaves_no_waiter_behind() {
    everybody_gets_an_answer(Caller::Slow, Caller::Batching);
    everybody_gets_an_answer(Caller::Passive, Caller::Batching);
}

/// The steps of `driver/host.rs`. Input wakes only the host, once, and may come while `other` has the loop.
fn the_host_reads_its_input(other: fn(&Arc<Handover<Model>>)) {
    model(3, move || {
        let (world, drops) = (Arc::new(World(Mutex::new(State::default()), Condvar::new())), Drops::default());
        let handover = Handover::new(world.clone());
        handover.lend(Model { world: world.clone(), reads: UnsafeCell::new(0), _counted: drops.value(0) });
        let own = handover.clone();
        let own = thread::spawn(move || other(&own));
        world.change(|state| (state.arrived, state.woken) = (1, 1));
        while !world.wait(|state| ((std::mem::take(&mut state.woken) | state.read) != 0).then_some(state.read != 0)) {
            world.change(|state| state.host_waits = true);
            handover.borrow();
            handover.visit(|lent, _| (lent.turn(), world.change(|state| state.host_waits = false)));
        }
        own.join().unwrap();
        drop(handover);
        assert_eq!(drops.count(), 1);
    });
}

fn wake_the_thread(handover: &Arc<Handover<Model>>) {
    let (lent, _) = handover.take_back().expect("the loop");
    lent.turn();
    handover.lend(lent);
    handover.signals().release();
}

#[test]
fn a_host_that_finds_the_thread_awake_is_woken_afterwards() {
    the_host_reads_its_input(wake_the_thread);
}

#[test]
fn a_host_that_finds_a_batch_under_way_is_woken_afterwards() {
    the_host_reads_its_input(|handover| {
        handover.borrow_until_pass();
        if handover.signals().change(|state| state.is_recalled) {
            wake_the_thread(handover);
        }
    });
}
