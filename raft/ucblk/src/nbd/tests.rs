//! All but the test of real sockets run on pipes with a paused clock, so none depends on the machine's speed.

mod parser;
mod rig;

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::Instant;

use super::limits::*;
use super::wire::{MAX_EXTENTS, MAX_OPTION_LEN, MAX_PAYLOAD};
use super::{Listener, serve};
use rig::*;

const SECOND: Duration = Duration::from_secs(1);
const ERROR: u32 = 1 << 31;

#[tokio::test(start_paused = true)]
async fn options_describe_the_disk_and_bad_ones_leave_the_connection_open() {
    let server = Server::start();
    let mut client = server.dial().greet(3).await;
    assert_eq!(client.option(3, b"").await, (1, vec![b"\0\0\0\x04demo".to_vec()]));
    assert_eq!(client.option(3, b"x").await, (ERROR + 3, vec![]));
    assert_eq!(client.option(11, b"").await, (ERROR + 1, vec![]));
    assert_eq!(client.option(7, &info("other", &[])).await, (ERROR + 6, vec![]));
    assert_eq!(client.option(7, &info("demo", &[3])[..11]).await, (ERROR + 3, vec![]));
    let export = vec![0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 1, 0x6d];
    let sizes = vec![0, 3, 0, 0, 0, 1, 0, 0, 0x10, 0, 2, 0, 0, 0];
    assert_eq!(client.option(6, &info("demo", &[3])).await, (1, vec![export.clone(), sizes.clone()]));
    assert_eq!(client.option(6, &info("", &[99, 1])).await, (1, vec![export, sizes, b"\0\x01demo".to_vec()]));
    assert_eq!(client.option(2, b"ignored").await, (1, vec![]));
    assert_eq!((client.rest().await, server.task.is_finished()), (0, false));
}

#[tokio::test(start_paused = true)]
async fn block_status_needs_structured_replies_and_a_selected_context() {
    let server = Server::start();
    let mut client = server.dial().greet(3).await;
    let allocation = queries("demo", &["other:", "base:allocation"]);
    let context = |id: u8| (1, vec![[&[0, 0, 0, id][..], b"base:allocation"].concat()]);
    assert_eq!(client.option(10, &allocation).await.0, ERROR + 3);
    assert_eq!((client.option(8, b"x").await.0, client.option(8, b"").await.0), (ERROR + 3, 1));
    for list in [&[][..], &["base:"], &["base:allocation"]] {
        assert_eq!(client.option(9, &queries("", list)).await, context(0));
    }
    assert_eq!(client.option(10, &queries("", &["base:"])).await, (1, vec![]));
    assert_eq!(client.option(10, &allocation[..allocation.len() - 1]).await.0, ERROR + 3);
    assert_eq!(client.option(10, &allocation).await, context(1));
    assert_eq!(client.option(10, &queries("other", &["base:allocation"])).await.0, ERROR + 6);
    assert_eq!(client.go().await.chunk(STATUS, 0, 0, 512).await, (0x8001, vec![0, 0, 0, 22, 0, 0]));
    assert_eq!(server.client().await.ask(STATUS, 0, 0, 512).await, 22);
}

#[tokio::test(start_paused = true)]
async fn structured_replies_carry_data_extents_and_errors() {
    let server = Server::start();
    let mut client = server.dial().greet(3).await;
    client.option(8, b"").await;
    client.option(10, &queries("", &["base:allocation"])).await;
    let mut client = client.go().await;
    let error = |number| (0x8001, vec![0, 0, 0, number, 0, 0]);
    assert_eq!(client.ask(WRITE, 0, 3, 1).await, 0);
    assert_eq!(client.chunk(READ, 0, 2, 2).await, (1, vec![0, 0, 0, 0, 0, 0, 0, 2, 0, 1]));
    assert_eq!(client.chunk(READ, 0, 0, MAX_PAYLOAD).await.1.len(), 8 + MAX_PAYLOAD as usize);
    assert_eq!(client.chunk(READ, 0, 2, 0).await, (0, vec![]));
    assert_eq!(client.chunk(READ, 0, BROKEN, 1).await, error(5));
    assert_eq!(client.chunk(READ, 0, SIZE, 1).await, error(22));
    let two = [1, 512, 0, 512, 3].map(u32::to_be_bytes).concat();
    assert_eq!(client.chunk(STATUS, 0, 0, 1024).await, (5, two.clone()));
    assert_eq!(client.chunk(STATUS, 8, 0, 1024).await, (5, two[..12].into()));
    assert_eq!(client.chunk(STATUS, 0, 0, u32::MAX).await.1.len(), 4 + 8 * MAX_EXTENTS as usize);
    assert_eq!(client.chunk(STATUS, 0, 0, 0).await, error(22));
    assert_eq!(client.chunk(STATUS, 0, SIZE - 1, 2).await, error(22));
    assert_eq!(client.chunk(STATUS, 0, SHORT, 512).await, error(5));
}

