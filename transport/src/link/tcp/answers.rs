//! Notices that the peer of an application's socket has disappeared. The kernel's keepalive does so only while no data is under way,
//! and for data it tries for a quarter of an hour.

use std::{io, os::fd::BorrowedFd, time::Instant};

use socket2::SockRef;

use crate::{
    Keepalive, Result,
    os::{self, TcpInfo},
    proto::outage::{Acknowledgements, Answers},
    tcp,
};

/// Watches the peer of a TCP socket that the application has [taken](crate::Connection::take_socket).
#[derive(Debug, Default)]
pub struct SocketWatch(Answers, Option<Keepalive>);

impl SocketWatch {
    /// Turns the kernel's keepalive on or off.
    pub fn new(socket: BorrowedFd<'_>, keepalive: Option<Keepalive>) -> io::Result<Self> {
        let (socket, keepalive) = (SockRef::from(&socket), keepalive.filter(|keepalive| !keepalive.interval.is_zero()));
        match &keepalive {
            Some(keepalive) => tcp::set_keepalive(&socket, keepalive)?,
            None => {
                os::limit_retransmissions(&socket, None);
                socket.set_keepalive(false)?;
            }
        }
        Ok(Self(Answers::new(keepalive, Instant::now()), keepalive))
    }

    /// Fails if the peer has not acknowledged data for too long. Call it at least once in each interval.
    pub fn check(&mut self, socket: BorrowedFd<'_>, now: Instant) -> Result<()> {
        let Some(keepalive) = self.1.filter(|_| self.0.is_due(now)) else { return Ok(()) };
        let acks = Acknowledgements { owed: TcpInfo::of(&socket).unanswered(), ..Acknowledgements::default() };
        self.0.judge(acks, keepalive, now).map(drop)
    }
}
