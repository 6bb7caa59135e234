//! Overload control under loads that it must shed, and under the most demanding ones that it must leave alone.

use std::time::Duration;

use futures_util::future::{Either, select};
use ucrpc::{Code, Status};
use ucrpc_http::{GrpcChannel, Http};

use crate::clock;
use crate::service::{EchoClient, Pace, ms, request, sleep};
use crate::world::{Task, World};

/// Equal calls at a steady rate, whatever the server answers. Times are in milliseconds.
#[derive(Debug, Clone, Copy)]
struct Flow {
    start: u64,
    calls: u32,
    gap: f64,
    work: u64,
    timeout: u64,
    /// The caller drops its call after this time, of which the server knows nothing.
    drops_after: Option<u64>,
}

/// Three times the server's capacity, for 12 s.
const FLOOD: Flow = Flow { start: 0, calls: 1200, gap: 10.0, work: 30, timeout: 900, drops_after: None };

const AFTER_IO: Pace = Pace::ComputesAfter(ms(20));

#[derive(Debug, Default)]
struct Outcome {
    answered: u32,
    refused: u32,
    /// The work of the answered calls, divided by the time in which calls arrive. The last answers come later, so it can exceed 1.
    goodput: f64,
    mean_latency: Duration,
}

#[derive(Clone, Copy)]
enum Protocol {
    Brpc,
    Grpc,
}

fn spawn<T>(
    world: &World,
    flow: Flow,
    call: impl IntoFuture<Output = Result<T, Status>> + 'static,
) -> Task<Result<(), Code>> {
    world.spawn(async move {
        let dropped = sleep(ms(flow.drops_after.unwrap_or(2 * flow.timeout)));
        match select(Box::pin(call.into_future()), Box::pin(dropped)).await {
            Either::Left((result, _)) => result.map(drop).map_err(|status| status.code()),
            Either::Right(_) => Err(Code::ECANCELED),
        }
    })
}

/// Offers the flows to a new server.
fn offer<const N: usize>(world: &mut World, protocol: Protocol, pace: Pace, flows: [Flow; N]) -> [Outcome; N] {
    if let Protocol::Grpc = protocol {
        world.configure = |server| server.protocol(Http::new().grpc(true));
    }
    world.add_server(pace);
    let client = match protocol {
        Protocol::Brpc => Either::Left(world.client(|channel| channel)),
        Protocol::Grpc => {
            let builder = GrpcChannel::builder(world.nodes[0].address.as_str()).on(world.client_dispatcher());
            Either::Right(EchoClient::new(builder.connect_lazy().unwrap()))
        }
    };

    let mut arrivals = Vec::new();
    for (index, flow) in flows.iter().enumerate() {
        let due = |call| ms(flow.start) + ms(1).mul_f64(flow.gap * (f64::from(call) + fastrand::f64()));
        arrivals.extend((0..flow.calls).map(|call| (due(call), index)));
    }
    arrivals.sort();

    let mut calls = flows.map(|_| Vec::new());
    for (id, (due, index)) in (0..).zip(arrivals) {
        world.run_for(due.saturating_sub(clock::now()));
        let flow = flows[index];
        let request = request(id, ms(flow.work));
        calls[index].push(match &client {
            Either::Left(client) => spawn(world, flow, client.echo(request).timeout(ms(flow.timeout))),
            Either::Right(client) => spawn(world, flow, client.echo(request).timeout(ms(flow.timeout))),
        });
    }

    let outcomes = std::array::from_fn(|index| outcome(world, flows[index], std::mem::take(&mut calls[index])));
    println!("outcomes: {outcomes:.3?}");
    world.run_for(ms(10_000));
    outcomes
}

fn outcome(world: &mut World, flow: Flow, calls: Vec<Task<Result<(), Code>>>) -> Outcome {
    let mut outcome = Outcome::default();
    let mut latencies = Duration::ZERO;
    for call in calls {
        match world.join(call) {
            (Ok(()), took) if took <= ms(flow.timeout) => {
                outcome.answered += 1;
                latencies += took;
            }
            (Err(Code::ELIMIT), _) => outcome.refused += 1,
            (Ok(()) | Err(Code::ERPCTIMEDOUT | Code::ECANCELED), _) => {}
            (Err(code), _) => panic!("a call has failed with {code:?}"),
        }
    }

    outcome.goodput = f64::from(outcome.answered) * flow.work as f64 / (f64::from(flow.calls) * flow.gap);
    outcome.mean_latency = latencies / outcome.answered.max(1);
    outcome
}

