//! Many connections, at the same time and one after the other. Nothing is left of them.

use std::{thread, time::Duration};

use bytes::Bytes;
use fastrand::Rng;
use testkit::{
    backends::{has_counters, hosts_lane, on_card},
    bed::comes_to_rest,
    counters::device_counter,
    scale::for_device,
    wait::{eventually, holds},
};
use ucrpc_transport::{ConnectionConfig, Dispatcher, ErrorKind, ListenConfig, Listener, MemoryStats};

use super::Case;
use crate::{
    bed::{Bed, dialling, listening, patient_over_verbs},
    tools::{Holdings, block_for, block_on, check_numbered, numbered, random_bytes, scaled},
};

pub const CASES: &[Case] = &[
    Case::all("hundreds_of_connections_work_at_once", many_at_once),
    Case::all("connections_that_end_leave_their_neighbours_alone", neighbours).and_auto(),
    Case::all("both_sides_can_connect_to_each_other_at_once", mutual).and_auto(),
    Case::all("nothing_is_left_after_many_cycles", cycles),
    Case::all("nothing_is_left_after_many_aborted_cycles", aborted_cycles),
];

/// The number of connections that the variable `name` sets, or else `usual`.
fn number(name: &str, usual: u32) -> u32 {
    std::env::var(name).map_or(usual, |text| text.parse().expect("a number"))
}

/// Returns true under `xtask/scripts/asan.sh`. The sanitizer keeps freed memory resident, and looks for leaks itself.
fn is_sanitized() -> bool {
    std::env::var_os("UCRPC_SANITIZED").is_some()
}

/// Two dispatchers have 200 open connections, or a thousand in a long run, and use all of them. After that, nothing is left.
fn many_at_once(bed: &Bed) {
    raise_descriptor_limit();
    // In an emulated guest, a thousand queue pairs do not all get processor time within 2 s, and Soft-RoCE waits no
    // longer for an answer.
    let count = number("UCRPC_CONNECTIONS", if bed.backend.is_verbs() { for_device(200) } else { scaled(200, 1000) });
    let config = dialling(bed).connect_timeout(Duration::from_secs(60));
    // Open one connection first. What UCX and the pools allocate once is not a leak.
    let mut listener = bed.listen(ListenConfig::default().connection(config.clone()));
    drop(bed.pair_on(&mut listener, &config));
    comes_to_rest(&bed.server, 1);
    comes_to_rest(&bed.client, 0);
    let before = Holdings::now();
    let workers_before = MemoryStats::now().ucx_worker_bytes;
    // Fifty handshakes at a time are enough. The listener's queues have their own tests.
    let mut pairs = Vec::new();
    while pairs.len() < count as usize {
        let dialled: Vec<_> = (0..count.min(50))
            .map(|_| bed.client.connect(listener.local_address(), config.clone()).into_connection())
            .collect();
        for client in dialled {
            block_on(client.opened()).unwrap();
            pairs.push((client, listener.blocking_accept().unwrap()));
        }
    }
    // The dispatcher publishes these numbers now and then, not at every change.
    let open = || [&bed.server, &bed.client].map(|on| on.stats().connections);
    eventually("both sides count all connections", || holds(open() == [u64::from(count); 2], open));
    // The content of the frames shows which ends are connected.
    for round in 0..3 {
        let body = [0, 2000, 40_000][round as usize];
        for (i, (client, _)) in pairs.iter().enumerate() {
            client.try_send(numbered(i as u32, round, 8, body)).unwrap();
        }
        let mut seen = vec![false; pairs.len()];
        for (_, server) in &mut pairs {
            let frame = block_for(Duration::from_secs(30), server.recv()).expect("a frame").unwrap();
            let (client, number) = check_numbered(frame);
            assert_eq!((number, std::mem::replace(&mut seen[client as usize], true)), (round, false));
            server.try_send(numbered(client, 100 + round, 8, body)).unwrap();
        }
        for (i, (client, _)) in pairs.iter_mut().enumerate() {
            let frame = block_for(Duration::from_secs(30), client.recv()).expect("an answer").unwrap();
            assert_eq!(check_numbered(frame), (i as u32, 100 + round));
        }
    }
    let most = Holdings::now();
    // Over RC, a dispatcher starts another worker when all shares of one are taken.
    let new_workers = MemoryStats::now().ucx_worker_bytes.saturating_sub(workers_before);
    let each = most.rss.saturating_sub(before.rss + new_workers) / u64::from(count);
    assert!(each < 1 << 20 || is_sanitized(), "{each} bytes of memory for each connection");
    for (client, _) in &pairs {
        let closing = client.sender();
        drop(thread::spawn(move || block_on(closing.close())).join().unwrap());
    }
    drop(pairs);
    drop(listener);
    bed.rest();
    // Only the first count includes the listener's descriptor.
    let expected = Holdings { descriptors: before.descriptors - usize::from(bed.backend.has_socket()), ..before };
    settle(expected);
}

fn raise_descriptor_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("the hard limit is allowed");
}

