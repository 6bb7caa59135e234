//! The tasks that wait for capacity in a connection's send queue.
//!
//! Waking all of them for each free place would take quadratic time. So they are woken in order, about as many at a time as have
//! sent lately. A task that was woken may never send, so the dispatcher comes back while others wait and there is capacity.

use std::{collections::VecDeque, task::Waker};

use super::wakers::Wakers;

/// So many tasks are woken at a time, at least. Few connections have more.
const MIN_BATCH: usize = 32;

/// Waiting tasks, and the length of the shortest frame that one of them has had.
#[derive(Default)]
struct Group<T> {
    wakers: T,
    shortest: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Senders {
    /// Those whose turn comes first. No task joins them, so their shortest length is forgotten in time.
    earlier: Group<VecDeque<Waker>>,
    later: Group<Wakers>,
    /// The size of the last batch, and how many frames the connection had sent then.
    batch: usize,
    sent: u64,
    /// The address of the task that was woken first in the last batch, and its waker if it waits again. It then joins `later` at the
    /// end. Otherwise, a task that always has another frame would stay first, and take all capacity.
    first: usize,
    first_again: Option<Waker>,
}

impl Senders {
    /// Adds a task that has a frame of `len` bytes.
    pub(crate) fn add(&mut self, waker: &Waker, len: u64) {
        match &self.first_again {
            None if waker.data().addr() == self.first => self.first_again = Some(waker.clone()),
            Some(first) if first.will_wake(waker) => {}
            _ => self.later.wakers.add(waker),
        }
        self.later.shortest = Some(self.later.shortest.map_or(len, |shortest| shortest.min(len)));
    }

    /// No task can go on without capacity for this many bytes. `None` if none waits.
    pub(crate) fn shortest(&self) -> Option<u64> {
        self.earlier.shortest.into_iter().chain(self.later.shortest).min()
    }

    /// Takes the tasks to wake now that there is capacity. The connection has `sent` so many frames.
    pub(crate) fn take_batch(&mut self, sent: u64) -> Vec<Waker> {
        let lately = match sent.wrapping_sub(self.sent) {
            // The last ones have had no use for the capacity.
            0 => self.batch,
            frames => frames as usize,
        };
        let batch = self.take(lately.saturating_mul(2).max(MIN_BATCH));
        self.first = batch.first().map_or(0, |first| first.data().addr());
        self.batch = batch.len();
        self.sent = sent;
        batch
    }

    /// Takes up to `most` tasks. Release the lock before you wake them.
    pub(crate) fn take(&mut self, most: usize) -> Vec<Waker> {
        self.first_again.take().iter().for_each(|waker| self.later.wakers.add(waker));
        let mut taken = Vec::new();
        while taken.len() < most && self.shortest().is_some() {
            if self.earlier.shortest.is_none() {
                self.earlier = Group { wakers: self.later.wakers.take().into(), shortest: self.later.shortest.take() };
            }
            let count = self.earlier.wakers.len().min(most - taken.len());
            taken.extend(self.earlier.wakers.drain(..count));
            if self.earlier.wakers.is_empty() {
                self.earlier = Group::default();
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::Cell,
        pin::pin,
        rc::Rc,
        sync::Arc,
        task::{Context, Wake},
        time::{Duration, Instant},
    };

    use super::*;
    use crate::{Connection, ConnectionConfig, DispatcherConfig, Frame, ListenConfig, LocalDispatcher, spawn_local};

    const TASKS: usize = 4000;

    /// Runs `test` with a client whose queue and window hold one frame each, and with its server.
    fn with_narrow_connection(name: &str, test: impl AsyncFnOnce(Connection, Connection)) {
        let local = LocalDispatcher::new(DispatcherConfig::default().ucx(false)).expect("a dispatcher");
        let (on, address) = (local.handle(), format!("mem://{name}"));
        // Without a keepalive, no other timer serves the connection.
        let config = ConnectionConfig::default().keepalive(None).send_queue_frames(1).recv_window_frames(1);
        local.block_on(async {
            let mut listener = on.listen(&*address, ListenConfig::default().connection(config.clone())).expect("free");
            let client = on.connect(&*address, config).await.expect("connected");
            let mut test = pin!(test(client, listener.accept().await.expect("a client")));
            let mut timeout = pin!(on.sleep_until(Instant::now() + Duration::from_secs(60)));
            std::future::poll_fn(|cx| {
                assert!(timeout.as_mut().poll(cx).is_pending(), "a task was not woken");
                test.as_mut().poll(cx)
            })
            .await;
        });
    }

    #[test]
    fn polls_grow_with_the_frames_and_not_with_the_tasks_that_wait() {
        with_narrow_connection("many-senders", async |client, mut server| {
            let ((sender, _receiver), polls) = (client.split(), Rc::new(Cell::new(0)));
            for _ in 0..TASKS {
                let (sender, polls) = (sender.clone(), polls.clone());
                spawn_local(async move {
                    let mut task = pin!(async {
                        sender.send(Frame::from(&b"frame"[..])).await.expect("sent");
                        sender.closed().await;
                    });
                    let counted = |cx: &mut Context<'_>| {
                        polls.set(polls.get() + 1);
                        task.as_mut().poll(cx)
                    };
                    std::future::poll_fn(counted).await;
                })
                .expect("on the dispatcher");
            }
            for _ in 0..TASKS {
                server.recv().await.expect("a frame");
            }
            assert!(polls.get() < 4 * MIN_BATCH * TASKS, "{} polls", polls.get());
        });
    }

    #[test]
    fn tasks_that_always_have_another_frame_take_turns() {
        for tasks in [2, 3, 2 * MIN_BATCH as u8] {
            with_narrow_connection(&format!("endless-senders-{tasks}"), async |client, mut server| {
                for task in 0..tasks {
                    let sender = client.sender();
                    spawn_local(async move { while sender.send(vec![task]).await.is_ok() {} }).expect("spawned");
                }
                let mut heard = std::collections::BTreeSet::new();
                for _ in 0..20 * usize::from(tasks) {
                    heard.insert(server.recv().await.expect("a frame").head[0]);
                }
                assert_eq!(heard.len(), usize::from(tasks));
                client.abort();
            });
        }
    }

    #[test]
    fn tasks_that_have_given_up_do_not_strand_the_one_behind_them() {
        struct Gone;
        #[expect(clippy::manual_noop_waker, reason = "each task needs a waker of its own")]
        impl Wake for Gone {
            fn wake(self: Arc<Self>) {}
        }
        with_narrow_connection("gone-senders", async |client, mut server| {
            let frame = || Frame::from(&b"frame"[..]);
            while client.try_send(frame()).is_ok() {}
            for _ in 0..TASKS {
                let waker = Waker::from(Arc::new(Gone));
                assert!(pin!(client.send(frame())).poll(&mut Context::from_waker(&waker)).is_pending());
            }
            spawn_local(async move { while server.recv().await.is_ok() {} }).expect("on the dispatcher");
            client.send(frame()).await.expect("sent");
        });
    }
}
