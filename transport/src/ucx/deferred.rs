//! Sends that wait for the registration of their memory ([`super::readable`]), and the later sends of their endpoints, which must
//! not overtake them. Each counts as a send in progress, so the limits of its connection apply.
//!
//! Only heartbeats pass them. A registration can take seconds, and the peer would take that silence for a broken path.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;

use super::{
    ids::EndpointId,
    payload::{Mode, Payload},
    readable::Wait,
};

/// A send that UCX does not know yet.
pub(super) struct Message {
    pub(super) header: Vec<u8>,
    pub(super) data: Data,
    pub(super) token: u64,
}

/// The payload, by the function that sends it.
pub(super) enum Data {
    Copied(Vec<u8>),
    Pieces(Vec<Bytes>),
    Owned(Payload, Mode, Option<Wait>),
}

impl Message {
    fn is_ready(&self) -> bool {
        match &self.data {
            Data::Owned(_, _, Some(wait)) => wait.is_over(),
            _ => true,
        }
    }
}

/// The deferred sends of a worker. No queue is empty.
#[derive(Default)]
pub(super) struct Deferred(HashMap<EndpointId, VecDeque<Message>>);

impl Deferred {
    #[inline]
    pub(super) fn has(&self, ep: EndpointId) -> bool {
        !self.0.is_empty() && self.0.contains_key(&ep)
    }

    pub(super) fn push(&mut self, ep: EndpointId, message: Message) {
        self.0.entry(ep).or_default().push_back(message);
    }

    /// The endpoints whose first send can go on.
    pub(super) fn ready(&self) -> Vec<EndpointId> {
        self.0.iter().filter(|(_, queue)| queue[0].is_ready()).map(|(ep, _)| *ep).collect()
    }

    pub(super) fn take(&mut self, ep: EndpointId) -> VecDeque<Message> {
        self.0.remove(&ep).unwrap_or_default()
    }
}
