//! What the balancer learns from streams, and how long a reader waits for one message.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ucrpc::cluster::{Balance, Hash};
use ucrpc::{Channel, ChannelBuilder, Code};

use crate::SLACK;
use crate::service::{EchoClient, MESSAGES, Pace, ms, read_all, request, sleep};
use crate::world::World;

const BALANCERS: [Balance; 4] = [Balance::P2c, Balance::Turns, Balance::Random, Balance::Ring(Hash::Murmur3)];

fn cluster(world: &mut World, configure: impl FnOnce(ChannelBuilder) -> ChannelBuilder) -> Channel {
    let addresses: Vec<&str> = world.nodes.iter().map(|node| node.address.as_str()).collect();
    let builder = Channel::cluster(format!("list://{}", addresses.join(","))).on(world.client_dispatcher());
    let channel = configure(builder).connect_lazy().unwrap();

    let connecting = channel.clone();
    world.block_on(async move { connecting.connected().await }).0.unwrap();
    world.run_for(ms(200));
    channel
}

/// Reads `count` streams of 50 ms with 12 callers, and returns how many of those after the first hundred ran on the last server.
fn late_runs_on_last(world: &mut World, channel: &Channel, count: u32, timeout: Duration) -> usize {
    let (before, next) = (world.log.runs().len(), Rc::new(Cell::new(0)));
    let caller = |_| {
        let (client, next) = (EchoClient::new(channel.clone()), next.clone());
        world.spawn(async move {
            while next.get() < count {
                let id = next.replace(next.get() + 1);
                if read_all(client.list(request(id, ms(50))).key(id.to_string()).timeout(timeout)).await.is_err() {
                    sleep(ms(10)).await;
                }
            }
        })
    };
    for caller in (0..12).map(caller).collect::<Vec<_>>() {
        world.join(caller);
    }
    world.log.runs()[before..].iter().filter(|run| run.id >= 100 && run.server == world.nodes.len() - 1).count()
}

pub(crate) fn every_balancer_avoids_a_server_whose_streams_fail_or_hang(world: &mut World) {
    (0..3).for_each(|_| world.add_server(Pace::Awaits));
    let (deadline, idle) = ((ms(200), None), (ms(60_000), Some(ms(100))));
    let faults = [
        (Pace::StreamFailsAfter(0), deadline),
        (Pace::StreamFailsAfter(2), deadline),
        (Pace::StreamHangsAfter(0), deadline),
        (Pace::StreamHangsAfter(2), idle),
    ];

    for (number, (fault, (timeout, idle_timeout))) in faults.into_iter().enumerate() {
        let stopping = world.stop(2, None);
        world.join(stopping);
        world.start(2, fault);
        for balance in BALANCERS {
            let channel = cluster(world, |channel| channel.balance(balance).idle_timeout(idle_timeout));
            let late = late_runs_on_last(world, &channel, 300, timeout);
            assert!(late <= 10, "fault {number}, {balance:?}: the server got {late} of 200 streams");

            let failures: Vec<_> = channel.health().iter().map(|server| server.failures).collect();
            assert_eq!(failures[..2], [0, 0], "fault {number}, {balance:?}");
            assert!(number == 0 || number == 1 || failures[2] > 0, "fault {number}, {balance:?}");
        }
    }
}

pub(crate) fn a_server_whose_streams_work_again_gets_its_share(world: &mut World) {
    (0..2).for_each(|_| world.add_server(Pace::Awaits));
    world.add_server(Pace::StreamsFailUntil(crate::clock::now() + ms(1000)));
    let channel = cluster(world, |channel| channel.balance(Balance::Turns));
    assert!(late_runs_on_last(world, &channel, 150, ms(200)) <= 5);

    world.run_for(ms(6000));
    let late = late_runs_on_last(world, &channel, 250, ms(200));
    assert!(late >= 45, "the server got {late} of 150 streams");
}

pub(crate) fn quiet_subscriptions_and_readers_that_leave_eject_nobody(world: &mut World) {
    (0..3).for_each(|_| world.add_server(Pace::Awaits));
    let channel = cluster(world, |channel| channel.balance(Balance::Turns));
    let client = EchoClient::new(channel.clone());
    let assert_healthy = |world: &mut World| {
        for _ in 0..30 {
            assert!(channel.health().iter().all(|server| !server.is_ejected && server.failures == 0));
            world.run_for(ms(100));
        }
    };

    // These quick answers make a silence of a second look late.
    (0..30).for_each(|id| drop(world.block_on(client.echo(request(id, ms(0)))).0.unwrap()));
    let subscribe = |id| world.block_on(client.list(request(id, ms(1_000_000)))).0.unwrap();
    let subscriptions: Vec<_> = (0..60).map(subscribe).collect();
    assert_healthy(world);
    assert!(channel.health().iter().all(|server| server.in_flight == 0));
    drop(subscriptions);

    for id in 0..60 {
        let late = read_all(client.list(request(id, ms(100))).timeout(ms(35)));
        assert_eq!(world.block_on(late).0.unwrap_err().code(), Code::ERPCTIMEDOUT);
        let call = client.list(request(id, ms(100)));
        world.block_on(async { call.await.unwrap().next().await.unwrap().unwrap() });
    }
    assert_healthy(world);
}

