//! The interface between a connection and the transport that carries it.

use std::time::Instant;

use bytes::Bytes;

use crate::{
    Error, ErrorKind, Result,
    event::poller::Edge,
    link::{
        core::{ConnCore, Unsent},
        io::Io,
    },
    plan::{FetchReply, PendingId},
    proto::{
        control,
        header::{FrameHeader, Kind},
    },
    shared::{
        connection::Outgoing,
        send::{Budget, Numbering},
    },
};

/// Carries the frames of one open connection. Opening is not part of this trait, because it differs too much between
/// transports.
///
/// The methods that have a body suit a transport without a socket, whose protocol has goodbyes.
pub(crate) trait Backend {
    /// Sends a frame ahead of the queue, which is empty. If the transport can't take it now, it stays in `out`.
    /// `more` says that others follow in this turn, and may be sent together with it at its end.
    fn send_now(&mut self, core: &mut ConnCore, io: &mut Io, out: &mut Option<Outgoing>, more: bool) -> Result<()>;
    /// Sends queued frames in order, as far as credit, buffers and the turn's budget allow.
    fn pump(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()>;
    /// Sends a control frame. It overtakes the send queue.
    fn control(&mut self, core: &mut ConnCore, io: &mut Io, header: FrameHeader, payload: &[u8]) -> Result<()>;
    /// How many data frames were sent, if none is under way. The goodbye tells the peer this number.
    fn all_sent(&self) -> Option<u32>;
    /// Fetches or refuses a body that the peer announced and the application postponed.
    fn fetch(&mut self, core: &mut ConnCore, io: &mut Io, id: PendingId, reply: FetchReply) -> Result<()>;
    /// Whether sending is blocked for lack of credit. The stall watchdog asks.
    fn waits_for_credit(&self) -> bool;
    /// Whether receiving is blocked because the pool's quota is used up. The stall watchdog asks.
    fn waits_for_pool(&self) -> bool;
    /// Releases everything at once. Operations in flight end with events later, or never.
    fn close(&mut self, core: &mut ConnCore, io: &mut Io);

    /// Does the same as [`send_now`](Self::send_now) for a small frame without a body, which it copies. Returns false if
    /// the transport can't take it now.
    fn send_small(&mut self, _core: &mut ConnCore, _io: &mut Io, _head: &[u8], _more: bool) -> Result<bool> {
        Ok(false)
    }
    /// What the transport has taken and not sent yet. The stall watchdog asks.
    fn unsent(&self) -> Unsent {
        Unsent::default()
    }
    /// Handles an edge of the connection's socket.
    fn on_socket(&mut self, _core: &mut ConnCore, _io: &mut Io, _edge: &Edge) -> Result<()> {
        Ok(())
    }
    /// Continues reading if something other than an empty socket stopped it: a turn's budget, the application, or the
    /// end of the handshake. Called in each turn in which the connection is ready.
    fn read_on(&mut self, _core: &mut ConnCore, _io: &mut Io) -> Result<()> {
        Ok(())
    }
    /// Whether a body waits for the application or for memory, so that nothing behind it is read. The peer's silence
    /// means nothing then.
    fn is_paused(&self) -> bool {
        false
    }
    /// Returns true if further data frames must wait until the application decides on a postponed body.
    fn waits_for_decision(&self) -> bool {
        self.is_paused()
    }
    /// The bytes of the postponed body that the link has paused at, if they can stay where they are while it reads on.
    fn lend(&mut self) -> Option<Bytes> {
        None
    }

    /// The error for a peer that closed its socket and had not said goodbye.
    fn lost(&self, _core: &ConnCore) -> Error {
        lost()
    }
    /// Whether the protocol has goodbyes. Otherwise, the end of the stream takes their place.
    fn has_goodbye(&self) -> bool {
        true
    }
    /// The application knows the end. Sends what the peer must still get, and nothing else. Called again after each
    /// event until the peer has closed.
    fn last_word(&mut self, _core: &mut ConnCore) {}
    /// Checks the transport's own deadlines.
    fn on_time(&mut self, _core: &mut ConnCore, _io: &mut Io) -> Result<()> {
        Ok(())
    }
    /// When to call [`on_time`](Self::on_time), if the transport has deadlines of its own.
    fn next_deadline(&self, _core: &ConnCore) -> Option<Instant> {
        None
    }
    /// Asks the peer for a sign of life.
    fn ping(&mut self, core: &mut ConnCore, io: &mut Io, id: u64) -> Result<()> {
        let header = core.proto.header(Kind::Ping, 0);
        self.control(core, io, header, &control::encode_ping(id))
    }
}

pub(crate) fn lost() -> Error {
    let text = "the peer's socket closed without a goodbye: it aborted the connection, or its process has ended";
    Error::new(ErrorKind::Reset, text)
}

/// What takes a connection's frames, one after another. [`send_queued`] fills it.
pub(crate) trait Outlet {
    /// Whether it can take another frame now. If not, an event will announce it.
    fn has_room(&mut self) -> Result<bool>;
    fn numbering(&mut self) -> &mut Numbering;
    /// Takes a frame, whose credit has been taken.
    fn put(&mut self, core: &mut ConnCore, io: &mut Io, out: Outgoing, len: u64) -> Result<()>;
}

/// Sends queued frames in order, as far as credit, the outlet and the turn's budget allow.
#[inline]
pub(crate) fn send_queued(outlet: &mut impl Outlet, core: &mut ConnCore, io: &mut Io) -> Result<()> {
    let mut budget = Budget::of(&core.shared);
    while outlet.has_room()? {
        if budget.is_spent() {
            core.make_ready(io);
            break;
        }
        let Some(out) = outlet.numbering().next(&mut core.queue, &core.shared)? else { break };
        let len = out.frame.len();
        budget.spend(len);
        if budget.bytes == 0 {
            // Such a turn is long, and all other connections wait for their edges.
            io.turns_to_poll = 0;
        }
        outlet.put(core, io, out, len)?;
    }
    Ok(())
}

/// Sends a frame ahead of the queue, which is empty, if the outlet has room and credit for it.
#[inline]
pub(crate) fn send_first(
    to: &mut impl Outlet,
    core: &mut ConnCore,
    io: &mut Io,
    out: &mut Option<Outgoing>,
) -> Result<()> {
    let (len, has_room) = (out.as_ref().map_or(0, |out| out.frame.len()), to.has_room()?);
    out.take_if(|_| has_room && to.numbering().admit(&core.shared, len))
        .map_or(Ok(()), |out| to.put(core, io, out, len))
}
