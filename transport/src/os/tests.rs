//! What both implementations promise.

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    mm::{MapFlags, ProtFlags},
};

use super::*;
use crate::{
    event::poller::{Key, Poller},
    testkit::wait::eventually,
};

const FOR_EVER: Duration = Duration::from_secs(100);

#[test]
fn a_bell_is_readable_until_it_is_cleared() {
    let bell = Bell::new().unwrap();
    let is_readable = || poll(&mut [PollFd::new(&bell, PollFlags::IN)], Some(&Timespec::default())) == Ok(1);
    assert!(!is_readable());

    (0..10_000).for_each(|_| bell.ring().unwrap());
    assert!(is_readable());
    bell.clear();
    assert!(!is_readable());
}

#[test]
fn each_ring_ends_a_sleep_even_after_more_than_a_pipe_holds() {
    let (poller, waker) = Poller::new().unwrap();
    let standby = Standby::new(&poller, &waker).unwrap();
    standby.watch(&poller, false);

    for _ in 0..70_000 {
        waker.wake().unwrap();
        assert_eq!(standby.sleep(FOR_EVER), WakeReason::Input);
    }
    assert_eq!(standby.sleep(Duration::ZERO), WakeReason::Timeout);
}

#[test]
fn events_end_every_sleep_while_their_poller_is_watched() {
    let ((poller, waker), bell) = (Poller::new().unwrap(), Bell::new().unwrap());
    let standby = Standby::new(&poller, &waker).unwrap();
    poller.add_readable(&bell, Key { index: 1, generation: 1 }).unwrap();

    standby.watch(&poller, false);
    bell.ring().unwrap();
    assert_eq!(standby.sleep(Duration::ZERO), WakeReason::Timeout);

    standby.watch(&poller, true);
    assert_eq!([standby.sleep(FOR_EVER), standby.sleep(FOR_EVER)], [WakeReason::Input; 2]);
}

#[test]
fn a_timer_shortens_the_sleep_of_another_thread() {
    let (poller, waker) = Poller::new().unwrap();
    let standby = Standby::new(&poller, &waker).unwrap();
    let (sender, watches) = mpsc::channel();

    thread::scope(|scope| {
        let sleeper = scope.spawn(|| {
            let watch = ThreadWatch::current().unwrap();
            assert!(watch.is_runnable() && !is_main_thread());
            sender.send(watch).unwrap();
            standby.sleep(FOR_EVER)
        });
        let watch = watches.recv_timeout(FOR_EVER).unwrap();
        eventually("the thread sleeps", || !watch.is_runnable());

        standby.wake_after(Duration::from_millis(1));
        eventually("the thread wakes", || sleeper.is_finished());
        assert_eq!(sleeper.join().unwrap(), WakeReason::Timer);
    });
}

#[test]
fn bytes_are_unsent_until_the_peer_has_room() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (mut peer, _) = listener.accept().unwrap();
    socket.set_nonblocking(true).unwrap();

    let written = std::iter::from_fn(|| socket.write(&[0; 1 << 16]).ok()).sum();
    assert!(has_unsent(&socket));
    peer.read_exact(&mut vec![0; written]).unwrap();
    eventually("all is sent", || !has_unsent(&socket));
}

#[test]
fn a_discarded_page_has_zeros_and_its_neighbours_stay() {
    let (page, access) = (rustix::param::page_size(), ProtFlags::READ | ProtFlags::WRITE);
    // SAFETY: the mapping is new, and every access lies inside it.
    unsafe {
        let base = rustix::mm::mmap_anonymous(std::ptr::null_mut(), 3 * page, access, MapFlags::PRIVATE).unwrap();
        base.cast::<u8>().write_bytes(7, 3 * page);
        advise(base.byte_add(page), page, Advice::Discard).unwrap();
        assert_eq!([page - 1, page, 2 * page - 1, 2 * page].map(|at| *base.cast::<u8>().add(at)), [7, 0, 0, 7]);
        rustix::mm::munmap(base, 3 * page).unwrap();
    }
}

#[test]
fn errors_have_the_numbers_of_linux() {
    assert_eq!([libc::EAGAIN, libc::EMFILE, libc::EHOSTDOWN].map(linux_errno), [11, 24, 112].map(Some));
    if cfg!(target_os = "linux") {
        assert!((1..200).all(|errno| linux_errno(errno).is_none_or(|number| number == errno)));
    }
}

#[test]
#[cfg(all(target_os = "linux", not(ucrpc_portable)))]
fn input_waits_for_the_end_of_a_pause_without_any_privilege() {
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    // Capabilities belong to a thread.
    let unprivileged = || {
        let none = rustix::thread::CapabilitySets { effective: CapabilitySet::empty(), ..capabilities(None).unwrap() };
        set_capabilities(None, none).unwrap();

        for (listen, dial) in [("127.0.0.1:0", "127.0.0.1"), ("[::1]:0", "::1"), ("[::ffff:127.0.0.1]:0", "127.0.0.1")]
        {
            let listener = match TcpListener::bind(listen) {
                Err(error) if listen.starts_with('[') => {
                    eprintln!("{listen} is not tested, because this host has no IPv6: {error}");
                    continue;
                }
                bound => bound.unwrap(),
            };
            let mut client = TcpStream::connect((dial, listener.local_addr().unwrap().port())).unwrap();
            let (mut server, _) = listener.accept().unwrap();

            without_input(&server, || {
                client.write_all(b"call").unwrap();
                let wait = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };
                assert_eq!(poll(&mut [PollFd::new(&server, PollFlags::IN)], Some(&wait)), Ok(0), "{listen}");
            });
            server.set_read_timeout(Some(FOR_EVER)).unwrap();
            server.read_exact(&mut [0; 4]).unwrap();
        }
    };
    thread::spawn(unprivileged).join().unwrap();
}
