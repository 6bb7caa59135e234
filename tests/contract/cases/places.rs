//! Dispatchers on their own threads and on the caller's thread, one or several of them, with each wait policy.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use testkit::wait::eventually;
use ucrpc_transport::{
    Connection, ConnectionConfig, Dispatcher, DispatcherConfig, Dispatchers, ErrorKind, LocalDispatcher, Placement,
    WaitPolicy, spawn_local,
};

use super::{Case, On};
use crate::{
    bed::{Bed, dialling, listening, suits},
    tools::{block_for, block_on, check_numbered, exchange, numbered, random_bytes, scaled},
};

pub const CASES: &[Case] = &[
    Case::all("every_wait_policy_works_with_every_other", wait_policies),
    Case::all("the_wait_policy_can_change_while_frames_move", policy_switched),
    Case::all("a_client_can_run_on_its_callers_thread", local_client).and_auto(),
    Case::all("local_tasks_can_serve_both_ends", local_tasks),
    Case::all("one_dispatcher_can_have_both_ends", one_dispatcher).and_auto(),
    Case::all("one_thread_can_have_both_ends", one_local_dispatcher),
    Case::all("blocking_on_the_dispatchers_own_thread_is_refused", blocking_on_own_thread),
    Case::all("connections_take_turns_among_dispatchers", round_robin).and_auto(),
    Case::all("the_first_dispatcher_keeps_a_connection_while_it_has_no_other", lone_connections),
    Case::all("new_connections_go_to_the_least_loaded_dispatcher", least_loaded),
    Case::on("a_dispatcher_that_stops_leaves_the_others_alone", On::All, others_go_on),
];

const ADAPTIVE: WaitPolicy = WaitPolicy::Adaptive { spin: Duration::from_micros(50) };

fn ping_pong(client: &mut Connection, server: &mut Connection, rounds: u32) {
    for i in 0..rounds {
        let body = [0, 300, 20_000, 300_000][i as usize % 4];
        block_on(client.send(numbered(0, i, 8, body))).unwrap();
        let frame = server.blocking_recv().unwrap();
        block_on(server.send(frame)).unwrap();
        assert_eq!(check_numbered(client.blocking_recv().unwrap()), (0, i));
    }
}

fn wait_policies(bed: &Bed) {
    for policy in [WaitPolicy::Busy, ADAPTIVE, WaitPolicy::Event] {
        bed.set_wait(policy);
        assert_eq!((bed.client.wait_policy(), bed.server.wait_policy()), (policy, policy));
        let (mut client, mut server) = bed.pair(&ConnectionConfig::default());
        ping_pong(&mut client, &mut server, scaled(20, 100));
        let before = bed.client.stats();
        thread::sleep(Duration::from_millis(50));
        if policy == WaitPolicy::Busy {
            crate::tools::eventually("it turns", || bed.client.stats().turns > before.turns);
            assert_eq!(before.sleeps, bed.client.stats().sleeps, "a busy dispatcher never sleeps");
        } else {
            // The last wait may spin for 400 us, which are 15,000 turns of an optimised build. So that one does not count.
            crate::tools::eventually("it sleeps with few turns in between", || {
                let before = bed.client.stats();
                thread::sleep(Duration::from_millis(50));
                let after = bed.client.stats();
                after.sleeps > before.sleeps && after.turns - before.turns < 5000
            });
        }
        block_on(client.close()).unwrap();
    }

    // On few cores, those two also sleep to give way to each other. A local dispatcher sleeps only when its time for spinning is over.
    let local = LocalDispatcher::new(suits(bed.backend, &DispatcherConfig::default())).unwrap();
    let dispatcher = local.handle();
    dispatcher.set_wait_policy(ADAPTIVE);
    eventually("an idle dispatcher stops spinning", || {
        local.block_on(dispatcher.sleep_until(Instant::now() + Duration::from_millis(20)));
        dispatcher.stats().sleeps > 0
    });
}

fn policy_switched(bed: &Bed) {
    let (mut client, mut server) = bed.pair(&ConnectionConfig::default());
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let policies = [WaitPolicy::Busy, WaitPolicy::Event, ADAPTIVE, WaitPolicy::Event];
            for i in (0..policies.len()).cycle() {
                if done.load(Ordering::SeqCst) {
                    break;
                }
                bed.client.set_wait_policy(policies[i]);
                bed.server.set_wait_policy(policies[(i + 1) % policies.len()]);
                thread::sleep(Duration::from_micros(300));
            }
        });
        ping_pong(&mut client, &mut server, scaled(100, 300));
        done.store(true, Ordering::SeqCst);
    });
}

