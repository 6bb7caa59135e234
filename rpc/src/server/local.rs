//! What all servers on one dispatcher share. It is apart from the [load](crate::load), because a thread-local with a destructor
//! costs a check at each use.

use std::cell::RefCell;
use std::sync::Arc;

use ucrpc_transport::__private::BlockingPool;

use super::overload::Executor;
use super::turn_queue::TurnQueue;

pub(super) struct Local {
    pub(super) executor: Arc<Executor>,
    /// It exists for as long as the task that serves it.
    pub(super) turns: RefCell<Option<TurnQueue>>,
    /// Decompresses large requests.
    pub(super) unpacker: BlockingPool,
}

thread_local! {
    pub(super) static LOCAL: Local = Local {
        executor: Executor::new(1),
        turns: RefCell::new(None),
        unpacker: BlockingPool::with_one_thread("ucrpc-unpack"),
    };
}
