//! Sends and receives the probes of one attempt.

use bytes::Bytes;

use super::event::Arrival;
use crate::{
    Error, ErrorKind, RecvBuf, Result,
    link::{io::Io, ucx::workers::gone},
    memory::{Pool, PoolBuf},
    open::terms::Terms,
    proto::rails::probe::{Probe, Step},
    ucx::{EndpointId, NO_TOKEN, Payload},
};

pub(super) struct PathValidator {
    pub(super) ep: EndpointId,
    pub(super) terms: Terms,
    attempt: u8,
    /// The step whose probe this side waits for.
    pub(super) step: Step,
    is_fetching: bool,
}

impl PathValidator {
    pub(super) fn new(ep: EndpointId, terms: Terms, attempt: u8) -> Self {
        Self { ep, terms, attempt, step: Step::Short, is_fetching: false }
    }

    /// Sends the probe of the current step. The peer's answer confirms its arrival, so nobody waits for the completion.
    pub(super) fn send(&self, io: &mut Io, payload: Bytes) -> Result<()> {
        let peer = self.terms.key;
        let header =
            Probe { conn: peer.index, generation: peer.generation, attempt: self.attempt, step: self.step }.encode();
        let worker = io.worker_of(self.ep).ok_or_else(gone)?;

        match self.step {
            Step::Short => worker.prove(self.ep, &header),
            Step::Full => worker.send_copy(self.ep, &header, [&payload, &[]], NO_TOKEN).map(drop),
            Step::Read => worker.send_probe(self.ep, &header, Payload::Bytes(payload), NO_TOKEN).map(drop),
        }
    }

    /// Returns the payload of the current step's probe when it is here. Any other probe is dropped.
    pub(super) fn receive(&mut self, io: &mut Io, probe: Probe, arrival: Arrival) -> Result<Option<Bytes>> {
        if probe.attempt != self.attempt || probe.step != self.step {
            return Ok(None);
        }

        let len = self.step.payload_len();
        match arrival {
            Arrival::Eager(payload) if payload.len() == len => Ok(Some(payload)),
            Arrival::Announced(rndv) if self.step == Step::Read && rndv.len() == len && !self.is_fetching => {
                self.is_fetching = true;
                io.engine_of(self.ep).ok_or_else(gone)?.fetch_probe(probe, rndv, RecvBuf::Pool(buffer(len)?))?;
                Ok(None)
            }
            Arrival::Fetched(payload) => payload.map(Some),
            Arrival::Eager(_) | Arrival::Announced(_) => Ok(None),
        }
    }

    /// A payload for the current step. Each of its packets differs from its neighbours, and from those of other connections.
    pub(super) fn payload(&self) -> Result<Bytes> {
        let mut payload = buffer(self.step.payload_len())?;
        let seed = getrandom::u64().unwrap_or_default();

        for (index, packet) in payload.chunks_mut(1024).enumerate() {
            // The buffer has the bytes of earlier calls.
            packet.copy_from_slice(&[index as u8; 1024]);
            packet[..8].copy_from_slice(&seed.to_le_bytes());
        }
        Ok(payload.freeze())
    }
}

/// Memory that the devices can register. The limit on handshakes bounds it, and a full quota must not look like a broken path.
fn buffer(len: usize) -> Result<PoolBuf> {
    Pool::uncounted(len).ok_or_else(|| Error::new(ErrorKind::System, "no memory to prove the rdma path"))
}