/// Threads and descriptors disappear a moment after the counters reach zero.
fn settle(target: Holdings) -> Holdings {
    eventually(&format!("no more threads and descriptors than {target:?}"), || {
        let now = Holdings::now();
        if now.threads <= target.threads && now.descriptors <= target.descriptors { Ok(now) } else { Err(now) }
    })
}

/// How much resident memory may grow per cycle because of the allocator and UCX, bytes.
const RSS_PER_CYCLE: u64 = 1024;
/// Memory of a queue pair, bytes. Usually it is 263 kB.
const RSS_PER_QUEUE_PAIR: u64 = 280 << 10;

/// The number of queue pairs of the RDMA device, of all processes. 0 without its counters.
fn queue_pairs(bed: &Bed) -> u64 {
    if !bed.backend.is_verbs() || !has_counters() {
        return 0;
    }
    if on_card() {
        return device_counter("queue_pairs");
    }
    let output = std::process::Command::new("rdma").args(["resource", "show"]).output().expect("this runs in a guest");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let line = text.lines().find(|line| line.contains("rxe0")).unwrap_or_else(|| panic!("no rxe0 in {text}"));
    let number = line.split_whitespace().skip_while(|word| *word != "qp").nth(1);
    number.and_then(|word| word.parse().ok()).unwrap_or_else(|| panic!("no queue pairs in {line}"))
}

/// UCX destroys an RC queue pair when the device reports that its last receive is done. Soft-RoCE never does, so queue
/// pairs stay until their worker is destroyed, here with the dispatchers.
fn queue_pairs_go(bed: &Bed) {
    if bed.backend.is_verbs() {
        bed.client.shutdown();
        bed.server.shutdown();
        // The device itself uses one.
        assert!(queue_pairs(bed) <= 1, "{} queue pairs are left", queue_pairs(bed));
    }
}

/// Aborted cycles may leave a pool unused, or end with a worker that is destroyed. This brings both into being.
fn exchange_bodies(bed: &Bed, listener: &mut Listener) {
    let (mut client, mut server) = bed.pair_on(listener, &ConnectionConfig::default());
    for number in 0..5 {
        client.try_send(numbered(0, number, 8, 40_000)).unwrap();
        server.try_send(numbered(1, number, 8, 40_000)).unwrap();
    }
    for number in 0..5 {
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, number));
        assert_eq!(check_numbered(client.blocking_recv().unwrap()), (1, number));
    }
    block_on(client.close()).unwrap();
}

fn run_cycles(bed: &Bed, count: u32, cycle: impl Fn(&mut ucrpc_transport::Listener, u32)) {
    raise_descriptor_limit();
    let mut listener = bed.listen_as(&ConnectionConfig::default());
    // The first cycles fill caches.
    let warm = (count / 4).min(300);
    for i in 0..warm {
        cycle(&mut listener, i);
    }
    let rest = || {
        comes_to_rest(&bed.server, 1);
        comes_to_rest(&bed.client, 0);
    };
    rest();
    exchange_bodies(bed, &mut listener);
    rest();
    let (before, pairs_before) = (Holdings::now(), queue_pairs(bed));
    for i in 0..count {
        cycle(&mut listener, i);
    }
    rest();
    let pairs = queue_pairs(bed).saturating_sub(pairs_before);
    assert!(pairs <= 2 * u64::from(count), "{pairs} queue pairs more after {count} cycles");
    let after = settle(before);
    let grown = after.rss.saturating_sub(before.rss);
    // An unknown device may keep all its queue pairs, as Soft-RoCE does.
    let kept = if hosts_lane().is_some() { 2 * u64::from(count) } else { pairs };
    let allowed = (8 << 20) + u64::from(count) * RSS_PER_CYCLE + kept * RSS_PER_QUEUE_PAIR;
    assert!(grown <= allowed || is_sanitized(), "{grown} bytes of memory more after {count} cycles, {allowed} allowed");
    eprintln!("{}: {count} cycles, {grown} bytes more, {pairs} queue pairs", bed.backend.name);
    drop(listener);
    queue_pairs_go(bed);
}

/// Connects, uses the connection, and closes it, again and again. Nothing may accumulate.
fn cycles(bed: &Bed) {
    let usual = if bed.backend.is_ucx() { for_device(scaled(100, 400)) } else { scaled(400, 2000) };
    let body = random_bytes(1, 50_000);
    run_cycles(bed, number("UCRPC_CYCLES", usual), |listener, i| {
        let (client, mut server) = bed.pair_on(listener, &ConnectionConfig::default());
        client.try_send(ucrpc_transport::Frame::new(i.to_le_bytes().to_vec(), body.clone())).unwrap();
        let frame = server.blocking_recv().unwrap();
        assert_eq!((frame.head, frame.body.len()), (Bytes::from(i.to_le_bytes().to_vec()), 50_000));
        if i % 2 == 0 {
            block_on(client.close()).unwrap();
            assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
        } else {
            drop(server);
            block_on(client.closed());
        }
    });
}

