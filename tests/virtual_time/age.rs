//! The maximum age of connections, with its jitter and its grace period.

use std::time::Duration;

use ucrpc::Code;

use crate::service::{Pace, ms, read_all, request};
use crate::world::World;
use crate::{SLACK, clock};

/// An idle connection rests before it has this age.
const AGE: Duration = Duration::from_secs(10);
const JITTER: Duration = Duration::from_secs(1);
const GRACE: Duration = Duration::from_secs(5);

fn open(world: &World) -> usize {
    world.nodes[0].server.as_ref().unwrap().connection_infos().len()
}

pub(crate) fn clients_that_came_together_leave_one_by_one(world: &mut World) {
    const CLIENTS: usize = 30;
    world.configure = |server| server.max_connection_age(AGE);
    world.add_server(Pace::Awaits);

    let clients = [(); CLIENTS].map(|()| world.client(|channel| channel));
    for call in clients.each_ref().map(|client| world.spawn(client.echo(request(0, ms(0))))) {
        world.join(call).0.unwrap();
    }
    let connected = clock::now();

    world.run_for(AGE - JITTER - connected);
    assert_eq!(open(world), CLIENTS);
    world.run_for(JITTER);
    assert!((1..CLIENTS).contains(&open(world)), "{} are open", open(world));
    world.run_for(JITTER + connected + 2 * SLACK);
    assert_eq!(open(world), 0);
}

pub(crate) fn only_the_grace_period_ends_calls_and_streams(world: &mut World) {
    world.configure = |server| server.max_connection_age(AGE).max_connection_age_grace(GRACE);
    world.add_server(Pace::Awaits);
    let client = world.client(|channel| channel.timeout(None));

    let start = |world: &World, id, takes| {
        let call = client.echo(request(id, takes)).repeatable(false);
        [world.spawn(async { call.await.map(drop) }), world.spawn(read_all(client.list(request(id + 1, takes))))]
    };
    let in_time = start(world, 0, AGE + GRACE - 2 * JITTER);
    let too_long = start(world, 2, 10 * AGE);

    for task in in_time {
        world.join(task).0.unwrap();
    }
    for task in too_long {
        let (result, took) = world.join(task);
        let status = result.unwrap_err();
        assert!(status.code() == Code::ELOGOFF && !status.did_not_run(), "{status}");
        assert!(status.message().contains("max_connection_age_grace"), "{status}");
        assert!(took.abs_diff(AGE + GRACE) <= JITTER + 2 * SLACK, "{took:?}");
    }
    assert_eq!(world.log.runs().len(), 4);

    world.run_for(2 * SLACK);
    assert_eq!(open(world), 0);
}

pub(crate) fn calls_that_cross_the_signal_need_no_retry(world: &mut World) {
    world.configure = |server| server.max_connection_age(ms(200));
    world.add_server(Pace::Awaits);
    let client = world.client(|channel| channel.timeout(None));

    let mut calls = Vec::new();
    for id in 0..300 {
        // Some are silent for longer than a stopping server would wait for an idle client.
        let takes = if fastrand::u8(..20) == 0 { ms(4000) } else { ms(0) };
        calls.push(world.spawn(client.echo(request(id, takes)).max_attempts(1)));
        world.run_for(ms(fastrand::u64(1..10)));
    }

    for call in calls {
        world.join(call).0.unwrap();
    }
    assert!(client.caller().stats().connects >= 5, "{:?}", client.caller().stats());
}

pub(crate) fn a_client_is_asked_to_leave_only_after_it_has_shown_its_credentials(world: &mut World) {
    world.configure = |server| server.max_connection_age(AGE).authenticate(|_| Ok(()));
    world.add_server(Pace::Awaits);
    let client = world.client(|channel| channel);

    let channel = client.caller().clone();
    world.block_on(async move { channel.connected().await }).0.unwrap();
    world.run_for(2 * AGE);
    assert_eq!(open(world), 1);

    world.block_on(client.echo(request(0, ms(0)))).0.unwrap();
    world.run_for(2 * SLACK);
    assert_eq!(open(world), 0);
}