/// The client's dispatcher runs on the caller's thread, which gives the lowest latency.
fn local_client(bed: &Bed) {
    let mut listener = bed.listen_as(&ConnectionConfig::default());
    let local = LocalDispatcher::new(suits(bed.backend, &DispatcherConfig::default())).unwrap();
    let dispatcher = local.handle();
    let mut client = local.block_on(dispatcher.connect(listener.local_address(), dialling(bed))).unwrap();
    bed.backend.check(&client);
    let mut server = listener.blocking_accept().unwrap();
    let echo = thread::spawn(move || {
        while let Ok(frame) = server.blocking_recv() {
            block_on(server.send(frame)).unwrap();
        }
    });
    for policy in [WaitPolicy::Busy, ADAPTIVE, WaitPolicy::Event] {
        dispatcher.set_wait_policy(policy);
        local.block_on(async {
            for i in 0..scaled(40, 150) {
                let body = [0, 300, 20_000, 300_000][i as usize % 4];
                client.try_send(numbered(0, i, 8, body)).unwrap();
                assert_eq!(check_numbered(client.recv().await.unwrap()), (0, i));
            }
        });
    }
    // Frames that another thread sends while the dispatcher does not run leave when it runs.
    let sender = client.sender();
    thread::spawn(move || sender.try_send(numbered(1, 0, 8, 0)).unwrap()).join().unwrap();
    local.block_on(async {
        assert_eq!(check_numbered(client.recv().await.unwrap()), (1, 0));
        client.close().await.unwrap();
    });
    echo.join().unwrap();
    assert_eq!(dispatcher.stats().wake_detector_hits, 0);
    let ends = client.blocking_recv().unwrap_err();
    assert_eq!(ends.kind(), ErrorKind::Closed);
    drop(client);
    drop(local);
    assert_eq!((dispatcher.stats().connections, dispatcher.stats().ucx_endpoints), (0, 0));
}

/// Local tasks use both ends. Frames that are sent on the dispatcher's own thread bypass the queue, and still stay in
/// order.
fn local_tasks(bed: &Bed) {
    let (mut client, mut server) = bed.pair(&ConnectionConfig::default());
    bed.server.spawn_task(move || async move {
        assert!(Dispatcher::current().is_some_and(|d| d.is_current()));
        while let Ok(frame) = server.recv().await {
            if server.send(frame).await.is_err() {
                break;
            }
        }
    });
    let (tell, hear) = std::sync::mpsc::channel();
    bed.client.spawn_task(move || async move {
        let sender = client.sender();
        let count = 400;
        spawn_local(async move {
            for i in 0..count {
                sender.send(numbered(0, i, 8, [0, 300, 20_000, 300_000][i as usize % 4])).await.unwrap();
            }
        })
        .unwrap();
        for i in 0..count {
            assert_eq!(check_numbered(client.recv().await.unwrap()), (0, i));
        }
        client.close().await.unwrap();
        tell.send(()).unwrap();
    });
    hear.recv_timeout(Duration::from_secs(60)).expect("the tasks end");
}

/// Both ends are on one dispatcher, as in a process that calls itself. Over some lanes, UCX cannot connect a worker to
/// itself with failure handling. Then `auto://` uses TCP and reports the reason, and `ucx://` fails. Nothing hangs.
fn one_dispatcher(bed: &Bed) {
    let mut listener = bed.listen_as(&ConnectionConfig::default());
    let dialled = bed.server.connect(listener.local_address(), dialling(bed));
    let client = block_for(Duration::from_secs(60), dialled).expect("a connect to oneself ends");
    let mut client = match client {
        Ok(client) => client,
        Err(error) if bed.backend.is_ucx() && listener.local_address().scheme() == "ucx" => {
            assert_eq!(error.kind(), ErrorKind::NoUcx, "{error}");
            assert!(error.text().contains("itself") || error.text().contains("reach"), "{error}");
            eprintln!("{}: {error}", bed.backend.name);
            return;
        }
        Err(error) => panic!("{error}"),
    };
    let mut server = listener.blocking_accept().unwrap();
    eprintln!("{}: {:?}", bed.backend.name, client.info());
    ping_pong(&mut client, &mut server, 200);
    exchange(&client.sender(), &mut server, Bytes::from_static(b"large"), random_bytes(1, 20 << 20));
    block_on(client.close()).unwrap();
    assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
}

/// The same in `block_on`, with everything on this thread.
fn one_local_dispatcher(bed: &Bed) {
    let local = LocalDispatcher::new(suits(bed.backend, &DispatcherConfig::default())).unwrap();
    let dispatcher = local.handle();
    let address = bed.backend.address();
    let result = local.block_on(async {
        let mut listener = dispatcher.listen(&address, listening(bed))?;
        let mut client = dispatcher.connect(listener.local_address(), dialling(bed)).await?;
        let mut server = listener.accept().await?;
        for i in 0..200 {
            let body = [0, 300, 20_000, 300_000][i as usize % 4];
            client.try_send(numbered(0, i, 8, body)).unwrap();
            let frame = server.recv().await?;
            server.try_send(frame).unwrap();
            assert_eq!(check_numbered(client.recv().await?), (0, i));
        }
        client.close().await?;
        assert_eq!(server.recv().await.unwrap_err().kind(), ErrorKind::PeerClosed);
        Ok::<_, ucrpc_transport::Error>(())
    });
    match result {
        Ok(()) => {}
        Err(error) => assert!(bed.backend.is_ucx() && error.kind() == ErrorKind::NoUcx, "{error}"),
    }
    assert_eq!(dispatcher.stats().wake_detector_hits, 0);
}

