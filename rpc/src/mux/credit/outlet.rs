//! Sends the control frames of a connection. Only the newest of each kind waits for room, so a peer cannot make them pile up.

use std::sync::Arc;

use ucrpc_transport::{__private::Mutex, SendError, Sender};

use crate::wire::control::{CONNECTION, Control};

pub(crate) struct Outlet {
    pub(crate) sender: Sender,
    unsent: Mutex<Unsent>,
}

#[derive(Default)]
struct Unsent {
    numbers: [Option<u64>; Control::OF_CONNECTION.len()],
    /// A task waits for room. It runs on the dispatcher, because the application's runtime may be busy.
    has_task: bool,
}

impl Outlet {
    pub(crate) fn new(sender: Sender) -> Arc<Self> {
        Arc::new(Self { sender, unsent: Mutex::default() })
    }

    pub(crate) fn send(self: &Arc<Self>, control: Control, number: u64) {
        let mut unsent = self.unsent.lock();
        unsent.numbers[control.index()] = Some(number);
        if self.flush(&mut unsent) || std::mem::replace(&mut unsent.has_task, true) {
            return;
        }
        drop(unsent);

        let this = self.clone();
        self.sender.dispatcher().spawn_task(move || this.drain());
    }

    pub(crate) fn is_waiting(&self, control: Control) -> bool {
        self.unsent.lock().numbers[control.index()].is_some()
    }

    async fn drain(self: Arc<Self>) {
        while self.sender.ready().await.is_ok() {
            let mut unsent = self.unsent.lock();
            if self.flush(&mut unsent) {
                unsent.has_task = false;
                return;
            }
        }
    }

    /// Returns true if no frame is left.
    fn flush(&self, unsent: &mut Unsent) -> bool {
        for (control, slot) in Control::OF_CONNECTION.into_iter().zip(&mut unsent.numbers) {
            let Some(number) = *slot else { continue };
            if let Err(SendError::Full(_)) = self.sender.try_send(control.to(CONNECTION, number).to_frame()) {
                return false;
            }
            *slot = None;
        }
        true
    }
}
