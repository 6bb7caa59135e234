//! Two processes, one of which dies.

use std::{
    fs,
    os::{
        fd::AsRawFd,
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixListener},
    },
    process::{Child, Command, Stdio},
};

use rustix::process::Rlimit;

use super::*;

const ROLE: &str = "UCRPC_TEST_SHM_ROLE";
/// Processes that are killed, one after the other.
const VICTIMS: u64 = 20;

#[test]
#[ignore = "needs UCRPC_TEST_SHM_ROLE: the other tests start it, as a process of its own"]
fn child() {
    let role = std::env::var(ROLE).expect("only the other tests start this");
    match role.split_once(' ') {
        Some((_, address)) => echo(&address_of(address)),
        None if role == "survive" => survive(),
        None if role == "fork" => fork_with_a_loan(),
        None if role == "no-descriptors" => super::shortage::without_descriptors(),
        None if role == "no-mappings" => super::shortage::without_mappings(),
        None if role == "recovery" => super::shortage::after_a_shortage_of_mappings(),
        None if role == "stall" => super::shortage::with_a_stalled_sender(),
        None if role == "short-files" => super::filling::with_a_lowered_limit_on_files(),
        None => run_short(),
    }
}

pub(super) fn start(role: &str) -> Child {
    let mut command = Command::new(std::env::current_exe().expect("the test binary"));
    command.args(["--exact", "shm::tests::processes::child", "--ignored", "--nocapture"]).env(ROLE, role);
    command.stdout(Stdio::null()).spawn().expect("the child starts")
}

fn address_of(name: &str) -> SocketAddr {
    SocketAddr::from_abstract_name(name).expect("a short name")
}

fn open(socket: UnixStream) -> End {
    finish(Opening::new(socket.into(), TERMS).expect("shared memory"))
}

/// Sends back what comes, and keeps some of it, until it is killed or its peer goes.
fn echo(address: &SocketAddr) {
    let mut end = open(UnixStream::connect_addr(address).expect("somebody listens"));
    let mut kept = std::collections::VecDeque::new();
    let mut number = 0_u64;
    while !end.reader.has_ended() {
        let Some(received) = end.next() else {
            end.sleep(None);
            continue;
        };
        let answer = Frame::new(received.head.into_bytes(), received.body.into_bytes());
        while !end.push(&number.to_le_bytes(), &answer) {
            if end.reader.has_ended() {
                return;
            }
            end.sleep(Some(&answer));
        }
        end.writer.publish();
        number += 1;
        kept.push_back(answer);
        if kept.len() > 5 {
            kept.pop_front();
        }
    }
}

/// Descriptors, and mappings of shared memory.
fn left() -> (usize, usize) {
    let maps = fs::read_to_string("/proc/self/maps").expect("proc");
    let fds = fs::read_dir("/proc/self/fd").expect("proc").count();
    (fds, maps.lines().filter(|line| line.contains("memfd:ucrpc")).count())
}

/// Talks to processes that are killed in the middle of it, and looks at what is left of them.
fn survive() {
    let name = format!("ucrpc-test-shm-{}", std::process::id());
    let listener = UnixListener::bind_addr(&address_of(&name)).expect("a free name");
    let before = left();
    for victim in 0..VICTIMS {
        let mut child = start(&format!("echo {name}"));
        let mut end = open(listener.accept().expect("the child connects").0);
        assert!(left().1 >= 2);
        let (mut sent, mut received, mut random) = (0, 0, Random(victim));
        let mut lent = None;
        let all = 50 + 20 * victim;
        // The child dies with frames under way in both directions.
        while received < all {
            let next = frame(sent, 10, [100, 5000, 60_000, 700_000][random.below(4)]);
            if sent < received + 8 && end.push(&sent.to_le_bytes(), &next) {
                (sent, _) = (sent + 1, end.writer.publish());
            } else if let Some(answer) = end.next() {
                let body = answer.body.len();
                lent = Some(assert_same(answer, &received.to_le_bytes(), frame(received, 10, body)));
                received += 1;
            } else {
                end.sleep(None);
            }
        }
        child.kill().expect("our child");
        child.wait().expect("our child");
        let started = Instant::now();
        while !end.reader.has_ended() {
            assert!(started.elapsed() < PATIENCE, "nobody told of the death");
            end.sleep(None);
            while end.next().is_some() {}
        }
        // Nobody takes anything out any more: that is neither an error nor a signal.
        for number in 0..100 {
            end.push(&[], &frame(number, 0, [3000, 30_000][random.below(2)]));
            end.writer.publish();
        }
        drop(end);
        let [_, body] = lent.take().expect("an answer");
        assert!(
            body == frame(all - 1, 10, body.len()).body.into_bytes().expect("bytes"),
            "lent bytes stay as they were"
        );
        drop(body);
        assert_eq!(left(), before, "descriptors and mappings after {} deaths", victim + 1);
    }
}

