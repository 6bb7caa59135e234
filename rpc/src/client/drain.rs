//! Sends the calls that wait in the queue of a channel with one connection. Only the reader of the current connection does that.
//!
//! A call keeps its place at the head until the transport has its request, and a new call bypasses the queue only if that is empty. So
//! no call overtakes an earlier one of its task.

use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use super::connection::Conn;
use super::subchannel::Picked;
use super::wait_queue::Sending;
use crate::alarm::Alarm;

/// Requests sent in one turn. Then the dispatcher writes them, and reads the answers to earlier ones.
const CALLS_PER_TURN: usize = 64;

/// How long a call that is being awaited waits behind the [place](super::table::Place) of a refused call that nobody polls.
const PLACE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Drain {
    alarm: Alarm,
    /// The number of the place at the head, and when it expires.
    place: Option<(u64, Instant)>,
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
            let until = match call.map(|call| call.send(&pick)) {
                Some(Sending::Skipped) => {
                    from = number + 1;
                    continue;
                }
                Some(Sending::Done) => {
                    queue.on_sent(number);
                    None
                }
                Some(Sending::Declined) => None,
                Some(Sending::NotBefore(at)) => Some(at),
                None => self.wait_for_place(conn, number),
            };
            if until.is_some() && self.alarm.poll(&conn.dispatcher, until, cx).is_pending() {
                return;
            }
            budget -= 1;
        }
        cx.waker().wake_by_ref();
    }

    /// Returns until when the place with this number holds up the queue.
    fn wait_for_place(&mut self, conn: &Conn, number: u64) -> Option<Instant> {
        let now = Instant::now();
        match self.place.take().filter(|(waited_for, _)| *waited_for == number) {
            Some((_, until)) if now < until => self.place = Some((number, until)),
            Some(_) if conn.subchannel.queue.is_awaited() => conn.subchannel.queue.free_places(..),
            _ => self.place = Some((number, now + PLACE_TIMEOUT)),
        }
        self.place.map(|(_, until)| until)
    }
}
