//! Sends the calls that wait in the queue of a channel with one connection. Only the reader of the current connection does that.
//!
//! A call keeps its place at the head until the transport has its request, and a new call bypasses the queue only if that is empty. So
//! no call overtakes an earlier one of its task.

use std::sync::Arc;
use std::task::Context;

use super::connection::Conn;
use super::subchannel::Picked;
use super::wait_queue::Sending;
use crate::alarm::Alarm;

/// Requests sent in one turn. Then the dispatcher writes them, and reads the answers to earlier ones.
const CALLS_PER_TURN: usize = 64;

#[derive(Default)]
pub(super) struct Drain {
    alarm: Alarm,
}

impl Drain {
    #[cold]
    pub(super) fn poll(&mut self, conn: &Arc<Conn>, cx: &mut Context<'_>) {
        let subchannel = &conn.subchannel;
        let queue = &conn.subchannel.queue;
        let first_waiting_stream = subchannel.first_waiting_stream();
        let mut from = 0;
        let mut budget = CALLS_PER_TURN;

        while budget > 0 {
            // The connection is asked afterwards, because the call may have started after `set_credentials`.
            let Some((number, call)) = queue.next_unsent(from).filter(|_| conn.is_ready_for_request(cx)) else {
                return;
            };
            let fits = |for_stream: bool| !for_stream || number < first_waiting_stream;
            let pick = |for_stream, _: &_| fits(for_stream).then(|| Picked::new(conn.clone(), subchannel.number));
            match call.send(&pick) {
                Sending::Awaited if conn.is_ordered() => return,
                Sending::Skipped | Sending::Awaited => {
                    from = number + 1;
                    continue;
                }
                Sending::Done => queue.on_sent(number),
                Sending::NotBefore(at) if self.alarm.poll(&conn.dispatcher, Some(at), cx).is_pending() => return,
                Sending::NotBefore(_) | Sending::Declined => {}
            }
            budget -= 1;
        }
        cx.waker().wake_by_ref();
    }
}