/// A blocking call on the dispatcher's own thread is refused, because it would wait for itself.
fn blocking_on_own_thread(bed: &Bed) {
    let (mut client, server) = bed.pair(&ConnectionConfig::default());
    let dispatcher = bed.client.clone();
    let address = bed.backend.address();
    let (tell, hear) = std::sync::mpsc::channel();
    bed.client.spawn_task(move || async move {
        let one = client.blocking_recv().map(drop).unwrap_err();
        let two = dispatcher.connect(&address, ConnectionConfig::default()).blocking().map(drop).unwrap_err();
        tell.send([one.kind(), two.kind()]).unwrap();
    });
    let kinds = hear.recv_timeout(Duration::from_secs(10)).expect("it does not wait");
    assert_eq!(kinds, [ErrorKind::Invalid; 2]);
    drop(server);
}

fn several(bed: &Bed, placement: Placement) -> (Dispatchers, DispatcherConfig) {
    let config = suits(bed.backend, &DispatcherConfig::default()).name("several");
    (Dispatchers::spawn(3, &config, placement).unwrap(), config)
}

/// Connections per dispatcher.
fn counts(dispatchers: &Dispatchers) -> Vec<u64> {
    dispatchers.all().iter().map(|d| d.stats().connections).collect()
}

/// The dispatchers get connections in turn, on both sides. All connections work.
fn round_robin(bed: &Bed) {
    let (servers, _) = several(bed, Placement::RoundRobin);
    let (clients, _) = several(bed, Placement::RoundRobin);
    let mut listener = servers.listen(bed.backend.address(), listening(bed)).unwrap();
    let mut pairs = Vec::new();
    for _ in 0..12 {
        let client = clients.connect(listener.local_address(), dialling(bed)).blocking().unwrap();
        pairs.push((client, listener.blocking_accept().unwrap()));
    }
    crate::tools::eventually("four on each", || counts(&servers) == [4; 3] && counts(&clients) == [4; 3]);
    for (client, server) in &mut pairs {
        bed.backend.check(client);
        ping_pong(client, server, 8);
    }
    for (client, _) in &pairs {
        block_on(client.close()).unwrap();
    }
    drop((pairs, listener));
    servers.all().iter().chain(clients.all()).for_each(testkit::bed::finish);
    servers.shutdown();
}

fn lone_connections(bed: &Bed) {
    let (servers, _) = several(bed, Placement::RoundRobin);
    let mut listener = servers.listen(bed.backend.address(), listening(bed)).unwrap();
    for _ in 0..3 {
        let client = bed.client.connect(listener.local_address(), dialling(bed)).blocking().unwrap();
        let server = listener.blocking_accept().unwrap();
        crate::tools::eventually("the first one has it", || counts(&servers) == [1, 0, 0]);
        block_on(client.close()).unwrap();
        drop(server);
        crate::tools::eventually("it is gone", || counts(&servers) == [0; 3]);
    }
    drop(listener);
    servers.all().iter().for_each(testkit::bed::finish);
    servers.shutdown();
}

/// A dispatcher whose connections have ended gets the next ones.
fn least_loaded(bed: &Bed) {
    let (servers, _) = several(bed, Placement::LeastLoaded);
    let mut listener = servers.listen(bed.backend.address(), listening(bed)).unwrap();
    let mut open = |n: u64| {
        let client = bed.client.connect(listener.local_address(), dialling(bed)).blocking().unwrap();
        let server = listener.blocking_accept().unwrap();
        // The placement compares published numbers, so wait until they are up to date.
        crate::tools::eventually("it is counted", || counts(&servers).iter().sum::<u64>() == n);
        (client, server)
    };
    let mut pairs: Vec<_> = (1..=6).map(&mut open).collect();
    assert_eq!(counts(&servers), [2; 3]);
    // Close all connections of one dispatcher. It gets the next two.
    let (client, _server) = pairs.remove(0);
    block_on(client.close()).unwrap();
    crate::tools::eventually("one is gone", || counts(&servers).iter().sum::<u64>() == 5);
    let emptier = counts(&servers).iter().position(|n| *n == 1).unwrap();
    let pair = open(6);
    assert_eq!(counts(&servers)[emptier], 2);
    drop((pair, pairs, client, listener));
    servers.all().iter().for_each(testkit::bed::finish);
}

/// A task that blocks one dispatcher does not delay the others.
fn others_go_on(bed: &Bed) {
    let (mut client, mut server) = bed.pair(&ConnectionConfig::default());
    let other = Dispatcher::spawn(suits(bed.backend, &DispatcherConfig::default())).unwrap();
    let (hold, release) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicBool::new(false)));
    let (held, started) = (hold.clone(), release.clone());
    other.spawn_task(move || async move {
        started.store(true, Ordering::SeqCst);
        while held.load(Ordering::SeqCst) {
            thread::yield_now();
        }
    });
    eventually("the other dispatcher is blocked", || release.load(Ordering::SeqCst));
    ping_pong(&mut client, &mut server, 50);
    hold.store(false, Ordering::SeqCst);
    testkit::bed::finish(&other);
}