pub(crate) fn the_latency_of_a_stream_is_the_time_to_its_first_message(world: &mut World) {
    world.add_server(Pace::Awaits);
    world.add_server(Pace::Awaits);
    for (reads_after, expected) in [(ms(0), ms(40)), (ms(500), ms(0))] {
        let channel = cluster(world, |channel| channel);
        let call = EchoClient::new(channel.clone()).list(request(0, ms(40) * MESSAGES));
        let reader = async move {
            let mut messages = call.await.unwrap();
            sleep(reads_after).await;
            messages.next().await.unwrap().unwrap();
            messages
        };
        let _open = world.block_on(reader);

        let latency = channel.health().iter().find_map(|server| server.latency).unwrap();
        assert!((expected..expected + SLACK).contains(&latency), "{latency:?}");
    }
}

pub(crate) fn an_idle_timeout_limits_each_wait_and_no_pause_of_the_reader(world: &mut World) {
    world.add_server(Pace::Awaits);
    let client = world.client(|channel| channel.idle_timeout(ms(300)));
    let with_gaps = |id, gap: Duration| client.list(request(id, gap * MESSAGES));
    world.block_on(read_all(with_gaps(0, ms(200)))).0.unwrap();
    world.block_on(read_all(with_gaps(1, ms(400)).idle_timeout(None))).0.unwrap();

    for (id, call, limit) in
        [(2, with_gaps(2, ms(900)), ms(300)), (3, with_gaps(3, ms(900)).idle_timeout(ms(600)), ms(600))]
    {
        let (result, took) = world.block_on(read_all(call));
        assert_eq!(result.unwrap_err().code(), Code::ERPCTIMEDOUT);
        assert!((limit..limit + SLACK * 2).contains(&took), "{took:?}");
        world.run_for(SLACK);
        assert!(world.log.runs_of(id)[0].ended.is_some(), "the handler was not cancelled");
    }

    let call = with_gaps(4, ms(500));
    let slow_reader = async {
        let mut messages = call.await.unwrap();
        for _ in 0..MESSAGES {
            sleep(ms(450)).await;
            messages.next().await.unwrap().unwrap();
            sleep(ms(50)).await;
        }
    };
    world.block_on(slow_reader);
}

pub(crate) fn a_stream_does_not_wait_for_a_paused_server_to_open_it(world: &mut World) {
    (0..2).for_each(|_| world.add_server(Pace::Awaits));
    let pause = ms(20_000);
    // Each case has the mark and the idle timeout of its streams, and the least and most time that a stream of the paused server takes.
    for (id, (is_repeatable, idle_timeout, time)) in [
        (true, None, ms(100)..ms(3000)),
        (false, None, pause..pause + ms(1000)),
        (false, Some(ms(300)), ms(300)..ms(300) + SLACK),
    ]
    .into_iter()
    .enumerate()
    {
        let client = EchoClient::new(cluster(world, |channel| channel.balance(Balance::Turns).timeout(None)));
        world.nodes[0].paused_until = crate::clock::now() + pause;
        let list = || client.list(request(id as u32, ms(0))).repeatable(is_repeatable).idle_timeout(idle_timeout);
        let streams = [(); 2].map(|()| world.spawn(read_all(list())));
        let mut ends = streams.map(|stream| world.join(stream));
        ends.sort_by_key(|(_, took)| *took);

        let [(quick, _), (slow, took)] = ends;
        quick.unwrap();
        assert!(time.contains(&took), "case {id}: {took:?}");
        assert_eq!(slow.is_err_and(|status| status.message().contains("idle_timeout")), idle_timeout.is_some());
        let failures: Vec<_> = client.caller().health().iter().map(|server| server.failures).collect();
        assert_eq!(failures, [(id != 1).into(), 0], "case {id}");
        world.run_for(pause + ms(1000));
    }
    assert!(world.log.runs().iter().all(|run| run.ended.is_some()), "a handler was not cancelled");
}
