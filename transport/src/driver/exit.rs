//! What a dispatcher does last. A program may end as soon as it has written to a byte stream, as it may with TCP, where the
//! kernel sends the rest. So a dispatcher that stops first sends what its byte streams have accepted. That includes
//! the connections on which the RPC layer has closed a `ByteStream`.
//!
//! When the process exits, all dispatchers do the same, and then **keep still**: UCX's own cleanup runs next, and it aborts
//! the process if a worker is used meanwhile.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use crate::{
    driver::{core::Core, current::on_own_thread},
    link::core::ConnCore,
    lock::Mutex,
    memory::fork,
    queue::at_exit,
    shared::{
        command::Command,
        connection::Phase,
        dispatcher,
        farewell::{AtExit, Stage},
        panics::guard,
        tasks::set_current,
    },
};

/// How long the peers of byte streams may take nothing before the rest is given up. A peer takes what fits into its window
/// even if its application does not read.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long the process waits for a dispatcher that does not react: its thread is busy, or does not run it.
const DEAF: Duration = Duration::from_secs(1);

/// How long to wait for sockets if there is nothing to do. UCX is not armed, and is asked again after that.
const PAUSE: Duration = Duration::from_millis(1);

/// The dispatchers of this process. A forked child may go on running one, so this is locked only under [`fork::delay`].
static ALL: Mutex<Vec<Weak<dispatcher::Shared>>> = Mutex::new(Vec::new());

/// Makes the end of the process wait for a dispatcher.
pub(crate) fn include(shared: &Arc<dispatcher::Shared>) {
    at_exit(end_process);
    let _delay = fork::delay();
    let mut all = ALL.lock();
    all.retain(|dispatcher| dispatcher.strong_count() > 0);
    all.push(Arc::downgrade(shared));
}

fn end_process() {
    let mut all: Vec<_> = {
        let _delay = fork::delay();
        ALL.lock().iter().filter_map(Weak::upgrade).collect()
    };
    all.retain(|dispatcher| dispatcher.farewell.is_due() && !dispatcher.is_left_behind());
    set_current(0);
    // The others may run the side connections that carry the last messages of a stream.
    let (with_streams, others): (Vec<_>, _) = all.into_iter().partition(|dispatcher| dispatcher.farewell.has_streams());
    for group in [with_streams, others] {
        group.iter().for_each(|dispatcher| dispatcher.command(Command::Exit));
        for dispatcher in &group {
            // Nobody else runs the dispatchers of this thread.
            if on_own_thread(dispatcher.id, (), |core, ()| core.send_rest()).is_err() {
                dispatcher.farewell.wait(DEAF);
            }
        }
    }
}

impl Core {
    /// The process ends.
    pub(crate) fn exit(&mut self) -> ! {
        self.send_rest();
        self.io.shared.farewell.reach(Stage::Still);
        loop {
            std::thread::park();
        }
    }

    /// Closes all byte streams, and runs until their peers have received everything or take nothing any more.
    pub(crate) fn send_rest(&mut self) {
        let shared = self.io.shared.clone();
        shared.farewell.reach(Stage::Sending);
        guard(&shared.counters, "the end of the byte streams", || {
            let (mut before, mut since) = (Rest::default(), Instant::now());
            loop {
                let rest = self.review_rest();
                if rest.connections == 0 {
                    break;
                }
                if (rest.connections, rest.sent) != (before.connections, before.sent) || rest.unsent < before.unsent {
                    since = Instant::now();
                } else if since.elapsed() >= PATIENCE {
                    log!(
                        warn,
                        streams = rest.connections,
                        "the peers of byte streams did not take everything that was written"
                    );
                    break;
                }
                before = rest;
                if !self.turn() {
                    self.update_clock();
                    self.poll(PAUSE);
                    self.fire_timers();
                }
            }
        });
        // A thread that starts a worker must have left UCX before UCX's own cleanup runs.
        self.io.finish_starts(PATIENCE);
        shared.farewell.reach(Stage::Running);
    }

    /// Closes the connections that ask for that, and returns what the exit still waits for.
    fn review_rest(&self) -> Rest {
        // The peer of a byte stream sends feedback while it reads. After the exit, the kernel would answer that with a reset, and
        // drop what it has not sent. So a connection that is being closed counts until the peer has closed it.
        let is_left = |core: &ConnCore| core.proto.leaves_at().is_none() || core.shared.pieces.get().is_none();
        let mut rest = Rest::default();
        for shared in self.conns.values().filter(|conn| is_left(&conn.core)).map(|conn| &conn.core.shared) {
            match shared.at_exit.get().map(|next_step| next_step()) {
                None | Some(AtExit::Nothing) => continue,
                Some(AtExit::Wait { unsent }) => rest.unsent += unsent,
                Some(AtExit::Close) => shared.want_close(Phase::Closing),
            }
            rest.connections += 1;
            rest.sent += shared.counters.bytes_sent.get();
        }
        rest
    }
}

/// The connections that an exit waits for, and their bytes.
#[derive(Default)]
struct Rest {
    connections: usize,
    /// This stands still while a slow link drains a socket.
    sent: u64,
    unsent: u64,
}
