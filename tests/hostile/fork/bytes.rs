//! The bytes that a child has inherited stay as they are, and it can drop them.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use ucrpc::{Bytes, Channel, MemoryRegion, Server, SharedBuf};

use super::{Child, LONG, close_all_but, connect, is_alone_with_ucx, orphan};
use crate::bed::{Closures, call, is_alone, reply};

/// Through the ring of shared memory, and in its buffers.
const LENGTHS: [usize; 5] = [1000, 10_000, 100_000, 1 << 20, 5 << 20];

fn echo(channel: &Channel, fill: u8, len: usize) -> Bytes {
    let response = call(channel, "echo", &vec![fill; len]).unwrap();
    assert!(has_only(&response, fill) && response.len() == len, "another response");
    response
}

/// Makes enough calls to use the buffers of earlier ones again.
fn overwrite(channel: &Channel, len: usize) {
    let calls = if len < 10_000 { 200 } else { 4 };
    (0..calls).for_each(|_| drop(echo(channel, b'B', len)));
}

fn has_only(bytes: &[u8], fill: u8) -> bool {
    bytes == vec![fill; bytes.len()]
}

fn mappings() -> String {
    std::fs::read_to_string("/proc/self/maps").unwrap()
}

/// Returns true if the bytes lie in a shared mapping, and so were not copied.
fn is_in_place(bytes: &[u8]) -> bool {
    mappings().lines().any(|line| {
        let mut words = line.split([' ', '-']);
        let mut address = || usize::from_str_radix(words.next().unwrap(), 16).unwrap();
        (address()..address()).contains(&bytes.as_ptr().addr()) && line.split(' ').nth(1).unwrap().ends_with('s')
    })
}

/// Its method `first` passes each request on to the test.
fn serve(address: &str) -> (Server, mpsc::Receiver<Bytes>) {
    let (keep, requests) = mpsc::channel();
    let service = Closures::default().with("first", move |context, request| {
        keep.send(request).unwrap();
        reply(context, b"")
    });
    (Server::builder().service(service).listen(address).start().unwrap(), requests)
}

/// Each child gets a request and a response. It reads them after its parent has dropped them, made other calls and closed.
fn check_children(address: &str, lengths: &[usize], in_place: impl Fn(usize) -> bool) {
    let (server, requests) = serve(address);
    let channel = connect(&server);
    let fork = |&len: &usize| {
        call(&channel, "first", &vec![b'A'; len]).unwrap();
        let both = [requests.recv().unwrap(), echo(&channel, b'A', len)];
        assert!(!in_place(len) || both.iter().all(|bytes| is_in_place(bytes)), "{len} bytes were copied");
        let in_parent = both.clone();
        let child = Child::fork(move || assert!(both.iter().all(|bytes| has_only(bytes, b'A')), "{len} bytes"));
        overwrite(&channel, len);
        assert!(in_parent.iter().all(|bytes| has_only(bytes, b'A')));
        drop(in_parent);
        overwrite(&channel, len);
        child
    };
    let children: Vec<Child> = lengths.iter().map(fork).collect();
    drop((channel, server));
    children.into_iter().for_each(Child::finish);
}

#[test]
fn requests_and_responses_stay_as_they_are() {
    if is_alone() {
        check_children("tcp://127.0.0.1:0", &LENGTHS, |_| false);
        check_children("auto://127.0.0.1:0", &LENGTHS, |len| len >= 10_000);
    }
}

#[test]
fn messages_in_the_shared_memory_of_ucx_stay_as_they_are() {
    if is_alone_with_ucx("posix") {
        check_children("ucx://127.0.0.1:0", &[1000, 3000, 100_000], |len| len == 3000);
    }
}

#[test]
fn a_grandchild_reads_what_its_ancestors_have_dropped() {
    if !is_alone() {
        return;
    }
    let (server, _) = serve("auto://127.0.0.1:0");
    let channel = connect(&server);
    let response = echo(&channel, b'A', 100_000);
    let child = Child::fork(move || Child::fork(move || assert!(has_only(&response, b'A'))).finish());
    overwrite(&channel, 100_000);
    child.finish();
}