pub(crate) fn an_overloaded_server_answers_near_its_capacity(world: &mut World) {
    let pace = fastrand::choice([Pace::Computes, Pace::ComputesInHalves, AFTER_IO]).unwrap();
    let [flood] = offer(world, Protocol::Brpc, pace, [Flow { gap: 10.0 + 10.0 * fastrand::f64(), ..FLOOD }]);
    assert!(flood.goodput >= 0.9 && flood.mean_latency < ms(600));
}

pub(crate) fn the_onset_wastes_little_work(world: &mut World) {
    let [flood] = offer(world, Protocol::Brpc, AFTER_IO, [Flow { calls: 300, ..FLOOD }]);
    assert!(flood.goodput >= 0.95);
}

pub(crate) fn a_method_that_becomes_expensive_is_noticed(world: &mut World) {
    let cheap = Flow { calls: 1000, gap: 6.0, work: 5, ..FLOOD };
    let expensive = Flow { start: 6000, calls: 400, gap: 20.0, work: 60, ..FLOOD };
    let [_, expensive] = offer(world, Protocol::Brpc, AFTER_IO, [cheap, expensive]);
    assert!(expensive.goodput >= 0.8);
}

pub(crate) fn cheap_calls_pass_next_to_a_flood(world: &mut World) {
    let cheap = Flow { start: 4000, calls: 400, gap: 20.0, work: 1, timeout: 1000, ..FLOOD };
    let [flood, cheap] = offer(world, Protocol::Brpc, AFTER_IO, [Flow { timeout: 2000, ..FLOOD }, cheap]);
    assert!(flood.refused > 0 && cheap.answered >= 360);
}

/// The first calls make the method look expensive, and the last ones time out.
pub(crate) fn handlers_that_mostly_wait_are_not_refused(world: &mut World) {
    let flows = [
        Flow { calls: 5, gap: 100.0, work: 150, timeout: 1000, ..FLOOD },
        Flow { start: 2000, calls: 300, gap: 25.0, work: 8, timeout: 1000, ..FLOOD },
        Flow { start: 2000, calls: 30, gap: 100.0, work: 0, timeout: 790, ..FLOOD },
    ];
    let [_, usual, _] = offer(world, Protocol::Brpc, Pace::ComputesAfter(ms(800)), flows);
    assert_eq!(usual.answered, 300);
}

pub(crate) fn calls_that_queue_in_a_grpc_client_are_shed(world: &mut World) {
    let flood = Flow { calls: 5000, gap: 1.3, work: 4, ..FLOOD };
    let [flood] = offer(world, Protocol::Grpc, Pace::ComputesInHalves, [flood]);
    assert!(flood.goodput >= 0.9);
}

const PATIENT: Flow = Flow { calls: 600, work: 10, timeout: 60_000, ..FLOOD };

/// The server is fully busy, with a backlog of so many calls. None of them may fail because others are dropped.
fn drop_next_to(world: &mut World, backlog: u32, dropped: Flow) {
    let burst = Flow { calls: backlog, gap: 0.1, ..PATIENT };
    let [burst, steady, _] = offer(world, Protocol::Grpc, AFTER_IO, [burst, PATIENT, dropped]);
    assert_eq!([burst.answered, steady.answered], [backlog, PATIENT.calls]);
}

pub(crate) fn dropping_calls_in_a_short_backlog_proves_no_overload(world: &mut World) {
    drop_next_to(world, 60, Flow { calls: 300, gap: 20.0, drops_after: Some(200), ..PATIENT });
}

pub(crate) fn dropping_calls_early_proves_no_overload(world: &mut World) {
    drop_next_to(world, 200, Flow { calls: 300, gap: 20.0, drops_after: Some(30), ..PATIENT });
}

pub(crate) fn dropping_a_tenth_of_the_calls_proves_no_overload(world: &mut World) {
    drop_next_to(world, 200, Flow { calls: 60, gap: 100.0, drops_after: Some(1000), ..PATIENT });
}
