//! Lets the application's socket connect more than once.

use std::{io, time::Duration};

use socket2::{SockAddr, Socket};
use ucrpc_transport::__private::os;

/// A socket, and how the application has set it up.
pub(super) struct Redial {
    socket: Socket,
    bound: SockAddr,
    options: Options,
    is_used: bool,
}

impl Redial {
    pub(super) fn new(socket: Socket) -> io::Result<Self> {
        Ok(Self { bound: socket.local_addr()?, options: Options::of(&socket), socket, is_used: false })
    }

    /// A duplicate of the socket, which is ready to connect. This ends its previous connection.
    pub(super) fn unconnected(&mut self) -> io::Result<Socket> {
        if std::mem::replace(&mut self.is_used, true) {
            match os::disconnect(&self.socket) {
                Ok(()) => self.reuse()?,
                Err(_) => self.replace()?,
            }
        }
        self.socket.try_clone()
    }

    fn reuse(&self) -> io::Result<()> {
        self.socket.take_error()?;
        // Linux forgets a port that it had chosen itself.
        if self.is_bound() {
            let _ = self.socket.bind(&self.bound);
        }
        Ok(())
    }

    fn replace(&mut self) -> io::Result<()> {
        // A reset frees the port at once.
        let _ = self.socket.set_linger(Some(Duration::ZERO));
        self.socket = os::stream_socket(self.bound.domain(), None)?;

        self.options.apply(&self.socket)?;
        if self.is_bound() {
            self.socket.bind(&self.bound)?;
        }
        Ok(())
    }

    fn is_bound(&self) -> bool {
        self.bound.as_socket().is_some_and(|bound| bound.port() != 0)
    }
}

/// The options that tokio's sockets have on all systems, except for those that every stream sets itself.
struct Options {
    keepalive: Option<bool>,
    reuse_address: Option<bool>,
    reuse_port: Option<bool>,
    send_buffer: Option<usize>,
    receive_buffer: Option<usize>,
    ttl: Option<u32>,
    tos: Option<u32>,
    traffic_class: Option<u32>,
}

impl Options {
    fn of(socket: &Socket) -> Self {
        Self {
            keepalive: socket.keepalive().ok(),
            reuse_address: socket.reuse_address().ok(),
            reuse_port: socket.reuse_port().ok(),
            send_buffer: socket.send_buffer_size().ok(),
            receive_buffer: socket.recv_buffer_size().ok(),
            ttl: socket.ttl_v4().ok(),
            tos: socket.tos_v4().ok(),
            traffic_class: socket.tclass_v6().ok(),
        }
    }

    /// Sets only what differs from the default, because the kernel stops tuning a buffer whose size was set.
    fn apply(&self, socket: &Socket) -> io::Result<()> {
        fn change<T: PartialEq>(
            from: Option<T>,
            to: Option<T>,
            set: impl FnOnce(T) -> io::Result<()>,
        ) -> io::Result<()> {
            if from == to { Ok(()) } else { to.map_or(Ok(()), set) }
        }

        let default = Self::of(socket);
        change(default.keepalive, self.keepalive, |is_on| socket.set_keepalive(is_on))?;
        change(default.reuse_address, self.reuse_address, |is_on| socket.set_reuse_address(is_on))?;
        change(default.reuse_port, self.reuse_port, |is_on| socket.set_reuse_port(is_on))?;
        change(default.send_buffer, self.send_buffer, |bytes| socket.set_send_buffer_size(bytes))?;
        change(default.receive_buffer, self.receive_buffer, |bytes| socket.set_recv_buffer_size(bytes))?;
        change(default.ttl, self.ttl, |ttl| socket.set_ttl_v4(ttl))?;
        change(default.tos, self.tos, |tos| socket.set_tos_v4(tos))?;
        change(default.traffic_class, self.traffic_class, |class| socket.set_tclass_v6(class))
    }
}
