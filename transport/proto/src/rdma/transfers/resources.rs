//! What the transport keeps in the records. The state machine never looks inside.

use std::collections::VecDeque;

pub trait Resources {
    /// Memory that the peer reads directly.
    type Exposed;
    /// The pieces of a list that have not been announced.
    type List;
    /// What happens with the peer's data once it has arrived.
    type Purpose;
    /// Data that is still at the peer.
    type Remote;
    /// Such data together with the memory for it.
    type Read;
    type Registration;
    /// The memory of a body that arrives in parts.
    type Assembly;
}

/// Records are large. If all of them leave from the front, the compiler copies them less often.
#[inline(never)]
pub(super) fn move_to_front<T>(records: &mut VecDeque<T>, at: usize) {
    if let Some(record) = records.remove(at) {
        records.push_front(record);
    }
}
