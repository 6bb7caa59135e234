//! What all servers on one dispatcher share. It is apart from the [load](crate::load), because a thread-local with a destructor
//! costs a check at each use.

use std::cell::RefCell;
use std::sync::Arc;

use ucrpc_transport::__private::BlockingPool;

use super::turn_queue::TurnQueue;
use crate::server::admission::overload::Executor;

pub(in crate::server) struct Local {
    pub(in crate::server) executor: Arc<Executor>,
    /// It exists for as long as the task that serves it.
    pub(in crate::server) turns: RefCell<Option<TurnQueue>>,
    /// Decompresses large requests.
    pub(in crate::server) unpacker: BlockingPool,
}

thread_local! {
    pub(in crate::server) static LOCAL: Local = Local {
        executor: Executor::new(1),
        turns: RefCell::new(None),
        unpacker: BlockingPool::with_one_thread("ucrpc-unpack"),
    };
}
