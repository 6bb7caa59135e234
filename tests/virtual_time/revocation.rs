//! A server checks the credentials of its connections again.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use ucrpc::{Code, ServerBuilder, Status};

use crate::service::{EchoClient, Pace, ms, read_all, request};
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

/// Tokens are numbers. Those of one thousand belong to one user, and expire when they are below [`OLDEST`].
fn by_user(server: ServerBuilder) -> ServerBuilder {
    server.identify(async |token, _| match crate::service::number(&token) {
        UNDECIDED => Err(Status::unavailable("the issuer does not answer")),
        number if number < OLDEST.load(Relaxed) || number == FORGED => Err(Status::unauthenticated("expired")),
        number => Ok(number / 1000),
    })
}

const FORGED: u32 = 998;
const UNDECIDED: u32 = 999;
const OF_A_GUEST: u32 = 1000;

/// Replaces the channel's token, and lets all earlier ones expire a second later.
fn renew(world: &mut World, client: &EchoClient, number: u32) {
    client.caller().set_credentials(token(number));
    world.run_for(ms(1000));
    OLDEST.store(number, Relaxed);
}

pub(crate) fn calls_and_streams_outlive_their_token_if_it_is_renewed(world: &mut World) {
    for configure in [by_user, |server| by_user(server).max_connection_age(GRACE)] as [fn(_) -> _; 2] {
        OLDEST.store(0, Relaxed);
        world.configure = configure;
        world.add_server(Pace::Awaits);
        let client = world.client(|channel| channel.credentials(token(0)).timeout(None));
        let mut running = Vec::new();
        for number in 1..=5 {
            let call = client.echo(request(number, 2 * NOTICED)).into_future();
            running.push(world.spawn(async move { call.await.map(drop) }));
            running.push(world.spawn(read_all(client.list(request(number, 2 * NOTICED)))));
            // Sometimes the token changes before the server has said that it is ucrpc.
            world.run_for(Duration::from_micros(fastrand::u64(..1 << fastrand::u32(..20))));
            renew(world, &client, number);
            world.run_for(NOTICED / 3);
        }
        running.into_iter().for_each(|task| world.join(task).0.unwrap());
        world.nodes.iter().flat_map(|node| &node.server).for_each(|server| assert_eq!(server.stats().bad_frames, 0));
    }
}

pub(crate) fn only_a_valid_token_of_the_same_identity_renews_a_stream(world: &mut World) {
    world.configure = by_user;
    world.add_server(Pace::Awaits);
    // The last one is valid at first, and is revoked after the server has taken it.
    for renewal in [OF_A_GUEST, FORGED, UNDECIDED, 1] {
        OLDEST.store(0, Relaxed);
        let client = world.client(|channel| channel.credentials(token(0)).timeout(None));
        let stream = world.spawn(read_all(client.list(request(0, 100 * NOTICED))));
        world.run_for(ms(1000));
        client.caller().set_credentials(token(renewal));
        world.run_for(2 * NOTICED);

        OLDEST.store(2, Relaxed);
        let revoked = clock::now();
        let (result, took) = world.join(stream);
        assert_eq!(result.unwrap_err().code(), Code::ERPCAUTH, "{renewal}");
        assert!(took > 2 * NOTICED + GRACE, "a bad renewal has revoked a good token: {renewal}");
        assert!(clock::now() - revoked <= NOTICED + GRACE + ms(600), "{renewal}");
    }
}

/// A slow link delays a renewal in the same way.
pub(crate) fn a_renewal_that_arrives_in_the_grace_period_saves_a_stream(world: &mut World) {
    world.configure = |server| by_user(server).reauthenticate(ms(1000));
    world.add_server(Pace::Awaits);
    for (renewal, after, is_saved) in [(1, GRACE / 2, true), (OF_A_GUEST, GRACE / 2, false), (1, 2 * GRACE, false)] {
        OLDEST.store(0, Relaxed);
        let client = world.client(|channel| channel.credentials(token(0)).timeout(None));
        let [stream, revoked_later] =
            [3 * GRACE, 100 * GRACE].map(|time| world.spawn(read_all(client.list(request(0, time)))));
        world.run_for(ms(500));
        OLDEST.store(1, Relaxed);
        world.run_for(after);
        client.caller().set_credentials(token(renewal));
        assert_eq!(world.join(stream).0.err().map(|status| status.code()), (!is_saved).then_some(Code::ERPCAUTH));

        OLDEST.store(2, Relaxed);
        let revoked = clock::now();
        assert_eq!(world.join(revoked_later).0.unwrap_err().code(), Code::ERPCAUTH);
        assert!(clock::now() - revoked <= GRACE + ms(2000));
    }
}

pub(crate) fn a_programs_own_identities_are_renewed_only_with_its_comparison(world: &mut World) {
    struct User(u32);
    fn with_users(server: ServerBuilder) -> ServerBuilder {
        server.authenticate(|token| match crate::service::number(token) {
            number if number < OLDEST.load(Relaxed) => Err(Status::unauthenticated("expired")),
            number => Ok(User(number / 1000)),
        })
    }
    let comparing: fn(_) -> _ = |server| with_users(server).same_identity(|old: &User, new| old.0 == new.0);

    world.add_node();
    for (configure, renewal, error) in
        [(comparing, 1, None), (comparing, OF_A_GUEST, Some("expired")), (with_users, 1, Some("same_identity"))]
    {
        OLDEST.store(0, Relaxed);
        world.configure = configure;
        world.start(0, Pace::Awaits);
        let client = world.client(|channel| channel.credentials(token(0)).timeout(None));
        let stream = world.spawn(read_all(client.list(request(0, 2 * NOTICED))));
        world.run_for(ms(1000));
        renew(world, &client, renewal);
        match (world.join(stream).0, error) {
            (Err(status), Some(text)) => assert!(status.message().contains(text), "{status}"),
            (result, error) => assert!(result.is_ok() && error.is_none(), "{result:?}"),
        }
        let stopping = world.stop(0, None);
        world.join(stopping);
    }
}

/// Without heartbeats, a paused server looks like a stalled connection.
pub(crate) fn a_new_token_leaves_a_silent_connection_only_after_a_timeout(world: &mut World) {
    const SILENCE: Duration = Duration::from_secs(3);
    world.configure = checking;
    world.add_server(Pace::Awaits);
    for (pause, has_timeout, leaves) in
        [(10 * SILENCE, false, false), (SILENCE / 2, true, false), (2 * SILENCE, true, true)]
    {
        let client = world.client(|channel| channel.credentials(token(0)).timeout(None));
        world.block_on(client.echo(request(0, ms(0)))).0.unwrap();
        // A timeout before the server's last frame says nothing about the later silence.
        world.block_on(client.echo(request(1, ms(500))).timeout(ms(100))).0.unwrap_err();
        world.block_on(client.echo(request(2, ms(0)))).0.unwrap();

        world.nodes[0].paused_until = clock::now() + pause;
        let earlier = world.spawn(client.echo(request(3, ms(0))).into_future());
        client.caller().set_credentials(token(1));
        if has_timeout {
            world.block_on(client.echo(request(4, ms(0))).timeout(ms(100))).0.unwrap_err();
        }
        let later = world.spawn(client.echo(request(5, ms(0))).into_future());
        world.run_for(pause - ms(200));
        // Only the calls that have left on the new connection count.
        assert_eq!(client.caller().stats().in_flight, u64::from(leaves), "{pause:?}");
        for call in [earlier, later] {
            world.join(call).0.unwrap();
        }
    }
}