/// The same, but the connections are aborted.
fn aborted_cycles(bed: &Bed) {
    run_cycles(bed, number("UCRPC_CYCLES", for_device(scaled(60, 200))), |listener, i| {
        let (client, server) = bed.pair_on(listener, &ConnectionConfig::default());
        for number in 0..5 {
            client.try_send(numbered(0, number, 8, 40_000)).unwrap();
            server.try_send(numbered(1, number, 8, 40_000)).unwrap();
        }
        if i % 2 == 0 {
            client.abort()
        } else {
            server.abort()
        }
        block_on(client.closed());
        block_on(server.closed());
    });
}

/// Connections that were opened at the same time are independent. When some of them end, the others continue.
fn neighbours(bed: &Bed) {
    let config = patient_over_verbs(bed, ConnectionConfig::default());
    let mut listener = bed.listen_as(&config);
    for round in 0..scaled(1_u32, 4) {
        let dialled: Vec<_> =
            (0..20).map(|_| bed.client.connect(listener.local_address(), config.clone()).into_connection()).collect();
        let mut pairs = Vec::new();
        for (i, client) in dialled.into_iter().enumerate() {
            client.try_send(numbered(i as u32, round, 8, 0)).unwrap();
            pairs.push((client, None));
        }
        for _ in 0..pairs.len() {
            let mut server = listener.blocking_accept().unwrap();
            let (i, _) = check_numbered(server.blocking_recv().unwrap());
            pairs[i as usize].1 = Some(server);
        }
        // Send large bodies first, because UCX completes its endpoints with them.
        for (i, (client, server)) in pairs.iter_mut().enumerate() {
            let server = server.as_mut().unwrap();
            client.try_send(numbered(i as u32, 1000, 8, 400_000)).unwrap();
            assert_eq!(check_numbered(server.blocking_recv().unwrap()), (i as u32, 1000));
            server.try_send(numbered(i as u32, 2000, 8, 400_000)).unwrap();
            assert_eq!(check_numbered(client.blocking_recv().unwrap()), (i as u32, 2000));
        }
        let survivors = pairs.split_off(10);
        for (i, (client, server)) in pairs.into_iter().enumerate() {
            match i % 3 {
                0 => client.abort(),
                1 => server.as_ref().unwrap().abort(),
                _ => block_on(client.close()).unwrap(),
            }
        }
        // This is longer than UCX's keepalive and ours.
        thread::sleep(Duration::from_millis(1500));
        for (i, (mut client, server)) in survivors.into_iter().enumerate() {
            let (i, mut server) = (i as u32 + 10, server.unwrap());
            client.try_send(numbered(i, 1, 8, 400_000)).unwrap();
            assert_eq!(check_numbered(server.blocking_recv().unwrap()), (i, 1));
            server.try_send(numbered(i, 2, 8, 400_000)).unwrap();
            assert_eq!(check_numbered(client.blocking_recv().unwrap()), (i, 2));
        }
    }
}

/// Both sides connect to each other at the same time, and give up or close some connections. The ends of the others
/// still belong together.
fn mutual(bed: &Bed) {
    let config = dialling(bed);
    let mut to_server = bed.listen_as(&config);
    let mut to_client = bed.client.listen(bed.backend.address(), listening(bed)).unwrap();
    let mut rng = Rng::with_seed(11);
    for round in 0..scaled(5_u32, 15) {
        let dial =
            |from: &Dispatcher, to: &Listener| from.connect(to.local_address(), config.clone()).into_connection();
        let (mut there, mut back) = (Vec::new(), Vec::new());
        for _ in 0..4 {
            there.push(dial(&bed.client, &to_server));
            back.push(dial(&bed.server, &to_client));
            if rng.u64(..3) == 0 {
                drop(dial(&bed.client, &to_server));
            }
            if rng.u64(..3) == 0 {
                drop(dial(&bed.server, &to_client));
            }
        }
        for (dialled, listener) in [(there, &mut to_server), (back, &mut to_client)] {
            for (i, client) in dialled.iter().enumerate() {
                client.try_send(numbered(i as u32, round, 8, 0)).unwrap();
            }
            let mut answered = 0;
            let mut accepted = Vec::new();
            while answered < dialled.len() {
                let mut server = block_for(Duration::from_secs(40), listener.accept()).expect("open").unwrap();
                // Connections that were given up send nothing.
                if let Ok(frame) = server.blocking_recv() {
                    let (i, _) = check_numbered(frame);
                    accepted.push((i as usize, server));
                    answered += 1;
                }
            }
            let mut dialled: Vec<_> = dialled.into_iter().map(Some).collect();
            for (n, (i, mut server)) in accepted.into_iter().enumerate() {
                let mut client = dialled[i].take().unwrap();
                bed.backend.check(&client);
                client.try_send(numbered(1, 1, 8, 400_000)).unwrap();
                assert_eq!(check_numbered(server.blocking_recv().unwrap()), (1, 1));
                server.try_send(numbered(2, 2, 8, 400_000)).unwrap();
                assert_eq!(check_numbered(client.blocking_recv().unwrap()), (2, 2));
                if n % 2 == 0 { client.abort() } else { server.abort() }
            }
        }
    }
}
