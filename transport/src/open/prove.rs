//! Opens a connection over UCX after both sides have agreed on it. Makes the endpoints, tests the path in both
//! directions, and falls back to TCP if that fails.

use crate::{
    Error, ErrorKind, FallbackReason, Result,
    link::{
        Link,
        core::ConnCore,
        io::Io,
        ucx::pairing::NoEndpoint,
        ucx::workers::Broken,
        ucx::{self, UcxLink},
    },
    open::{NO_TOKEN, Opened, Opening, Role, Stage, Step, terms::Terms},
    proto::{
        header::{FrameHeader, Kind, MAX_HEADER},
        hello::{Fallback, Message, Ready, Response, UcxInfo},
        negotiate::{self, Policy},
    },
    shared::{
        info::{ConnectionInfo, Transport},
        send::Numbering,
    },
    ucx::{EndpointId, WorkerId, usable_address},
};

impl Opening {
    pub(crate) fn prove(&mut self, core: &ConnCore, io: &mut Io, ep: EndpointId, terms: Terms) -> Result<Step> {
        let deadline = io.after(core.config.prove_timeout);
        self.stage = Stage::Proving { ep, terms, deadline, started: io.now, proved: false };
        match send_proof(io, ep, terms, Kind::Prove) {
            Ok(()) => Ok(Step::Wait),
            Err(error) => self.on_ucx_failed(io, &error),
        }
    }

    /// The UCX worker that the peer knows was retired. Over shared memory, nothing may arrive there any more.
    pub(crate) fn on_retired(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        match (self.role, &self.stage) {
            (Role::Dial, Stage::Shown(_) | Stage::Proving { .. }) => {
                // The next worker counts its endpoints separately.
                (self.engine, self.least_endpoint) = (None, None);
                self.dial_again(core, io)
            }
            (Role::Accept, Stage::Proving { terms, ep, .. }) if io.may_be_over_memory(*ep) => {
                let terms = *terms;
                self.give_up_ucx(
                    io,
                    terms,
                    FallbackReason::Failed("the ucx worker was replaced meanwhile: connect again".into()),
                )
            }
            _ => Ok(Step::Wait),
        }
    }

    /// Handles a broken endpoint, or a PROVE or PROVED that can't be sent.
    pub(crate) fn on_ucx_failed(&mut self, io: &mut Io, error: &Error) -> Result<Step> {
        if let Stage::Cm { .. } = self.stage {
            return Err(self.on_cm_failed(error));
        }
        let Stage::Proving { terms, .. } = self.stage else { return Ok(Step::Wait) };
        self.give_up_ucx(io, terms, unusable(error))
    }

    /// Gives UCX up and tells the peer, which will do the same. Fails if the address demands UCX.
    pub(crate) fn give_up_ucx(&mut self, io: &mut Io, terms: Terms, reason: FallbackReason) -> Result<Step> {
        self.close_endpoint(io);
        self.engine = None;
        if self.policy == Policy::UcxRequired {
            return Err(negotiate::no_ucx(&reason));
        }
        let (code, text) = negotiate::to_wire(&reason);
        self.say(&Message::Fallback(Fallback { code, text }))?;
        self.stage = Stage::FallingBack { terms, reason };
        Ok(Step::Wait)
    }