#[test]
fn starting_a_program_copies_nothing() {
    if !is_alone() {
        return;
    }
    let (server, _) = serve("auto://127.0.0.1:0");
    let response = echo(&connect(&server), b'A', 100_000);

    // With its own PATH, a command forks.
    assert!(Command::new("true").env("PATH", "/usr/bin:/bin").status().unwrap().success());
    assert!(is_in_place(&response));
}

/// A daemon closes its descriptors, and outlives the child that has forked it.
#[test]
fn a_daemon_keeps_its_buffers_until_it_ends() {
    if !is_alone() {
        return;
    }
    const LEN: usize = 20_000;
    let (server, _) = serve("auto://127.0.0.1:0");
    let channel = connect(&server);
    // More than a connection lends at a time.
    let responses: Vec<_> = (0..130).map(|_| echo(&channel, b'A', LEN)).collect();
    let (mut ours, mut its) = UnixStream::pair().unwrap();
    let daemon = Child::fork(move || {
        close_all_but(&its);
        orphan(|| {
            its.read_exact(&mut [0]).unwrap();
            assert!(responses.iter().all(|response| has_only(response, b'A')));
            its.write_all(b"!").unwrap();
        })
    });
    daemon.finish();

    thread::sleep(Duration::from_millis(50));
    overwrite(&channel, LEN);
    assert!(!is_in_place(&echo(&channel, b'B', LEN)));
    ours.write_all(b"?").unwrap();
    ours.read_exact(&mut [0]).expect("the daemon's bytes have changed");

    let ended = Instant::now();
    while !is_in_place(&echo(&channel, b'B', LEN)) {
        assert!(ended.elapsed() < LONG, "the connection lends no more");
    }
}

#[test]
fn a_fork_without_a_free_descriptor_changes_no_bytes() {
    if !is_alone() {
        return;
    }
    let (server, _) = serve("auto://127.0.0.1:0");
    let channel = connect(&server);
    let response = echo(&channel, b'A', 100_000);
    let (wait, start) = rustix::pipe::pipe().unwrap();

    let usual = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(0), ..usual }).unwrap();
    let pid = super::fork(move || {
        rustix::io::read(&wait, &mut [0]).unwrap();
        assert!(has_only(&response, b'A'));
    });
    setrlimit(Resource::Nofile, usual).unwrap();

    overwrite(&channel, 100_000);
    Child { pid, start: Some(start) }.finish();
}

#[test]
fn a_wiped_shared_buffer_has_zeros_in_a_child_until_it_is_frozen() {
    if !is_alone() {
        return;
    }
    let mut draft = SharedBuf::new(100_000).unwrap();
    draft.wipe_on_fork();
    draft.fill(b'A');

    let child = Child::fork(|| {
        assert!(has_only(&draft, 0));
        draft.fill(b'C');
    });
    let frozen = draft.freeze().unwrap();
    child.finish();
    Child::fork(|| assert!(has_only(&frozen, b'A'))).finish();
}

/// Runs `fork` while the process can map nothing more.
fn without_memory(fork: impl FnOnce() -> Child) -> Child {
    let pages: u64 = std::fs::read_to_string("/proc/self/statm").unwrap().split(' ').next().unwrap().parse().unwrap();
    // Other threads may still need a little.
    let limit = pages * rustix::param::page_size() as u64 + (2 << 20);
    let usual = getrlimit(Resource::As);
    setrlimit(Resource::As, Rlimit { current: Some(limit), ..usual }).unwrap();
    let child = fork();
    setrlimit(Resource::As, usual).unwrap();
    child
}

#[test]
fn a_fork_without_memory_for_copies_changes_no_bytes() {
    if !is_alone() {
        return;
    }
    const LEN: usize = 8 << 20;
    let (server, _) = serve("auto://127.0.0.1:0");
    let channel = connect(&server);
    let (response, mut draft) = (echo(&channel, b'A', LEN), SharedBuf::new(LEN).unwrap());
    draft.fill(b'A');
    let child = without_memory(|| {
        Child::fork(|| {
            assert!(response.chunks(4096).chain(draft.chunks(4096)).all(|page| page == [b'A'; 4096]));
            draft.fill(b'C');
        })
    });
    drop(response);
    overwrite(&channel, LEN);
    let frozen = draft.freeze().unwrap();
    child.finish();
    assert!(has_only(&frozen, b'A'));
}

