//! Connects sockets to the addresses of a name.
//!
//! The addresses are tried in order. The next one starts when the previous one has failed or has taken a while, as RFC
//! 8305 recommends. So an address that drops all packets does not use up the whole time. An address that takes the
//! connection must also answer the hello: another program may listen there, or a load balancer without servers.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use crate::{
    Address, Error, ErrorKind, Result,
    event::poller::Key,
    link::{
        core::ConnCore,
        io::{Io, Source},
    },
    open::{Opening, Role, Stage, Step, mark, terms::local},
    proto::negotiate::Policy,
    shared::listener,
    tcp::{self, SocketOptions, Stream},
};

/// How long to wait for one address before trying the next one in parallel, as recommended by RFC 8305.
pub(super) const STAGGER: Duration = Duration::from_millis(250);

/// A socket that is connecting.
pub(crate) struct Attempt {
    stream: Arc<Stream>,
    source: Key,
    address: Option<SocketAddr>,
}

impl Attempt {
    fn end(self, io: &mut Io) {
        io.sources.remove(self.source);
        io.poller.remove(&*self.stream);
    }
}

impl Opening {
    /// Starts to dial.
    pub(crate) fn dial(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        core.config.tls.iter().try_for_each(|tls| tls.check_client(&self.address))?;
        if matches!(self.address, Address::UcxCm(_)) {
            return self.dial_cm(core, io);
        }
        if self.policy == Policy::UcxRequired {
            // If UCX is unavailable here, do not bother the peer.
            if let Err(reason) = &local(core, io, self.policy, None).ucx {
                return Err(crate::proto::negotiate::no_ucx(reason));
            }
        }
        self.stage = Stage::Connecting;
        self.try_next(core, io)
    }

    /// Dials the same listener again and asks for an endpoint number that is free here. This happens when both sides
    /// dial each other at once, or when one of them gave a connection up.
    pub(crate) fn dial_above(&mut self, core: &mut ConnCore, io: &mut Io, least: u16) -> Result<Step> {
        self.least_endpoint = Some(least);
        self.dial_again(core, io)
    }

    /// Dials the same listener again.
    pub(crate) fn dial_again(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        self.close(io);
        self.more.extend(self.current.take());
        self.more.rotate_right(usize::from(!self.more.is_empty()));
        self.dial(core, io)
    }

    /// Starts a connection to the next address that allows it.
    pub(crate) fn try_next(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        let options = SocketOptions::default();
        loop {
            let stream = match (&self.address, self.more.pop_front()) {
                (Address::Mem(name), _) => listener::find_mem(name)?.dial_mem().map(|stream| (stream, None)),
                (Address::Unix(path) | Address::Shm(path), _) => {
                    tcp::dial_unix(path, &options).map(|stream| (stream, None))
                }
                (_, Some(address)) => tcp::dial_tcp(address, &options, core.config.sockets.as_deref())
                    .map(|stream| (stream, Some(address))),
                (_, None) => Err(Error::new(ErrorKind::Unreachable, "the name has no further address")),
            };
            match stream.and_then(|(stream, address)| self.watch(core, io, stream, address)) {
                Ok(()) => break,
                Err(_) if !self.more.is_empty() => {}
                Err(error) if self.attempts.is_empty() => return Err(error),
                Err(_) => return Ok(Step::Wait),
            }
        }
        // If little time is left, divide it among the addresses.
        let left = self.deadline.saturating_duration_since(io.now);
        let share = left / u32::try_from(self.more.len() + 1).unwrap_or(u32::MAX);
        self.next_try = io.after(share.min(STAGGER));
        self.on_connecting(core, io)
    }

    fn watch(&mut self, core: &ConnCore, io: &mut Io, stream: Stream, address: Option<SocketAddr>) -> Result<()> {
        let source = io.sources.insert(Source::Socket(core.key));
        let stream = Arc::new(stream);
        if let Err(error) = io.poller.add(&*stream, source) {
            io.sources.remove(source);
            return Err(Error::from_io("watching the socket", &error));
        }
        self.attempts.push(Attempt { stream, source, address });
        Ok(())
    }

