//! tonic's channel next to a tunnel. It exists only while calls need it, because its idle connection would cost the server a descriptor.

use tokio::runtime::Handle;
use tonic::transport::Channel;
use ucrpc_transport::__private::Mutex;

pub(super) struct Fallback {
    current: Mutex<Option<Channel>>,
    open_lazily: Box<dyn Fn() -> Channel + Send + Sync>,
    runtime: Handle,
}

impl Fallback {
    pub(super) fn new(current: Option<Channel>, open_lazily: impl Fn() -> Channel + Send + Sync + 'static) -> Self {
        Self { current: Mutex::new(current), open_lazily: Box::new(open_lazily), runtime: Handle::current() }
    }

    pub(super) fn channel(&self) -> Channel {
        let open = || {
            let _tasks = self.runtime.enter();
            (self.open_lazily)()
        };
        self.current.lock().get_or_insert_with(open).clone()
    }

    /// Closes the connection after its running calls.
    pub(super) fn close(&self) {
        self.current.lock().take();
    }
}