#[tokio::test(start_paused = true)]
async fn export_name_selects_the_disk_with_or_without_padding() {
    let server = Server::start();
    for (flags, name, len) in [(0, "", 134), (1, "demo", 134), (3, "demo", 10)] {
        let mut client = server.dial().greet(flags).await;
        client.announce(1, name.len() as u32).await;
        client.put(name.as_bytes()).await;
        assert_eq!(client.get(len).await[..10], [0, 0, 0, 2, 0, 0, 0, 0, 1, 0x6d]);
        assert_eq!(client.read(0, 1).await, [0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_violation_closes_only_its_connection_and_at_once() {
    let (server, began) = (Server::start(), Instant::now());
    let mut bystander = server.client().await;
    assert_eq!(server.dial().greet(7).await.rest().await, 0);
    for option in [&b"IHAVEOPT\0\0\0\x01\0\0\0\x01x"[..], b"IHAVEOPS\0\0\0\x03\0\0\0\0"] {
        let mut client = server.dial().greet(3).await;
        client.put(option).await;
        assert_eq!(client.rest().await, 0);
    }
    let mut client = server.client().await;
    client.put(&[0; 28]).await;
    assert_eq!(client.rest().await, 0);
    assert_eq!((bystander.read(0, 1).await, began.elapsed()), (vec![0], Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn the_longest_slowest_handshake_passes() {
    let server = Server::start();
    let mut client = server.dial().greet(3).await;
    for _ in 1..MAX_OPTIONS {
        assert_eq!(client.option(99, &vec![0; MAX_OPTION_LEN as usize]).await.0, ERROR + 1);
    }
    pass(HANDSHAKE_TIME - SECOND).await;
    let mut client = client.go().await;
    pass(10 * STALL_TIME).await;
    assert_eq!(client.read(0, 1).await, [0]);
}

#[tokio::test(start_paused = true)]
async fn a_handshake_ends_at_each_of_its_limits() {
    let (server, began) = (Server::start(), Instant::now());
    let mut long = server.dial().greet(3).await;
    long.announce(7, MAX_OPTION_LEN + 1).await;
    let mut talkative = server.dial().greet(3).await;
    for _ in 0..MAX_OPTIONS {
        talkative.option(3, b"").await;
    }
    assert_eq!((long.rest().await, talkative.rest().await, began.elapsed()), (0, 0, Duration::ZERO));
    let mut slow = server.dial().greet(3).await;
    pass(HANDSHAKE_TIME - SECOND).await;
    slow.option(3, b"").await;
    assert_eq!((slow.rest().await, began.elapsed()), (0, HANDSHAKE_TIME));
}

#[tokio::test(start_paused = true)]
async fn one_connection_too_many_waits_for_a_place_and_is_refused_if_there_is_none() {
    let server = Server::start();
    let mut clients = Vec::new();
    for _ in 1..MAX_CONNECTIONS {
        clients.push(server.client().await);
    }
    let (_silent, began) = (server.dial(), Instant::now());
    clients.push(server.client().await);
    assert_eq!(began.elapsed(), HANDSHAKE_TIME);
    assert_eq!((server.dial().rest().await, began.elapsed()), (0, 3 * HANDSHAKE_TIME));
    for client in &mut clients {
        assert_eq!(client.read(0, 1).await, [0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failing_accept_pauses_the_server_but_does_not_end_it() {
    let (server, began) = (Server::start(), Instant::now());
    (0..3).for_each(|_| server.incoming.send(Err(std::io::Error::from_raw_os_error(24))).unwrap());
    assert_eq!(server.client().await.read(0, 1).await, [0]);
    assert_eq!(began.elapsed(), 3 * super::ACCEPT_PAUSE);
}

#[tokio::test(start_paused = true)]
async fn the_largest_write_runs_as_concurrent_pieces_and_reads_back() {
    let server = Server::start();
    let (mut client, mut rng) = (server.client().await, fastrand::Rng::with_seed(1));
    // A prime period makes all pieces differ.
    let mut data = Vec::from_iter((0..4099).map(|_| rng.u8(..))).repeat(8200);
    data.truncate(MAX_PAYLOAD as usize);
    server.disk.open.send_replace(false);
    client.send(WRITE, 7, MAX_PAYLOAD).await;
    client.put(&data).await;
    settle().await;
    assert_eq!(server.disk.calls(), 32);
    server.disk.open.send_replace(true);
    assert_eq!(client.reply().await, (0, 7));
    assert!(client.read(7, MAX_PAYLOAD).await == data);
    assert!(client.read(8, MIB + 1).await == data[1..][..MIB as usize + 1]);
}

#[tokio::test(start_paused = true)]
async fn zeroing_frees_space_unless_the_client_forbids_holes() {
    let server = Server::start();
    let mut client = server.client().await;
    for (command, flags, call) in [(TRIM, 1, ZERO), (ZERO, 0, ZERO), (ZERO, 3, WRITE)] {
        assert_eq!((client.ask(WRITE, 1, 0, 4).await, client.ask(command, flags, 1, 2).await), (0, 0));
        assert_eq!(server.disk.begun.lock().unwrap().last(), Some(&(call, 1, 2)));
        assert_eq!(client.read(0, 4).await, [1, 0, 0, 1]);
    }
    assert_eq!(client.ask(ZERO, 0, STORED, u32::MAX).await, 0);
    server.disk.begun.lock().unwrap().clear();
    assert_eq!(client.ask(ZERO, 2, STORED + 1, u32::MAX).await, 0);
    let end = server.disk.begun.lock().unwrap().iter().try_fold(STORED + 1, |at, c| (c.1 == at).then_some(at + c.2));
    assert_eq!(end, Some(STORED + (1 << 32)));
}

#[tokio::test(start_paused = true)]
async fn bad_and_empty_requests_are_answered_without_the_disk() {
    let server = Server::start();
    let mut client = server.client().await;
    for (command, outside) in [(READ, 22), (WRITE, 28), (TRIM, 22), (ZERO, 28)] {
        assert_eq!(client.ask(command, 0, SIZE - 1, 2).await, outside);
        assert_eq!(client.ask(command, 0, u64::MAX, 2).await, outside);
        assert_eq!(client.ask(command, 0, SIZE, 0).await, 0);
        assert_eq!(client.ask(command, 16, 0, 2).await, 22);
    }
    for command in [READ, WRITE] {
        assert_eq!(client.ask(command, 0, 0, MAX_PAYLOAD + 1).await, 22);
        assert_eq!(client.ask(command, 2, 0, 1).await, 22);
    }
    assert_eq!((client.ask(5, 0, 0, 1).await, client.ask(FLUSH, 1, 0, 0).await, server.disk.calls()), (22, 0, 0));
    assert_eq!(client.read(SIZE - 1, 1).await, [0]);
}

#[tokio::test(start_paused = true)]
async fn a_failure_of_the_disk_fails_one_request_after_its_other_pieces_end() {
    let server = Server::start();
    let mut client = server.client().await;
    for (offset, error) in [(FULL, 28), (BROKEN, 5), (PANICS, 5)] {
        for command in [READ, WRITE, TRIM] {
            assert_eq!(client.ask(command, 0, offset, 1).await, error);
        }
        server.disk.open.send_replace(false);
        let open_later = async {
            pass(SECOND).await;
            server.disk.open.send_replace(true);
        };
        assert_eq!(tokio::join!(client.ask(WRITE, 0, offset - u64::from(MIB), 3 * MIB), open_later).0, error);
    }
    assert_eq!((server.disk.calls(), *server.disk.ended.lock().unwrap()), (6, 6));
    assert_eq!((client.ask(READ, 0, SHORT, 2).await, client.read(0, 1).await), (5, vec![0]));
    assert_eq!(client.ask(FLUSH, 0, 0, 0).await, 0);
    *server.disk.has_failed.lock().unwrap() = true;
    assert_eq!(client.ask(FLUSH, 0, 0, 0).await, 5);
}

/// Five clients each send twice what a connection may have under way. The disk sees the limits, and all get answers.
async fn crowd(len: u32, each: u32, total: u32) {
    let server = Server::start();
    server.disk.open.send_replace(false);
    let mut readers = Vec::new();
    for index in 1..=5 {
        let mut client = server.client().await;
        client.put(&header(READ, 0, STORED, len).repeat(2 * each as usize)).await;
        settle().await;
        assert_eq!(server.disk.calls(), total.min(index * each) as usize);
        readers.push(async move {
            for _ in 0..2 * each {
                assert_eq!(client.reply().await, (0, STORED));
                client.get(len).await;
            }
        });
    }
    // A slow disk is not the clients' fault.
    pass(2 * STALL_TIME).await;
    server.disk.open.send_replace(true);
    futures_util::future::join_all(readers).await;
}

#[tokio::test(start_paused = true)]
async fn requests_beyond_the_limits_wait() {
    crowd(4096, MAX_REQUESTS, MAX_TOTAL_REQUESTS).await;
}

#[tokio::test(start_paused = true)]
async fn bytes_beyond_the_limits_wait() {
    crowd(MIB, MAX_BYTES / MIB, MAX_TOTAL_BYTES / MIB).await;
}

#[tokio::test(start_paused = true)]
async fn a_suspended_client_keeps_its_connection_while_it_hinders_nobody() {
    let (server, began) = (Server::start(), Instant::now());
    let (mut reader, mut writer) = (server.client().await, server.client().await);
    reader.put(&header(READ, 0, STORED, MIB).repeat(300)).await;
    writer.send(WRITE, 0, 2).await;
    writer.put(&[5]).await;
    settle().await;
    assert_eq!(server.client().await.read(0, 1).await, [0]);
    assert!(began.elapsed() < SECOND);
    pass(10 * STALL_TIME).await;
    writer.put(&[6]).await;
    assert_eq!((writer.reply().await, writer.read(0, 2).await), ((0, 0), vec![5, 6]));
    for _ in 0..300 {
        assert_eq!(reader.reply().await, (0, STORED));
        reader.get(MIB).await;
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_clients_that_use_up_the_budget_lose_their_connections() {
    for (command, clients, each) in [(READ, 4, 2), (WRITE, 8, 1)] {
        let (server, began) = (Server::start(), Instant::now());
        let mut stalled = Vec::new();
        for _ in 0..clients {
            let mut client = server.client().await;
            client.put(&header(command, 0, STORED, MAX_PAYLOAD).repeat(each)).await;
            stalled.push(client);
        }
        // A trickle does not extend the time.
        pass(STALL_TIME - SECOND).await;
        for client in &mut stalled {
            if command == READ { drop(client.get(4096).await) } else { client.put(&[0]).await }
        }
        assert_eq!(server.client().await.read(0, 1).await, [0]);
        assert_eq!(began.elapsed(), STALL_TIME);
        assert_eq!(server.disk.calls(), if command == READ { 257 } else { 1 });
    }
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_request_waits_for_earlier_requests() {
    let server = Server::start();
    let mut client = server.client().await;
    server.disk.open.send_replace(false);
    client.put(&[header(TRIM, 0, 1, 1), header(DISCONNECT, 0, 0, 0), header(TRIM, 0, 2, 1)].concat()).await;
    pass(STALL_TIME).await;
    server.disk.open.send_replace(true);
    assert_eq!((client.reply().await, client.rest().await, server.disk.calls()), ((0, 1), 0, 1));
}

#[tokio::test(start_paused = true)]
async fn the_server_outlasts_the_writes_of_a_client_that_has_gone() {
    let mut server = Server::start();
    let mut client = server.client().await;
    server.disk.open.send_replace(false);
    // The reply to the flush fails, which ends the connection while the other two run.
    client.put(&[header(WRITE, 0, 0, 1), vec![1], header(ZERO, 0, 1, 1), header(FLUSH, 0, 0, 0)].concat()).await;
    drop(client);
    settle().await;
    server.stop();
    pass(2 * STALL_TIME).await;
    assert!(!server.task.is_finished());
    server.disk.open.send_replace(true);
    server.task.await.unwrap();
    assert_eq!(*server.disk.ended.lock().unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn requests_wait_for_the_changes_of_a_client_that_has_gone() {
    let server = Server::start();
    let (mut dead, mut successor) = (server.client().await, server.client().await);
    server.disk.open.send_replace(false);
    dead.put(&[header(WRITE, 0, 0, 1), vec![1]].concat()).await;
    drop(dead);
    settle().await;
    successor.put(&[header(WRITE, 0, 0, 1), vec![2]].concat()).await;
    pass(2 * STALL_TIME).await;
    assert_eq!(server.disk.calls(), 1);
    server.disk.open.send_replace(true);
    assert_eq!((successor.reply().await, successor.read(0, 1).await), ((0, 0), vec![2]));
}

/// The first client has sent more than its connection may run, so the server has not read as far as the end of its socket.
async fn after_a_hang_up(requests: Vec<u8>, closes: bool) -> Vec<(u16, u64, u64)> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("nbd");
    let listener = Listener::Unix(UnixListener::bind(&path).unwrap());
    let disk = Memory::new();
    let connect = async || Client(UnixStream::connect(&path).await.unwrap()).greet(3).await.go().await;
    let clients = async {
        let (mut first, mut successor) = (connect().await, connect().await);
        disk.open.send_replace(false);
        first.put(&requests).await;
        while disk.calls() < MAX_REQUESTS as usize / 4 {
            tokio::task::yield_now().await;
        }
        tokio::io::AsyncWriteExt::shutdown(&mut first.0).await.unwrap();
        let _first = (!closes).then_some(first);
        // Both arrive together, so the answer to the flush shows that the server has seen the write.
        successor.put(&[header(FLUSH, 0, 0, 0), header(WRITE, 0, 7, 1), vec![2]].concat()).await;
        assert_eq!(successor.reply().await, (0, 0));
        tokio::task::yield_now().await;
        disk.open.send_replace(true);
        if !closes {
            tokio::time::pause();
        }
        assert_eq!(successor.reply().await, (0, 7));
    };
    serve(listener, disk.clone(), clients).await.unwrap();
    disk.begun.lock().unwrap().clone()
}

#[tokio::test]
async fn requests_wait_for_changes_that_a_dead_client_has_left_in_its_socket() {
    let calls = after_a_hang_up(header(TRIM, 0, 7, 1).repeat(2 * MAX_REQUESTS as usize), true).await;
    assert_eq!(calls.last(), Some(&(WRITE, 7, 1)));
}

#[tokio::test]
async fn a_client_that_has_hung_up_and_reads_no_replies_does_not_stop_the_others() {
    let calls = after_a_hang_up(header(READ, 0, STORED, MIB).repeat(MAX_REQUESTS as usize), false).await;
    assert_eq!(calls.last(), Some(&(WRITE, 7, 1)));
}

#[tokio::test(start_paused = true)]
async fn a_stop_answers_what_is_under_way_and_begins_nothing() {
    let mut server = Server::start();
    let (mut client, mut filler, mut silent) = (server.client().await, server.client().await, server.dial());
    server.disk.open.send_replace(false);
    client.send(READ, 0, MIB).await;
    filler.put(&header(ZERO, 2, STORED, u32::MAX)).await;
    settle().await;
    server.stop();
    settle().await;
    let began = Instant::now();
    client.send(WRITE, 1, MIB).await;
    client.put(&vec![1; MIB as usize]).await;
    assert_eq!((silent.rest().await, began.elapsed()), (18, Duration::ZERO));
    pass(STALL_TIME).await;
    server.disk.open.send_replace(true);
    pass(STOP_TIME - SECOND).await;
    assert_eq!((client.reply().await, client.rest().await), ((0, 0), MIB as usize));
    assert_eq!(filler.rest().await, 0, "an unfinished request gets no reply, so the client repeats it");
    server.task.await.unwrap();
    assert_eq!(server.disk.calls(), 1 + 8);
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_delays_a_stop_only_briefly() {
    let mut server = Server::start();
    let mut client = server.client().await;
    client.put(&header(READ, 0, STORED, MIB).repeat(60)).await;
    settle().await;
    server.stop();
    let began = Instant::now();
    pass(STOP_TIME - SECOND).await;
    client.get(2 * MIB).await;
    server.task.await.unwrap();
    assert_eq!(began.elapsed(), STOP_TIME);
}

async fn use_and_stop(listener: Listener, socket: impl AsyncRead + AsyncWrite + Unpin) {
    let client = async {
        let mut client = Client(socket).greet(3).await.go().await;
        assert_eq!(client.ask(WRITE, 0, 1, 2 * MIB).await, 0);
        assert!(client.read(1, 2 * MIB).await == vec![1; 2 * MIB as usize]);
    };
    serve(listener, Memory::new(), client).await.unwrap();
}

#[tokio::test]
async fn both_kinds_of_socket_work() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("nbd");
    let listener = Listener::Unix(UnixListener::bind(&path).unwrap());
    use_and_stop(listener, UnixStream::connect(&path).await.unwrap()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    use_and_stop(Listener::Tcp(listener), socket).await;
}
