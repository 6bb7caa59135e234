//! Lets a thread write a batch of small frames to the connections of other dispatchers, which then need not wake up.

use std::sync::atomic::Ordering::Relaxed;

use super::Sender;
use crate::shared::{connection::Copied, tasks::is_current};

/// The most connections that one batch writes itself. Each takes a system call, so further ones are left to their dispatchers, which
/// write in parallel.
const MAX_CONNECTIONS: usize = 4;

/// Collects small frames in the sending halves of their connections, and writes them when it is dropped.
///
/// The frames of other threads wait behind these, so nothing that may block must run while a batch exists.
#[derive(Debug, Default)]
pub struct WriteBatch {
    unwritten: [Option<Sender>; MAX_CONNECTIONS],
}

impl WriteBatch {
    /// Does what [`Sender::send_small`] does for a frame that others follow.
    #[inline]
    pub fn send_small(&mut self, sender: &Sender, head: &[u8]) -> bool {
        let shared = sender.shared();
        let fits = (1..=shared.max_direct_copy.load(Relaxed) as usize).contains(&head.len());
        // A dispatcher's own turn ends with a write anyway.
        let is_foreign = !is_current(shared.dispatcher.id) && !shared.dispatcher.is_left_behind();
        let free = self.unwritten.iter_mut().find(|slot| slot.is_none());
        let (Some(direct), Some(free)) = (shared.direct.get().filter(|_| fits && is_foreign), free) else {
            return sender.send_small(head, true);
        };

        match direct.copy(shared, head, true) {
            Copied::No => return false,
            Copied::Yes => {}
            Copied::First => *free = Some(sender.clone()),
        }
        true
    }
}

impl Drop for WriteBatch {
    fn drop(&mut self) {
        for shared in self.unwritten.iter().flatten().map(Sender::shared) {
            if !shared.direct.get().is_some_and(|direct| direct.write_copied(shared)) {
                shared.announce();
            }
        }
    }
}
