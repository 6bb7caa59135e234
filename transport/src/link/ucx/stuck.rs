//! Exchanges the reports that tell a stuck transfer from a slow one, and the two messages with which a client leaves it.
//! `proto/channel/outage/transfer.rs` has the rules.

use crate::{
    Error, ErrorKind, Result,
    link::{Backend, core::ConnCore, io::Io, receive, ucx::UcxLink},
    proto::{
        connection::UNASKED,
        control,
        header::Kind,
        hello::Message,
        outage::transfer::{Activity, Finding, LEAVE, LEFT, Report, Sample},
    },
    shared::peer::Leave,
};

/// The error of a connection that has left a stuck transfer.
pub fn error() -> Error {
    Error::new(ErrorKind::TimedOut, "the peer's process runs, but a transfer over rdma is stuck")
}

impl UcxLink {
    /// Sends a PING on the control socket, and a report if the connection's protocol could leave a stuck transfer.
    pub(super) fn ping_on_socket(&mut self, core: &ConnCore, io: &mut Io, id: u64) -> Result<()> {
        self.say(&Message::Ping(id))?;
        if !self.has_card || !core.shared.peer.watches_transfers() {
            return Ok(());
        }

        let (now, sampler) = (io.now, self.sampler(io));
        self.watch.ask(now, sampler).map_or(Ok(()), |report| self.say(&Message::Ping(report.to_question())))
    }

    pub(super) fn on_socket_ping(&mut self, core: &mut ConnCore, io: &mut Io, id: u64) -> Result<()> {
        if id == LEAVE && core.is_accepted {
            core.shared.peer.advance(Leave::Asked);
            core.wake_task();
            return Ok(());
        }

        let Some(theirs) = Report::of_question(id).filter(|_| self.has_card) else {
            return self.say(&Message::Pong(id));
        };

        let (now, sampler) = (io.now, self.sampler(io));
        let Some(ours) = self.watch.answer(now, sampler) else { return Ok(()) };
        // A server does not learn the verdict, so it expects the client to leave from now on.
        core.shared.peer.publish_stuck(ours.is_suspect_with(theirs));
        if ours.is_suspect_with(theirs) {
            self.send_heartbeat(core, io)?;
        }
        self.say(&Message::Pong(ours.to_answer()))
    }

    pub(super) fn on_socket_pong(&mut self, core: &mut ConnCore, io: &mut Io, id: u64) -> Result<()> {
        if id == LEFT && !core.is_accepted {
            // A server that nobody has asked is closing the socket, which gives the usual error.
            let was_asked = core.shared.peer.advance(Leave::Confirmed) == Leave::Asked;
            return if was_asked { Err(error()) } else { Ok(()) };
        }

        let Some(theirs) = Report::of_answer(id) else {
            return receive::control(core, io, self, (Kind::Pong, 0), &control::encode_ping(id));
        };

        let finding = self.watch.on_answer(theirs, core.config.keepalive.unwrap_or_default(), io.now);
        core.publish_stuck(finding == Finding::Stuck);
        if finding == Finding::Suspect { self.send_heartbeat(core, io) } else { Ok(()) }
    }

    /// Sends the client's question, or the server's answer.
    #[cold]
    pub(super) fn announce_leave(&mut self, core: &ConnCore) -> Result<()> {
        self.say(&if core.is_accepted { Message::Pong(LEFT) } else { Message::Ping(LEAVE) })
    }

    /// A server's own keepalive deadline passes at about the time at which its client leaves, so the question may cross the close.
    /// The server starts no more requests of a connection that ends while it is stuck, and says so without being asked.
    pub(super) fn confirm_at_close(&mut self, core: &ConnCore) {
        let peer = &core.shared.peer;
        let may_be_asked = match peer.leave_state() {
            Leave::Impossible => false,
            Leave::Possible => peer.is_stuck(),
            Leave::Asked | Leave::Confirmed => true,
        };
        if core.is_accepted && may_be_asked {
            _ = self.announce_leave(core);
        }
    }

    fn send_heartbeat(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        let header = core.proto.header(Kind::Pong, 0);
        self.control(core, io, header, &control::encode_ping(UNASKED))
    }

    /// Asking the card costs a request, so that waits until a report is due.
    fn sampler<'a>(&self, io: &'a mut Io) -> impl FnOnce() -> Sample + use<'a> {
        let eager = self.transfers.outbound.longest_eager().min(self.numbering.proto.in_flight_bytes());
        let longest = eager.max(self.longest_read as u64);
        let reads = self.transfers.inbound.ended();
        let ep = self.ep;
        move || {
            let Some(engine) = io.engine_of(ep) else { return Sample::default() };
            let activity = Activity { reads, arrivals: engine.arrivals, empty_polls: engine.empty_polls };
            Sample { activity, is_acknowledged: engine.worker.is_acknowledged(ep), longest }
        }
    }
}

impl ConnCore {
    #[cold]
    pub(super) fn publish_stuck(&self, is_stuck: bool) {
        if self.shared.peer.publish_stuck(is_stuck) && !self.is_accepted {
            let text = if is_stuck { "a transfer over rdma is stuck" } else { "the transfer is no longer stuck" };
            log!(info, peer = self.remote(), connection = ?self.key, "{text}");
            self.wake_task();
        }
    }
}
