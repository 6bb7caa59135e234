//! One server, or a cluster of three, under seeded calls and faults, checked against what the manual promises of each call.
//!
//! - A call ends by its deadline, and all its retries and hedges share that.
//! - Its handlers are dropped when it ends, also if its caller drops it.
//! - It runs twice only if it may, and its error says truly whether it has run.
//! - A graceful restart loses no call of a cluster.
//! - A stopping server drops the handlers that still run at the end of its grace period, and is gone soon afterwards.

use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use ucrpc::{Code, RetryOn, RetryPolicy, Status};

use crate::service::{EchoClient, EchoRequest, Pace, Run, ms, number, read_all, request, sleep};
use crate::world::{Network, World};
use crate::{SLACK, clock};

const BURSTS: u32 = 20;
const CALLS_IN_A_BURST: u32 = 5;
/// The calls begin, and the faults happen, within this time.
const BUSY: Duration = Duration::from_secs(12);
/// Each handler fits into this timeout, with time for retries.
const AMPLE: Duration = Duration::from_secs(5);
/// `docs/overload.md` allows this much time after the grace period, for closing the connections.
const CLOSING: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    GracefulRestart,
    /// Its grace period is too short for some handlers.
    HastyRestart,
    AbruptRestart,
    Pause,
    Cut,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Once,
    Repeatable,
    /// It is repeatable, and so many runs of its handler fail.
    Flaky(u8),
    Stream,
}

#[derive(Debug, Clone, Copy)]
struct Call {
    id: u32,
    kind: Kind,
    /// How long its task waits before the call.
    begins: Duration,
    takes: Duration,
    timeout: Duration,
    /// Its caller drops it after this time.
    patience: Duration,
}

struct Outcome {
    /// `None` if the caller has dropped the call.
    result: Option<Result<(), Status>>,
    during: Range<Duration>,
}

/// A time in which a server has not run.
struct Pause {
    server: usize,
    during: Range<Duration>,
}

impl Call {
    fn draw(id: u32, begins: Duration) -> Self {
        let flaky = Kind::Flaky(fastrand::u8(1..5));
        let kind = fastrand::choice([Kind::Once, Kind::Once, Kind::Repeatable, flaky, Kind::Stream]).unwrap();
        let one_in = |calls, otherwise| if fastrand::u8(..calls) == 0 { ms(fastrand::u64(1..600)) } else { otherwise };
        Self {
            id,
            kind,
            begins,
            takes: if fastrand::bool() { Duration::ZERO } else { ms(fastrand::u64(..900)) },
            timeout: one_in(if kind == flaky { 2 } else { 5 }, AMPLE),
            patience: one_in(5, 2 * AMPLE),
        }
    }

    async fn make(self, client: EchoClient) -> Outcome {
        sleep(self.begins).await;
        let began = clock::now();

        let result = match select(pin!(self.send(client)), pin!(sleep(self.patience))).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        };
        Outcome { result, during: began..clock::now() }
    }

    async fn send(self, client: EchoClient) -> Result<(), Status> {
        let request = request(self.id, self.takes);
        let request = match self.kind {
            Kind::Stream => return read_all(client.list(request).timeout(self.timeout)).await,
            Kind::Flaky(failures) => EchoRequest { fail_with: failures.into(), ..request },
            Kind::Once | Kind::Repeatable => request,
        };

        // The period is odd, so that a piece in the wrong place shows.
        let attachment = Bytes::from(fastrand::u64(..).to_be_bytes()[..7].repeat(1 << fastrand::u32(..15)));
        let call = client.echo(request).attachment(attachment.clone()).timeout(self.timeout);
        let response = call.repeatable(self.may_run_twice()).await?;
        assert!(number(&response.payload) == self.id && *response.attachment() == attachment, "{self:?}");
        Ok(())
    }

    fn may_run_twice(self) -> bool {
        matches!(self.kind, Kind::Repeatable | Kind::Flaky(_))
    }
}

