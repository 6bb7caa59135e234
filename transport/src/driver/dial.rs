//! Connections that the application opens.

use std::{collections::VecDeque, net::SocketAddr};

use crate::{
    Address, Error, ErrorKind,
    driver::{
        conn::{Conn, State},
        core::Core,
    },
    event::poller::Key,
    link::core::ConnCore,
    open::{Opening, Role},
    proto::negotiate::Policy,
    shared::{connection::DriverHalf, placed::Placed, poor},
};

/// The UCX policy for an address that is dialled.
pub(crate) fn policy(address: &Address) -> Policy {
    match address {
        Address::Ucx(_) => Policy::UcxRequired,
        Address::Auto(_) => Policy::Auto,
        _ => Policy::TcpOnly,
    }
}

impl Core {
    /// Opens a connection.
    pub(crate) fn connect(&mut self, half: DriverHalf, address: Address, resolved: Vec<SocketAddr>) {
        if self.conns.len() >= self.io.shared.config.max_connections {
            let text = format!(
                "the dispatcher has reached its limit of {} connections: raise `max_connections`",
                self.conns.len()
            );
            return half.shared.finish(Error::new(ErrorKind::Limit, text));
        }
        let deadline = self.io.after(half.config.connect_timeout);
        let mut opening = Opening::new(Role::Dial, address.clone(), policy(&address), deadline);
        opening.more = VecDeque::from(resolved);
        poor::last(&mut opening.more);
        let key = self.adopt(half, opening);
        self.opening_step(key, Opening::dial);
    }

    /// Adds a connection to the table.
    pub(crate) fn adopt(&mut self, half: DriverHalf, opening: Opening) -> Key {
        let mut core = ConnCore::new(half, self.io.now);
        core.placed = Placed::new(&self.io.shared.staying, None);
        self.io.handshakes += 1;
        let key = self.conns.insert(Conn { core, state: State::Opening(Box::new(opening)) });
        // At once, so that whoever gets the connection finds it in the statistics.
        self.io.shared.counters.connections.set(self.conns.len() as u64);
        if let Some(conn) = self.conns.get_mut(key) {
            conn.core.key = key;
            conn.core.shared.set_key(key);
            // The application may have asked to close before the connection had a key; see `Shared::announce`.
            std::sync::atomic::fence(std::sync::atomic::Ordering::SeqCst);
            conn.core.make_ready(&mut self.io);
            let shared = conn.core.shared.clone();
            self.add_pipes(&shared);
        }
        key
    }
}

#[cfg(test)]
mod tests {
    use std::{
        net::TcpListener,
        task::Poll,
        time::{Duration, Instant},
    };

    use crate::{ConnectionConfig, DispatcherConfig, LocalDispatcher, driver::conn::State, open::Stage};

    #[test]
    fn a_timeout_counts_from_its_start_although_the_turn_was_held_up() {
        let local = LocalDispatcher::new(DispatcherConfig::default().ucx(false)).expect("a dispatcher");
        let io = &mut local.runner().parts().1.borrow_mut().io;
        let (start, timeout) = (Instant::now(), Duration::from_millis(200));
        io.now = start - timeout;
        assert!(io.after(timeout) >= start + timeout);
    }

    #[test]
    fn only_a_server_that_says_nothing_is_given_up_early() {
        let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = format!("auto://{}", silent.local_addr().expect("bound"));
        let local = LocalDispatcher::new(DispatcherConfig::default().ucx(false)).expect("a dispatcher");
        let (core, on) = (local.runner().parts().1, local.handle());
        let config = ConnectionConfig::default()
            .connect_timeout(Duration::from_millis(500))
            .answer_timeout(Duration::from_millis(20));
        let error = local.block_on(on.connect(&*address, config.clone())).expect_err("nobody answers");
        assert!(error.to_string().contains("did not answer the hello"), "{error}");

        // This one seems to have answered as soon as the hello was sent. Starting UCX may take it longer.
        let mut connecting = Box::pin(on.connect(&*address, config.clone()));
        let error = local.block_on(async {
            std::future::poll_fn(|cx| {
                // On a busy machine, the time for an answer may be over before this task runs again.
                if connecting.as_mut().poll(cx).is_ready() {
                    connecting.set(on.connect(&*address, config.clone()));
                }
                let mut core = core.borrow_mut();
                let keys = core.conns.keys();
                let greets = |key: &crate::event::poller::Key| {
                    let Some(State::Opening(opening)) = core.conns.get_mut(*key).map(|conn| &mut conn.state) else {
                        return false;
                    };
                    let greets = matches!(opening.stage, Stage::Greeting) && opening.plain_at.is_some();
                    if greets {
                        opening.stage = Stage::Done;
                    }
                    greets
                };
                if keys.iter().any(greets) {
                    return Poll::Ready(());
                }
                cx.waker().wake_by_ref();
                Poll::Pending
            })
            .await;
            connecting.await.expect_err("nothing follows")
        });
        assert!(error.to_string().contains("took longer than 500 ms"), "{error}");
    }
}