    pub(crate) fn on_fallback(&mut self, core: &mut ConnCore, io: &mut Io, fallback: &Fallback) -> Result<Step> {
        let theirs = negotiate::from_wire(fallback.code, &fallback.text);
        match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::FallingBack { terms, reason } => Ok(self.open_stream(core, None, Some(terms), Some(reason))),
            stage @ Stage::Proving { terms, .. } => {
                self.stage = stage;
                self.give_up_ucx(io, terms, theirs.clone())?;
                Ok(self.open_stream(core, None, Some(terms), Some(theirs)))
            }
            stage => {
                self.stage = stage;
                Err(Error::new(ErrorKind::Protocol, "a fallback without an agreement on ucx"))
            }
        }
    }

    /// The endpoint that is being tested.
    pub(crate) fn endpoint(&self) -> Option<EndpointId> {
        match self.stage {
            Stage::Proving { ep, .. } | Stage::Cm { ep, .. } => Some(ep),
            _ => None,
        }
    }

    pub(crate) fn close_endpoint(&mut self, io: &mut Io) {
        // It may already be closed.
        if let Some(ep) = self.endpoint().filter(|ep| io.owner_of(*ep).is_some()) {
            let broken = if io.may_be_over_memory(ep) { Broken::Perhaps } else { Broken::No };
            io.close_endpoint(ep, broken);
        }
    }

    /// Handles a message that arrived over UCX.
    pub(crate) fn on_proof(&mut self, core: &mut ConnCore, io: &mut Io, kind: Kind) -> Result<Step> {
        let Stage::Proving { ep, terms, ref mut proved, .. } = self.stage else {
            // This side has given UCX up meanwhile, so late messages no longer matter.
            return Ok(Step::Wait);
        };
        *proved |= kind == Kind::Prove;
        match (self.role, kind) {
            (Role::Accept, Kind::Prove) => match send_proof(io, ep, terms, Kind::Proved) {
                Ok(()) => Ok(Step::Wait),
                Err(error) => self.on_ucx_failed(io, &error),
            },
            (Role::Dial, Kind::Proved) => {
                self.say(&Message::Ready(Ready))?;
                Ok(self.open_ucx(core, io, false))
            }
            (Role::Accept, kind) if kind != Kind::Proved => Ok(self.open_ucx(core, io, true)),
            (_, kind) => Err(Error::new(ErrorKind::Protocol, format!("unexpected {kind:?} message in the handshake"))),
        }
    }

    pub(crate) fn open_ucx(&mut self, core: &ConnCore, io: &mut Io, ready_due: bool) -> Step {
        let Stage::Proving { ep, terms, .. } = std::mem::replace(&mut self.stage, Stage::Done) else {
            return Step::Wait;
        };
        let tls = self.tls_info();
        let (Some(stream), Some(source)) = (self.stream.take(), self.source.take()) else { return Step::Wait };
        let lanes = io.worker_of(ep).map_or_else(String::new, |worker| worker.endpoint_info(ep));
        let numbering = Numbering::new(terms.key, Some(terms.credit));
        let from = core.config.rendezvous_from.unwrap_or_else(|| ucx::rendezvous_from(&lanes));
        let (peer, here) = stream.addresses();
        let inbox = std::mem::take(&mut self.inbox);
        let path = ucx::Path::new(&lanes, from, terms.supported_features);
        let mut link = UcxLink::new(ep, stream, source, inbox, numbering, path);
        link.ready_due = ready_due;
        let info = ConnectionInfo {
            transport: Transport::Ucx(lanes),
            fallback_reason: None,
            faster_possible: false,
            peer,
            process: None,
            tls,
            local: here,
            max_message: terms.max_message,
            max_head: terms.max_head,
            framing: None,
        };
        let peer_interval = terms.interval();
        let link = Link::Ucx(Box::new(link));
        Step::Open(Box::new(Opened { link, info, native: true, peer: terms.key, peer_interval }))
    }
}

/// Makes the dialling side's endpoint: from the worker that the server knows to the worker that the server described.
pub(crate) fn connect(
    core: &ConnCore,
    io: &mut Io,
    engine: Option<WorkerId>,
    info: &UcxInfo,
    number: Option<u16>,
) -> Result<EndpointId, NoEndpoint> {
    let failed = |reason: FallbackReason| Error::new(ErrorKind::NoUcx, reason.to_string());
    let gone = || failed(FallbackReason::Failed("the ucx worker has ended meanwhile: connect again".into()));
    let engine = engine.and_then(|id| io.engine(id)).ok_or_else(gone)?;
    let address = usable_address(engine.worker.address(), &info.worker_address, &info.settings);
    let ep = engine.pairing.dial(&mut engine.worker, &address, number)?;
    io.own_endpoint(ep, core.key);
    Ok(ep)
}

/// Makes the accepting side's endpoint to a client's worker. Returns it with its number.
pub(crate) fn connect_back(
    core: &ConnCore,
    io: &mut Io,
    worker: WorkerId,
    client: &Response,
) -> Result<(EndpointId, u16), FallbackReason> {
    let engine = io.engine(worker).ok_or_else(|| unusable(&ucx::workers::gone()))?;
    let address = usable_address(engine.worker.address(), &client.ucx.worker_address, &client.ucx.settings);
    let made = engine.pairing.accept(&mut engine.worker, &address, client.least_endpoint);
    let (ep, number) = made.map_err(|error| unusable(&error))?;
    io.own_endpoint(ep, core.key);
    Ok((ep, number))
}

pub(crate) fn unusable(error: &Error) -> FallbackReason {
    match error.kind() {
        ErrorKind::Unreachable => FallbackReason::Unreachable(error.text().to_owned().into()),
        _ => FallbackReason::Failed(error.to_string().into()),
    }
}

fn send_proof(io: &mut Io, ep: EndpointId, terms: Terms, kind: Kind) -> Result<()> {
    let header = FrameHeader::new(kind, terms.key.index, terms.key.generation, 0);
    let mut bytes = [0; MAX_HEADER];
    let len = header.encode(&mut bytes);
    let Some(worker) = io.worker_of(ep) else { return Err(ucx::workers::gone()) };
    // No need to track the completion: the peer's answer confirms the arrival.
    worker.prove(ep, &bytes[..len], NO_TOKEN)
}