pub(crate) fn calls_keep_their_promises_under_faults(world: &mut World) {
    if fastrand::bool() {
        println!("connections have a maximum age");
        world.configure = |server| server.max_connection_age(ms(fastrand::u64(100..3000)));
    }
    let servers = fastrand::choice([1, 3, 3]).unwrap();
    for _ in 0..servers {
        world.add_server(Pace::Awaits);
    }
    let retries_on = fastrand::choice([RetryOn::NotStarted, RetryOn::Retryable]).unwrap();
    println!("retries: {retries_on:?}");
    // Without another server, a call may wait for its own to return. It must still end by its deadline.
    let waits = servers == 1 && fastrand::bool();
    println!("{servers} servers, calls wait for one: {waits}");
    let policy = RetryPolicy::default().on(retries_on);
    let client = world.client(|channel| channel.hedge(ms(350)).retry(policy).wait_for_ready(waits));

    let mut calls = Vec::new();
    let mut start_burst = |world: &World, after: Duration| {
        for _ in 0..CALLS_IN_A_BURST {
            let call = Call::draw(calls.len() as u32, after);
            calls.push((call, world.spawn(call.make(client.clone()))));
        }
    };
    for _ in 0..BURSTS {
        start_burst(world, BUSY.mul_f64(fastrand::f64()));
    }

    // The relay accepts connections for a server that is down, so even a graceful restart loses calls behind it.
    let faults: &[Fault] = match world.network {
        Network::Relayed => {
            &[Fault::GracefulRestart, Fault::HastyRestart, Fault::AbruptRestart, Fault::Pause, Fault::Cut]
        }
        _ if servers == 1 || fastrand::bool() => {
            &[Fault::GracefulRestart, Fault::HastyRestart, Fault::AbruptRestart, Fault::Pause]
        }
        _ => &[Fault::GracefulRestart],
    };
    let mut pauses = Vec::new();
    while clock::now() < BUSY {
        world.run_for(ms(fastrand::u64(1400..2400)));
        // The first of these calls run during the fault, and the others race with it.
        start_burst(world, Duration::ZERO);
        world.run_for(ms(100));
        start_burst(world, Duration::ZERO);
        pauses.extend(inject(world, *fastrand::choice(faults).unwrap(), fastrand::usize(..servers)));
    }

    // A handler that runs late counts too, so the checks wait until no server is paused.
    world.run_for(2 * AMPLE);
    for (call, task) in calls {
        let (outcome, runs) = (world.join(task).0, world.log.runs_of(call.id));
        check_result(call, &outcome, runs.len(), faults != [Fault::GracefulRestart]);
        for run in runs {
            check_run(call, &outcome, run, &pauses);
        }
    }
    for id in 1000..1010 {
        world.block_on(client.echo(request(id, ms(0)))).0.expect("the cluster has recovered");
    }
    assert_eq!(client.caller().stats().in_flight, 0);
}

fn inject(world: &mut World, fault: Fault, node: usize) -> Option<Pause> {
    println!("{:?}: {fault:?} of server {node}", clock::now());
    match fault {
        Fault::Pause => {
            let until = clock::now() + ms(fastrand::u64(..8000));
            world.nodes[node].paused_until = until;
            return Some(Pause { server: node, during: clock::now()..until });
        }
        Fault::Cut => world.nodes[node].relay.as_mut().unwrap().cut(),
        Fault::GracefulRestart | Fault::HastyRestart | Fault::AbruptRestart => {
            let grace = if fault == Fault::HastyRestart { ms(fastrand::u64(..600)) } else { AMPLE };
            stop(world, node, (fault != Fault::AbruptRestart).then_some(grace));
            world.run_for(ms(fastrand::u64(10..500)));
            world.start(node, Pace::Awaits);
        }
    }
    None
}

/// Stops a server, and checks the times of that.
fn stop(world: &mut World, node: usize, grace: Option<Duration>) {
    let began = clock::now().max(world.nodes[node].paused_until);
    let stop = world.stop(node, grace);
    let took = world.join(stop).1;
    let Some(grace) = grace else { return };

    assert!(took <= grace + CLOSING + SLACK, "a stop with a grace period of {grace:?} has taken {took:?}");
    for run in world.log.runs().iter().filter(|run| run.server == node) {
        assert!(
            run.ended.is_some_and(|at| at <= began + grace + SLACK),
            "a handler has outlived the grace period: {run:?}"
        );
    }
}

fn check_result(call: Call, Outcome { result, during }: &Outcome, runs: usize, may_be_lost: bool) {
    let (took, code) = (during.end - during.start, result.as_ref().map(|result| result.as_ref().map_err(Status::code)));
    println!("{call:?}: {code:?} after {took:?} and {runs} runs");

    assert!(took <= call.timeout + SLACK, "the call has missed its deadline");
    assert!(runs <= 1 || call.may_run_twice(), "the call has run twice");
    let status = match result {
        None => return,
        Some(Ok(())) => return assert!(runs > 0, "the call has succeeded without a handler"),
        Some(Err(status)) => status,
    };

    assert!(runs == 0 || !status.did_not_run(), "the call has run, although its error denies that: {status}");
    if status.code() == Code::ERPCTIMEDOUT {
        assert!(took + SLACK >= call.timeout, "the call has timed out early: {status}");
    }
    let must_succeed = !matches!(call.kind, Kind::Flaky(_)) && call.timeout >= call.takes + ms(300);
    assert!(may_be_lost || !must_succeed, "a graceful end has lost the call: {status}");
}

fn check_run(call: Call, Outcome { during, .. }: &Outcome, run: Run, pauses: &[Pause]) {
    // A paused server learns of a request and of its cancellation only when it goes on.
    let resumes = |at: Duration| {
        let own = pauses.iter().filter(|pause| pause.server == run.server);
        own.fold(at, |at, pause| if pause.during.start <= at + SLACK { at.max(pause.during.end) } else { at })
    };

    let was_held_up = resumes(during.start) > during.start
        || pauses
            .iter()
            .any(|pause| pause.server == run.server && (during.start..=run.began).contains(&pause.during.start));
    let deadline = run.deadline.expect("the server knows of the timeout");
    assert!(was_held_up || deadline <= during.start + call.timeout + SLACK, "an attempt has a later deadline: {run:?}");

    // On a plain socket, the client may first have to learn that its server understands cancellations.
    let ended = run.ended.expect("the handler has ended");
    assert!(ended <= resumes(during.end) + 2 * SLACK, "a handler has outlived its call {during:?}: {run:?}");
}
