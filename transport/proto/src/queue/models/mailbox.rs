//! The mailbox of an attempt. A wake-up that is lost is a deadlock here.

use std::{
    sync::Arc,
    task::{Context, Wake, Waker},
};

use super::{Drops, Value};
use crate::queue::{
    mailbox::{Mail, Mailbox, Receiver},
    primitive::{Condvar, Mutex, model, thread},
};

#[derive(Default)]
struct Task {
    is_woken: Mutex<bool>,
    changed: Condvar,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        *self.is_woken.lock().unwrap() = true;
        self.changed.notify_all();
    }
}

impl Task {
    fn poll(self: &Arc<Self>, receiver: &mut Receiver<Value>) -> Mail {
        receiver.poll(&Context::from_waker(&Waker::from(self.clone())))
    }

    fn sleep(&self) {
        let mut is_woken = self.is_woken.lock().unwrap();
        while !std::mem::take(&mut *is_woken) {
            is_woken = self.changed.wait(is_woken).unwrap();
        }
        drop(is_woken);
        // A task that has woken itself must let the sender go on.
        thread::yield_now();
    }

    /// Polls as an executor does, until something has happened.
    fn wait(self: &Arc<Self>, receiver: &mut Receiver<Value>) -> Mail {
        loop {
            match self.poll(receiver) {
                Mail::Nothing => self.sleep(),
                mail => return mail,
            }
        }
    }
}

fn take(receiver: Receiver<Value>) -> (Mailbox<Value>, Option<u64>) {
    let mut mailbox = receiver.into_mailbox().expect("the sender is done");
    let id = mailbox.value().take().map(|value| value.id);
    (mailbox, id)
}

#[test]
fn a_value_reaches_the_task_that_has_polled_last() {
    model(3, || {
        let (drops, (sender, mut receiver)) = (Drops::default(), Mailbox::default().open());
        let value = drops.value(7);
        let sending = thread::spawn(move || sender.send(value));
        let [earlier, task]: [Arc<Task>; 2] = Default::default();
        earlier.poll(&mut receiver);
        assert_eq!(task.wait(&mut receiver), Mail::Sent);
        let (mailbox, id) = take(receiver);
        sending.join().unwrap();
        assert_eq!((id, drops.count()), (Some(7), 1));
        assert_eq!([&earlier, &task].map(Arc::strong_count), [1, 1], "a spare mailbox keeps no task alive");
        drop(mailbox);
    });
}

#[test]
fn a_mailbox_is_used_again_while_its_last_sender_still_runs() {
    model(3, || {
        let (drops, task) = (Drops::default(), Arc::<Task>::default());
        let (mut mailbox, mut senders) = (Mailbox::default(), Vec::new());
        for number in 0..2 {
            let ((sender, mut receiver), value) = (mailbox.open(), drops.value(number));
            senders.push(thread::spawn(move || sender.send(value)));
            assert_eq!(task.wait(&mut receiver), Mail::Sent);
            let id;
            (mailbox, id) = take(receiver);
            assert_eq!(id, Some(number));
        }
        senders.into_iter().for_each(|sender| sender.join().unwrap());
        assert_eq!(drops.count(), 2);
    });
}

#[test]
fn a_reminder_is_seen_by_a_task_that_also_waits_in_place() {
    model(3, || {
        let ((mut sender, mut receiver), task) = (Mailbox::default().open(), Arc::<Task>::default());
        let reminding = thread::spawn(move || {
            sender.remind().into_iter().for_each(Waker::wake);
            sender
        });
        if task.poll(&mut receiver) == Mail::Nothing {
            assert!(receiver.is_awaited_in_place());
            assert_eq!(task.wait(&mut receiver), Mail::Reminder);
        }
        drop(reminding.join().unwrap());
        assert_eq!(task.poll(&mut receiver), Mail::Sent);
        assert_eq!(take(receiver).1, None);
    });
}

#[test]
fn a_receiver_leaves_at_any_moment_and_all_is_dropped_once() {
    for sends in [false, true] {
        model(4, move || {
            let (drops, task) = (Drops::default(), Arc::<Task>::default());
            let ((mut sender, mut receiver), value) = (Mailbox::default().open(), drops.value(1));
            let sending = thread::spawn(move || {
                drop(sender.remind());
                if sends { sender.send(value) } else { drop((sender, value)) }
            });
            task.poll(&mut receiver);
            task.poll(&mut receiver);
            drop(receiver);
            sending.join().unwrap();
            assert_eq!((drops.count(), Arc::strong_count(&task)), (1, 1));
        });
    }
}
