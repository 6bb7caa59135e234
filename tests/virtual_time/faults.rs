//! A cluster of three servers under seeded calls and faults, checked against what the manual promises of each call.

use std::time::Duration;

use bytes::Bytes;
use ucrpc::{Code, Status};

use crate::service::{EchoClient, Pace, ms, number, read_all, request, sleep};
use crate::world::{Network, World};
use crate::{SLACK, clock};

const SERVERS: usize = 3;
const BURSTS: u32 = 20;
const CALLS_IN_A_BURST: u32 = 5;
/// The calls begin, and the faults happen, within this time.
const BUSY: Duration = Duration::from_secs(12);
/// Each handler fits into this timeout, with time for retries.
const AMPLE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    GracefulRestart,
    AbruptRestart,
    Pause,
    Cut,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Once,
    Repeatable,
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
}

impl Call {
    fn draw(id: u32, begins: Duration) -> Self {
        Self {
            id,
            kind: fastrand::choice([Kind::Once, Kind::Once, Kind::Repeatable, Kind::Repeatable, Kind::Stream]).unwrap(),
            begins,
            takes: if fastrand::bool() { Duration::ZERO } else { ms(fastrand::u64(..900)) },
            timeout: if fastrand::u8(..5) == 0 { ms(fastrand::u64(1..600)) } else { AMPLE },
        }
    }

    async fn make(self, client: EchoClient) -> (Result<(), Status>, Duration) {
        sleep(self.begins).await;
        let began = clock::now();
        let request = request(self.id, self.takes);

        let result = if self.kind == Kind::Stream {
            read_all(client.list(request).timeout(self.timeout)).await
        } else {
            // The period is odd, so that a piece in the wrong place shows.
            let attachment = Bytes::from(fastrand::u64(..).to_be_bytes()[..7].repeat(1 << fastrand::u32(..15)));
            let call = client.echo(request).attachment(attachment.clone()).timeout(self.timeout);
            call.repeatable(self.kind == Kind::Repeatable).await.map(|response| {
                assert!(number(&response.payload) == self.id && *response.attachment() == attachment, "{self:?}");
            })
        };
        (result, clock::now() - began)
    }
}

pub(crate) fn calls_keep_their_promises_under_faults(world: &mut World) {
    if fastrand::bool() {
        println!("connections have a maximum age");
        world.configure = |server| server.max_connection_age(ms(fastrand::u64(100..3000)));
    }
    for _ in 0..SERVERS {
        world.add_server(Pace::Awaits);
    }
    let client = world.client(|channel| channel.hedge(ms(350)));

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
        Network::Relayed => &[Fault::GracefulRestart, Fault::AbruptRestart, Fault::Pause, Fault::Cut],
        _ if fastrand::bool() => &[Fault::GracefulRestart, Fault::AbruptRestart, Fault::Pause],
        _ => &[Fault::GracefulRestart],
    };
    while clock::now() < BUSY {
        world.run_for(ms(fastrand::u64(1500..2500)));
        // These calls race with the fault.
        start_burst(world, Duration::ZERO);
        inject(world, *fastrand::choice(faults).unwrap(), fastrand::usize(..SERVERS));
    }

    // A handler that runs late counts too, so the checks wait until no server is paused.
    world.run_for(2 * AMPLE);
    for (call, task) in calls {
        let ((result, took), _) = world.join(task);
        check(world, call, &result, took, faults != [Fault::GracefulRestart]);
    }
    for id in 1000..1010 {
        world.block_on(client.echo(request(id, ms(0)))).0.expect("the cluster has recovered");
    }
    assert_eq!(client.caller().stats().in_flight, 0);
}

fn inject(world: &mut World, fault: Fault, node: usize) {
    println!("{:?}: {fault:?} of server {node}", clock::now());
    match fault {
        Fault::Pause => world.nodes[node].paused_until = clock::now() + ms(fastrand::u64(..8000)),
        Fault::Cut => world.nodes[node].relay.as_mut().unwrap().cut(),
        Fault::GracefulRestart | Fault::AbruptRestart => {
            let stop = world.stop(node, (fault == Fault::GracefulRestart).then_some(AMPLE));
            world.join(stop);
            world.run_for(ms(fastrand::u64(10..500)));
            world.start(node, Pace::Awaits);
        }
    }
}

fn check(world: &World, call: Call, result: &Result<(), Status>, took: Duration, may_be_lost: bool) {
    let runs = world.log.runs_of(call.id).len();
    println!("{call:?}: {:?} after {took:?} and {runs} runs", result.as_ref().map_err(Status::code));

    assert!(took <= call.timeout + SLACK, "the call has missed its deadline");
    assert!(runs <= 1 || call.kind == Kind::Repeatable, "the call has run twice");
    let Err(status) = result else {
        return assert!(runs > 0, "the call has succeeded without a handler");
    };

    assert!(runs == 0 || !status.did_not_run(), "the call has run, although its error denies that: {status}");
    if status.code() == Code::ERPCTIMEDOUT {
        assert!(took + SLACK >= call.timeout, "the call has timed out early: {status}");
    }
    assert!(may_be_lost || call.timeout < call.takes + ms(300), "a graceful end has lost the call: {status}");
}
