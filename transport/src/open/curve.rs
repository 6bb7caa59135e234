//! Opens `ucx+cm://` connections, with the two hello messages of Curve's protocol.

use std::{net::SocketAddr, task::Poll};

use crate::{
    Error, ErrorKind, Result,
    config::Lanes,
    event::poller::Key,
    link::{Link, core::ConnCore, curve::CmLink, io::Io, ucx},
    open::{NO_TOKEN, Opened, Opening, Role, Stage, Step},
    proto::{
        curve::{self, Features, Header},
        negotiate,
    },
    shared::info::{ConnectionInfo, Transport},
    ucx::EndpointId,
};

/// The number of the first message, for both sides.
const FIRST: u64 = 0;

impl Opening {
    /// Dials the next address through UCX.
    pub(crate) fn dial_cm(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        let Poll::Ready(worker) = io.worker_for_new(Lanes::All) else {
            self.stage = Stage::StartingCm;
            return Ok(Step::Wait);
        };
        let worker = worker.map_err(|reason| negotiate::no_ucx(&reason))?;
        let Some(address) = self.more.pop_front() else {
            return Err(Error::new(ErrorKind::Unreachable, "the name has no further address"));
        };
        let said = worker.connect_cm(address).and_then(|ep| {
            io.own_endpoint(ep, core.key);
            self.stage = Stage::Cm { ep, peer: Some(address) };
            greet(io, ep, curve::Command::Hello)
        });
        said.map(|()| Step::Wait).map_err(|error| failed(Role::Dial, &error))
    }

    /// Handles the peer's first message, which should be its hello.
    pub(crate) fn on_cm_message(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        header: &[u8],
        data: &[u8],
    ) -> Result<Step> {
        let Stage::Cm { ep, peer } = self.stage else { return Ok(Step::Wait) };
        match self.greeted(io, ep, header, data) {
            Ok(sn) => {
                self.stage = Stage::Done;
                Ok(Step::Open(Box::new(opened(core, io, ep, peer, sn))))
            }
            Err(error) => {
                // The peer has answered, so another of its addresses would not help.
                self.close_endpoint(io);
                self.stage = Stage::Done;
                Err(error)
            }
        }
    }

    fn greeted(&self, io: &mut Io, ep: EndpointId, header: &[u8], data: &[u8]) -> Result<u64> {
        let header = Header::decode(header)?;
        let expected = match self.role {
            Role::Dial => curve::Command::HelloReply,
            Role::Accept => curve::Command::Hello,
        };
        if header.command != expected {
            let text = format!("a {:?} message came instead of {expected:?}", header.command);
            return Err(Error::new(ErrorKind::Protocol, text));
        }
        let features = Features::decode(&data[header.content(data.len())?..])?;
        if self.role == Role::Accept {
            // Answer even if the features turn out to be incompatible, so that the peer learns the reason.
            greet(io, ep, curve::Command::HelloReply)?;
        }
        Features::OURS.agree(&features).map_err(|error| Error::new(ErrorKind::Version, error.to_string()))?;
        Ok(header.sn)
    }

    /// Explains an error that UCX reported for the endpoint.
    pub(crate) fn on_cm_failed(&self, error: &Error) -> Error {
        failed(self.role, error)
    }
}

/// Explains why connecting failed.
fn failed(role: Role, error: &Error) -> Error {
    let (kind, why) = match (role, error.kind()) {
        (Role::Accept, kind) => (kind, "the client left during the handshake"),
        (Role::Dial, ErrorKind::Reset | ErrorKind::Refused | ErrorKind::TimedOut) => {
            (ErrorKind::Refused, "nobody listens there with ucx, or the listener is full")
        }
        (Role::Dial, kind) => (kind, "ucx cannot connect"),
    };
    let wrapped = Error::new(kind, format!("{why} ({})", error.text()));
    error.ucx_status().map_or(wrapped.clone(), |status| wrapped.with_ucx(status))
}

fn greet(io: &mut Io, ep: EndpointId, command: curve::Command) -> Result<()> {
    let header = Header::new(command, FIRST).encode();
    let Some(worker) = io.worker_of(ep) else { return Err(ucx::workers::gone()) };
    // No need to track the completion: the peer's answer, or the open connection, confirms the arrival.
    worker.send_copy(ep, &header, [&Features::OURS.encode(), &[]], NO_TOKEN).map(drop)
}

fn opened(core: &ConnCore, io: &mut Io, ep: EndpointId, peer: Option<SocketAddr>, sn: u64) -> Opened {
    let lanes = io.worker_of(ep).map_or_else(String::new, |worker| worker.endpoint_info(ep));
    let from = core.config.rendezvous_from.unwrap_or_else(|| ucx::rendezvous_from(&lanes));
    let link = CmLink::new(ep, FIRST + 1, sn.wrapping_add(1), from);
    let max_message = core.config.max_message;
    let info = ConnectionInfo {
        transport: Transport::Ucx(lanes),
        fallback_reason: None,
        faster_possible: false,
        peer,
        process: None,
        tls: None,
        local: None,
        // The peer does not announce its limits. This protocol does not separate head and body.
        max_message,
        max_head: u32::try_from(max_message).unwrap_or(u32::MAX),
        framing: Some(core.config.framers.first().map_or("curve", |framer| framer.name())),
    };
    let none = Key { index: 0, generation: 0 };
    Opened { link: Link::Cm(Box::new(link)), info, native: false, peer: none, peer_interval: None }
}
