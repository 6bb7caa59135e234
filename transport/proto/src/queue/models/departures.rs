//! The last request of a connection follows those of all callers that it has admitted, and is not forgotten.

use super::super::Departures;
use super::super::primitive::{Arc, AtomicBool, AtomicU64, Mutex, Ordering, model, thread};
use super::join;

#[derive(Default)]
struct Connection {
    /// Whether the gate has closed, and how many callers it has admitted.
    table: Mutex<(bool, u64)>,
    departures: Departures,
    /// Stands for the transport's queue, and orders nothing by itself.
    sent: AtomicU64,
    is_woken: AtomicBool,
}

impl Connection {
    fn call(&self) {
        let mut table = self.table.lock().unwrap();
        if table.0 {
            return;
        }
        table.1 += 1;
        drop(table);

        self.sent.fetch_add(1, Ordering::Relaxed);
        if self.departures.add() {
            self.is_woken.store(true, Ordering::Release);
        }
    }

    /// Returns true if the fence may leave.
    fn close(&self) -> bool {
        let mut table = self.table.lock().unwrap();
        table.0 = true;
        let is_due = self.departures.await_all(table.1);
        assert!(!is_due || self.sent.load(Ordering::Relaxed) == table.1, "a request would follow the fence");
        is_due
    }
}

#[test]
fn a_fence_waits_for_the_admitted_callers_and_the_last_of_them_wakes_it() {
    model(3, || {
        let connection = Arc::new(Connection::default());
        let callers = [connection.clone(), connection.clone()].map(|it| thread::spawn(move || it.call()));
        let has_left = connection.close();
        join(callers);
        assert!(has_left || (connection.is_woken.load(Ordering::Acquire) && connection.close()));
    });
}