/// The handler forks for each request, and meanwhile the client forks for each response.
#[test]
fn a_program_that_forks_for_each_call_keeps_its_speed_and_its_size() {
    if !is_alone() {
        return;
    }
    // More than the 128 buffers that a connection lends at a time.
    const ROUNDS: usize = 150;
    const LEN: usize = 20_000;
    let children = std::sync::Arc::new(Mutex::new(Vec::new()));
    let of_handler = children.clone();
    let service = Closures::default().with("first", move |context, request| {
        let response = reply(context, &request);
        let child = Child::fork(move || assert!(has_only(&request, b'A')));
        of_handler.lock().unwrap().push(child);
        response
    });
    let server = Server::builder().service(service).listen("auto://127.0.0.1:0").start().unwrap();
    let channel = connect(&server);
    let round = || {
        let response = call(&channel, "first", &[b'A'; LEN]).unwrap();
        let child = Child::fork(move || assert!(has_only(&response, b'A')));
        overwrite(&channel, LEN);
        child.finish();
        children.lock().unwrap().drain(..).for_each(Child::finish);
    };
    round();
    let before = mappings().lines().count();
    (0..ROUNDS).for_each(|_| round());
    assert!(mappings().lines().count() < before + ROUNDS / 3, "{before} mappings have become:\n{}", mappings());
    assert!(is_in_place(&echo(&channel, b'A', LEN)), "the connection lends no more");
    assert_eq!(channel.stats().connects, 1);
}

/// Runs `work` on another thread again and again, for as long as `forks` runs.
fn meanwhile(work: impl Fn() + Sync, forks: impl FnOnce()) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = Stop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                work();
            }
        });
        forks();
    });
}

#[test]
fn responses_that_arrive_during_a_fork_stay_as_they_are() {
    if !is_alone() {
        return;
    }
    let (server, _) = serve("auto://127.0.0.1:0");
    let (channel, latest) = (connect(&server), Mutex::new(Bytes::new()));
    let receive = || {
        let response = echo(&channel, b'A', 20_000);
        *latest.lock().unwrap() = response;
        overwrite(&channel, 20_000);
    };
    // The other thread may have had the lock at the fork.
    let check = || assert!(latest.try_lock().ok().is_none_or(|response| has_only(&response, b'A')));
    meanwhile(receive, || (0..100).map(|_| Child::fork(check)).collect::<Vec<_>>().into_iter().for_each(Child::finish));
}

#[test]
fn a_child_drops_buffers_whose_locks_another_thread_was_using() {
    if !is_alone() {
        return;
    }
    let region = MemoryRegion::new(1 << 20).unwrap();
    let buffers = || (region.try_alloc(100).unwrap().freeze(), SharedBuf::new(100).unwrap().freeze().unwrap());
    let work = || {
        (0..20).for_each(|_| drop(region.try_alloc(100).unwrap()));
        drop(buffers());
    };
    let fork = |_| {
        let inherited = buffers();
        Child::fork(move || drop(inherited)).finish();
    };
    meanwhile(work, || (0..100).for_each(fork));
}

#[test]
fn parent_and_child_each_have_their_own_shared_buffer() {
    if !is_alone() {
        return;
    }
    for len in [0, 100, 5 << 20] {
        let new = || {
            let mut buffer = SharedBuf::new(len).unwrap();
            buffer.fill(b'A');
            Some(buffer)
        };
        let mut draft = new();
        let dropped = new().unwrap();
        let frozen = new().unwrap().freeze().unwrap();
        let child = Child::fork(|| {
            assert!(has_only(&dropped, b'A') && has_only(&frozen, b'A'));
            drop((dropped, frozen));
            let mut draft = draft.take().unwrap();
            assert!(has_only(&draft, b'A'));
            Child::fork(|| assert!(has_only(&draft, b'A'))).finish();
            draft.fill(b'C');
            assert!(has_only(&draft.freeze().unwrap(), b'C'));
        });
        let mut draft = draft.unwrap();
        draft.fill(b'B');
        let draft = draft.freeze().unwrap();
        child.finish();
        assert!(has_only(&draft, b'B'));
    }
}
