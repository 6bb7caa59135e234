//! Connects sockets to the addresses of a name.
//!
//! The addresses are tried in order. The next one starts when the previous one has failed or has taken a while, as RFC
//! 8305 recommends. So an address that drops all packets does not use up the whole time.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{setup::Cx, socket::Socket};
use crate::{
    Address, Error, ErrorKind, Result,
    error::ErrorExt,
    link::io::Io,
    shared::listener,
    tcp::{self, SocketOptions},
};

/// How long to wait for one address before trying the next one in parallel, as recommended by RFC 8305.
const STAGGER: Duration = Duration::from_millis(250);

/// A socket, and the address that it was dialled to.
pub(super) struct Attempt {
    pub(super) socket: Socket,
    pub(super) address: Option<SocketAddr>,
}

pub(super) struct Dialler {
    /// The remaining addresses, and when to try the next one.
    pub(super) more: VecDeque<SocketAddr>,
    pub(super) next_try: Instant,
    /// Sockets that are connecting.
    pub(super) attempts: Vec<Attempt>,
}

impl Dialler {
    /// Starts a connection to the next address that allows it, and then [polls](Self::poll).
    pub(super) fn try_next(&mut self, cx: &mut Cx<'_>) -> Result<Option<Attempt>> {
        loop {
            match self.start_next(cx) {
                Ok(attempt) => break self.attempts.push(attempt),
                Err(_) if !self.more.is_empty() => {}
                Err(error) if self.attempts.is_empty() => return Err(error),
                Err(_) => return Ok(None),
            }
        }
        // If little time is left, divide it among the addresses.
        let left = cx.setup.deadline.saturating_duration_since(cx.io.now);
        let share = left / u32::try_from(self.more.len() + 1).unwrap_or(u32::MAX);
        self.next_try = cx.io.after(share.min(STAGGER));
        self.poll(cx)
    }

    fn start_next(&mut self, cx: &mut Cx<'_>) -> Result<Attempt> {
        let (options, address) = (SocketOptions::default(), self.more.pop_front());
        let stream = match (&cx.setup.address, address) {
            (Address::Mem(name), _) => listener::find_mem(name)?.dial_mem()?,
            (Address::Unix(path) | Address::Shm(path), _) => tcp::dial_unix(path, &options)?,
            (_, Some(address)) => tcp::dial_tcp(address, &options, cx.core.config.sockets.as_deref())?,
            (_, None) => return Err(no_further_address()),
        };
        Ok(Attempt { socket: Socket::watch(cx.io, cx.core.key, stream)?, address })
    }

    /// Checks all sockets that are connecting. Returns the first one that has succeeded.
    pub(super) fn poll(&mut self, cx: &mut Cx<'_>) -> Result<Option<Attempt>> {
        let (mut index, mut failure) = (0, None);
        while let Some(attempt) = self.attempts.get(index) {
            match tcp::connected(&attempt.socket.stream) {
                Ok(tcp::Progress::Connecting) => index += 1,
                Ok(tcp::Progress::Connected) => {
                    let connected = self.attempts.remove(index);
                    self.postpone(cx.io);
                    return Ok(Some(connected));
                }
                Err(error) => {
                    let attempt = self.attempts.remove(index);
                    failure = Some(error.at(attempt.address));
                    attempt.socket.close(cx.io);
                }
            }
        }
        match failure {
            Some(_) if !self.more.is_empty() => self.try_next(cx),
            Some(error) if self.attempts.is_empty() => Err(error),
            _ => Ok(None),
        }
    }

    /// Gives a connected socket its time to get an answer. The addresses that were connecting may be dialled again after that.
    pub(super) fn postpone(&mut self, io: &mut Io) {
        self.more.extend(self.attempts.iter().filter_map(|attempt| attempt.address));
        self.close(io);
        self.next_try = io.after(STAGGER);
    }

    /// Closes all sockets that are connecting.
    pub(super) fn close(&mut self, io: &mut Io) {
        self.attempts.drain(..).for_each(|attempt| attempt.socket.close(io));
    }
}

pub(super) fn no_further_address() -> Error {
    Error::new(ErrorKind::Unreachable, "the name has no further address")
}