    /// Checks all sockets that are connecting. The first one that succeeds is used.
    pub(crate) fn on_connecting(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        let (mut index, mut failure) = (0, None);
        while let Some(attempt) = self.attempts.get(index) {
            match tcp::connected(&attempt.stream) {
                Ok(tcp::Progress::Connecting) => index += 1,
                Ok(tcp::Progress::Connected) => {
                    let Attempt { stream, source, address } = self.attempts.remove(index);
                    self.postpone_attempts(io);
                    self.next_try = io.after(STAGGER);
                    let marked = mark::write(core, &stream);
                    (self.stream, self.source, self.current) = (Some(stream), Some(source), address);
                    marked?;
                    return match core.config.tls.clone() {
                        Some(tls) => self.dial_tls(core, tls),
                        None => self.greet(core, io),
                    };
                }
                Err(error) => {
                    let attempt = self.attempts.remove(index);
                    failure = Some(error.at(attempt.address));
                    attempt.end(io);
                }
            }
        }
        match failure {
            Some(_) if !self.more.is_empty() => self.try_next(core, io),
            Some(error) if self.attempts.is_empty() => Err(error),
            _ => Ok(Step::Wait),
        }
    }

    /// Whether the socket with the key `source` is the only attempt left. If so, its failure ends the connection.
    pub(crate) fn is_its_only_socket(&self, source: Key) -> bool {
        self.source == Some(source) || matches!(&self.attempts[..], [only] if only.source == source)
    }

    /// Closes all sockets that are connecting.
    pub(crate) fn drop_attempts(&mut self, io: &mut Io) {
        self.attempts.drain(..).for_each(|attempt| attempt.end(io));
    }

    /// Closes all sockets that are connecting. Their addresses may be dialled again.
    pub(super) fn postpone_attempts(&mut self, io: &mut Io) {
        self.more.extend(self.attempts.iter().filter_map(|attempt| attempt.address));
        self.drop_attempts(io);
    }

    /// After a failure, tries the ways that are left: TCP instead of shared memory, other addresses, and the slow ones.
    pub(crate) fn recover(&mut self, core: &mut ConnCore, io: &mut Io, mut error: Error) -> Result<Step> {
        // A way may fail without using up an address, as when this side has no UCX. Each address has at most two ways.
        for _ in 0..=2 * (self.more.len() + self.slow.len()) {
            let may_go_on = self.is_unanswered() || (self.role == Role::Dial && matches!(self.stage, Stage::Cm { .. }));
            let left = self.more.len() + self.slow.len();
            let next = if self.tcp_socket.is_some() {
                self.stay_on_tcp(core, io, &error)
            } else if may_go_on && left > 0 && io.now < self.deadline {
                self.dial_next(core, io, error)
            } else {
                break;
            };
            match next {
                Ok(step) => return Ok(step),
                Err(next) => error = next,
            }
        }
        Err(self.explain(error))
    }

    fn dial_next(&mut self, core: &mut ConnCore, io: &mut Io, error: Error) -> Result<Step> {
        if !matches!(self.stage, Stage::Connecting) {
            self.failure.get_or_insert(error.at(self.current.take()));
        }
        self.close_socket(io);
        if !self.more.is_empty() {
            return self.dial(core, io);
        }
        self.resume_slow(io, 0);
        self.on_edge(core, io)
    }

    /// The peer has had its time to begin. A client that says nothing may speak another protocol.
    pub(crate) fn on_silence(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        match (self.role, &self.stage) {
            (Role::Accept, _) => self.on_bytes(core, io),
            (Role::Dial, Stage::Greeting) => {
                Err(Error::new(ErrorKind::TimedOut, "the server did not answer the hello"))
            }
            (Role::Dial, _) => Ok(Step::Wait),
        }
    }

    /// The error of the whole opening. The first address that took the connection says more than one that nobody listens on.
    fn explain(&mut self, error: Error) -> Error {
        self.failure.take().unwrap_or_else(|| error.at(self.current.filter(|_| self.role == Role::Dial)))
    }
}
