//! A server checks the credentials of its connections again.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use ucrpc::{Code, ServerBuilder, Status};

use crate::service::{Pace, ms, request};
use crate::world::World;
use crate::{SLACK, clock};

/// The default interval with its jitter.
const NOTICED: Duration = Duration::from_secs(66);
const GRACE: Duration = Duration::from_secs(20);

/// Tokens are numbers, and those below this one are revoked.
static OLDEST: AtomicU32 = AtomicU32::new(0);
static IS_BACKEND_DOWN: AtomicBool = AtomicBool::new(false);

fn checking(server: ServerBuilder) -> ServerBuilder {
    server.identify(async |token, _| match crate::service::number(&token) {
        _ if IS_BACKEND_DOWN.load(Relaxed) => Err(Status::unavailable("the directory is down")),
        number if number < OLDEST.load(Relaxed) => Err(Status::unauthenticated("revoked")),
        number => Ok(number),
    })
}

fn token(number: u32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

pub(crate) fn a_revoked_token_stops_new_calls_and_later_running_ones(world: &mut World) {
    world.configure = checking;
    world.add_server(Pace::Awaits);
    let client = world.client(|channel| channel.credentials(token(0)).timeout(None));
    let endless = world.spawn(client.echo(request(0, 100 * NOTICED)));
    world.run_for(ms(1000));

    OLDEST.store(1, Relaxed);
    IS_BACKEND_DOWN.store(true, Relaxed);
    world.run_for(3 * NOTICED);
    world.block_on(client.echo(request(1, ms(0)))).0.expect("an outage revokes nothing");
    IS_BACKEND_DOWN.store(false, Relaxed);

    let since = clock::now();
    let status = std::iter::repeat_with(|| {
        world.run_for(ms(500));
        world.block_on(client.echo(request(2, ms(0)))).0.err()
    });
    let status = status.take(200).flatten().next().expect("the token still works");
    assert!(status.code() == Code::ERPCAUTH && status.did_not_run(), "{status}");
    let refused = clock::now();
    assert!(refused - since <= NOTICED + ms(600));

    let status = world.join(endless).0.unwrap_err();
    assert!(status.code() == Code::ERPCAUTH && !status.did_not_run(), "{status}");
    assert!((clock::now() - refused).abs_diff(GRACE) <= ms(600) + SLACK);
}

pub(crate) fn a_token_that_is_renewed_under_load_fails_no_call(world: &mut World) {
    world.configure = checking;
    world.add_server(Pace::Awaits);
    let client = world.client(|channel| channel.credentials(token(0)).timeout(None));

    let mut calls = Vec::new();
    for id in 0..1000 {
        if id % 200 == 0 {
            client.caller().set_credentials(token(id));
        }
        if id % 200 == 1 {
            OLDEST.store(id - 1, Relaxed);
        }
        calls.push(world.spawn(client.echo(request(id, ms(fastrand::u64(..15_000))))));
        world.run_for(ms(fastrand::u64(100..700)));
    }
    for call in calls {
        world.join(call).0.unwrap();
    }
}

pub(crate) fn a_token_that_works_once_needs_no_recheck(world: &mut World) {
    world.configure = |server| checking(server).reauthenticate(None);
    world.add_server(Pace::Awaits);
    let client = world.client(|channel| channel.credentials(token(0)));
    for id in 0..2 {
        world.block_on(client.echo(request(id, ms(0)))).0.unwrap();
        OLDEST.store(1, Relaxed);
        world.run_for(3 * NOTICED);
    }
}