#[test]
fn a_killed_process_leaves_neither_descriptors_nor_mappings_with_its_peer() {
    let status = start("survive").wait().expect("our child");
    assert!(status.success(), "{status}");
}

/// It runs alone, because a fork copies what other tests have borrowed, and lets them borrow nothing meanwhile.
#[test]
fn a_forked_child_does_not_release_what_its_parent_still_reads() {
    let status = start("fork").wait().expect("our child");
    assert!(status.success(), "{status}");
}

fn fork_with_a_loan() {
    let [mut one, mut other] = pair();
    assert!(one.push(&[], &frame(1, 0, 100_000)));
    one.writer.publish();
    let [_, body] = assert_same(other.wait(), &[], frame(1, 0, 100_000));
    let free = |end: &End| end.writer.insides().1.counts().1;
    // SAFETY: the child only frees memory, which libc allows, and ends.
    let child = unsafe { libc::fork() };
    if child == 0 {
        drop(body);
        // SAFETY: nothing runs after this.
        unsafe { libc::_exit(0) };
    }
    let child = rustix::process::Pid::from_raw(child).expect("fork works");
    let status = rustix::process::waitpid(Some(child), rustix::process::WaitOptions::empty()).expect("our child");
    assert_eq!(status.and_then(|(_, status)| status.exit_status()), Some(0));
    assert_eq!(free(&one), 0);
    drop(body);
    assert_eq!(free(&one), 1);
}

/// Sends a large frame while this process can open no descriptor.
fn run_short() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let [mut one, mut other] = pair();
    let large = frame(1, 0, 100_000);
    let before = getrlimit(Resource::Nofile);
    let lowest = fs::File::open("/dev/null").expect("a file").as_raw_fd() as u64;
    let limit = |current| setrlimit(Resource::Nofile, Rlimit { current, ..before }).expect("our own limit");
    limit(Some(lowest));
    assert!(one.push(&[], &large));
    one.writer.publish();
    let Payload::There(body) = other.wait().body else { panic!("it is large") };
    assert!(!body.is_mapped(), "it found a descriptor");
}

#[test]
fn a_process_without_descriptors_sends_through_the_socket() {
    let status = start("short").wait().expect("our child");
    assert!(status.success(), "{status}");
}

#[test]
#[ignore = "needs root: `cargo xtask test users` runs it"]
fn another_user_is_refused_or_copied_from() {
    let name = format!("ucrpc-test-shm-user-{}", std::process::id());
    let listener = UnixListener::bind_addr(&address_of(&name)).expect("a free name");
    let allowed = Terms { other_users: true, ..TERMS };
    let other = std::thread::spawn(move || {
        let connect = || UnixStream::connect_addr(&address_of(&name)).expect("somebody listens").into();
        // Of this thread only.
        rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(12_345)).expect("root may");
        let _refused: std::os::fd::OwnedFd = connect();
        let mut end = finish(Opening::new(connect(), allowed).expect("shared memory"));
        assert_same(end.wait(), &[], frame(3, 10, 100_000));
        assert!(end.push(&[], &frame(4, 10, 100_000)));
        end.writer.publish();
        end
    });
    let accept = || std::os::fd::OwnedFd::from(listener.accept().expect("a connection").0);
    let error = Opening::new(accept(), TERMS).err().expect("refused");
    assert!(error.kind() == crate::ErrorKind::Refused && error.text().contains("12345"), "{error}");
    let mut end = finish(Opening::new(accept(), allowed).expect("shared memory"));
    assert!(end.push(&[], &frame(3, 10, 100_000)));
    end.writer.publish();
    let Payload::There(body) = end.wait().body else { panic!("it is large") };
    assert!(body.lend().is_err());
    drop(other.join().expect("no panic"));
}
