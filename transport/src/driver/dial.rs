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
    shared::{connection::DriverHalf, failed_addresses, placed::Placed},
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
        if self.is_full() {
            let text = format!(
                "the dispatcher has reached its limit of {} connections: raise `max_connections`",
                self.conns.len()
            );
            return half.shared.finish(Error::new(ErrorKind::Limit, text));
        }
        let deadline = self.io.after(half.config.connect_timeout);
        let (policy, mut addresses) = (policy(&address), VecDeque::from(resolved));
        failed_addresses::last(&mut addresses);
        let opening = Opening::new(Role::Dial, address, policy, deadline, addresses);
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
        io::{Read, Write},
        net::TcpListener,
        time::{Duration, Instant},
    };

    use crate::{
        ConnectionConfig, DispatcherConfig, LocalDispatcher,
        proto::hello::{self, Message},
    };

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
        let local =
            LocalDispatcher::new(DispatcherConfig::default().ucx(false).shared_memory(true)).expect("a dispatcher");
        let error_after = |answer: Vec<u8>, timeout: Duration| {
            let config =
                ConnectionConfig::default().connect_timeout(timeout).answer_timeout(Duration::from_millis(100));
            let server = TcpListener::bind("127.0.0.1:0").expect("a port");
            let address = format!("auto://{}", server.local_addr().expect("bound"));
            std::thread::spawn(move || {
                let (mut socket, _) = server.accept()?;
                socket.write_all(&answer)?;
                socket.read_to_end(&mut Vec::new())
            });
            local.block_on(local.handle().connect(&*address, config)).expect_err("nothing follows").to_string()
        };
        let is_early = |error: &String| error.contains("did not answer the hello");
        assert!(is_early(&error_after(Vec::new(), Duration::from_secs(60))));

        // The client declines an invitation that leads nowhere, and waits. On a busy machine, even that answer may come too late.
        let invite = || hello::encode(&Message::ShmInvite([7; hello::INVITE]));
        let mut errors = (0..50).map(|_| error_after(invite(), Duration::from_millis(500)));
        let error = errors.find(|error| !is_early(error)).expect("an answer counts");
        assert!(error.contains("took longer than 500 ms"), "{error}");
    }
}
