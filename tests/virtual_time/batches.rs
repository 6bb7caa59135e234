//! Small calls share the system calls that send them. With a real clock, preemption decides how large the batches are.
//!
//! This replaces the C library's two functions that write to a socket, to count their calls.

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use crate::clock;
use crate::service::{Pace, ms, request};
use crate::world::World;

static SENDS: AtomicU32 = AtomicU32::new(0);

/// Each caller starts its next call when its last one has ended. The callers' own work makes the coarse clock tick in the middle of
/// some turns, which splits their batch. Without batches, each call takes two sends.
pub(crate) fn callers_in_a_loop_keep_sharing_sends(world: &mut World) {
    const CALLERS: u32 = 32;
    const ROUNDS: u32 = 100;

    world.add_server(Pace::Awaits);
    let client = world.client(|channel| channel);
    world.block_on(client.echo(request(0, ms(0)))).0.unwrap();

    let before = SENDS.load(Relaxed);
    let start = |id| {
        let client = client.clone();
        world.spawn(async move {
            for _ in 0..ROUNDS {
                client.echo(request(id, ms(0))).await.unwrap();
                clock::advance(Duration::from_micros(fastrand::u64(..20)));
            }
        })
    };
    for caller in (0..CALLERS).map(start).collect::<Vec<_>>() {
        world.join(caller);
    }

    let (sends, calls) = (SENDS.load(Relaxed) - before, CALLERS * ROUNDS);
    println!("{sends} sends for {calls} calls");
    // Whole batches take one send for the requests of a round, and one for its responses.
    assert!((2 * ROUNDS..=3 * ROUNDS).contains(&sends));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn send(socket: c_int, bytes: *const c_void, len: usize, flags: c_int) -> isize {
    SENDS.fetch_add(1, Relaxed);
    // SAFETY: without an address, `sendto` has the same contract as the function that our caller has called.
    unsafe { libc::sendto(socket, bytes, len, flags, std::ptr::null(), 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sendmsg(socket: c_int, message: *const libc::msghdr, flags: c_int) -> isize {
    SENDS.fetch_add(1, Relaxed);
    // SAFETY: the system call has the same contract as the function that our caller has called.
    unsafe { libc::syscall(libc::SYS_sendmsg, socket, message, flags) as isize }
}
