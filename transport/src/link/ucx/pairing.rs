//! Makes sure that UCX pairs our endpoints with the right endpoints of the peer.
//!
//! UCX counts the endpoints that two workers make to each other, and pairs those with equal numbers: the third one here
//! with the third one there, whatever they were made for. If one side makes an endpoint and the other side gives that
//! connection up, or if the two sides make endpoints in a different order, all later pairs belong to different
//! connections. Messages still get through, but closing one connection then breaks another.
//!
//! So both sides agree on the number. The accepting side takes its next number and sends it, and the dialling side uses
//! its endpoint with that number. To reach that number it may have to make more endpoints. Those are spare: another
//! handshake may ask for one, and they are closed when no handshake is left.

use std::collections::{HashMap, VecDeque};

use crate::{Error, ErrorKind, Result, ucx};

/// The number of endpoints that UCX does not pair. UCX's counter has 16 bits and stops at this value.
pub(crate) const UNPAIRED: u16 = u16::MAX;

/// How many endpoints beyond our own count a peer can make us create.
const MAX_AHEAD: u16 = 4096;

/// What makes endpoints: a worker, or a stand-in in tests.
pub(crate) trait MakesEndpoints {
    type Id: Copy;

    fn address(&self) -> &[u8];
    fn connect(&mut self, address: &[u8]) -> Result<Self::Id>;
    fn close(&mut self, ep: Self::Id);
}

impl MakesEndpoints for ucx::Worker {
    type Id = ucx::EndpointId;

    fn address(&self) -> &[u8] {
        Self::address(self)
    }

    fn connect(&mut self, address: &[u8]) -> Result<ucx::EndpointId> {
        Self::connect(self, address)
    }

    fn close(&mut self, ep: ucx::EndpointId) {
        Self::close(self, ep);
    }
}

/// The endpoints between our worker and one peer's worker, by number.
struct Peer<Id> {
    next: u16,
    spare: VecDeque<(u16, Id)>,
}

/// All peers that a worker has ever met. UCX itself keeps such a list for as long as the worker lives.
pub(crate) struct Pairing<Id = ucx::EndpointId> {
    peers: HashMap<Box<[u8]>, Peer<Id>>,
    spares: usize,
}

impl<Id> Default for Pairing<Id> {
    fn default() -> Self {
        Self { peers: HashMap::new(), spares: 0 }
    }
}

/// Why no endpoint was made.
pub(crate) enum NoEndpoint {
    /// This side already uses the number. The other side must choose this number or a higher one.
    Taken(u16),
    Failed(Error),
}

impl From<Error> for NoEndpoint {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl<Id: Copy> Pairing<Id> {
    /// Makes an endpoint for an accepted connection and chooses its number. That is the next one, or one from `least`
    /// on if the peer says that it uses the lower ones. If both sides ask at once, one takes even numbers and the other
    /// odd ones, depending on the order of their addresses.
    pub(crate) fn accept(
        &mut self,
        worker: &mut impl MakesEndpoints<Id = Id>,
        address: &[u8],
        least: Option<u16>,
    ) -> Result<(Id, u16)> {
        let Some(next) = self.next(worker, address) else { return Ok((worker.connect(address)?, UNPAIRED)) };
        let mut number = next;
        if let Some(least) = least {
            number = number.max(least);
            let odd = u16::from(worker.address() > address);
            number += (number & 1) ^ odd;
        }
        match self.reach(worker, address, number) {
            Ok(ep) => Ok((ep, number)),
            Err(NoEndpoint::Failed(error)) => Err(error),
            Err(NoEndpoint::Taken(_)) => Err(Error::new(ErrorKind::Protocol, "a ucx endpoint number was used twice")),
        }
    }

    /// Returns the endpoint with the number that the accepting side chose.
    pub(crate) fn dial(
        &mut self,
        worker: &mut impl MakesEndpoints<Id = Id>,
        address: &[u8],
        number: Option<u16>,
    ) -> Result<Id, NoEndpoint> {
        match (self.next(worker, address), number) {
            (Some(_), Some(number)) if number != UNPAIRED => self.reach(worker, address, number),
            _ => Ok(worker.connect(address)?),
        }
    }

    /// Whether there are endpoints that no connection uses.
    pub(crate) fn has_spares(&self) -> bool {
        self.spares > 0
    }

    /// Closes the spare endpoints. Call it when no handshake is left that could ask for one.
    pub(crate) fn close_spares(&mut self, worker: &mut impl MakesEndpoints<Id = Id>) {
        for peer in self.peers.values_mut() {
            peer.spare.drain(..).for_each(|(_, ep)| worker.close(ep));
        }
        self.spares = 0;
    }

    /// Our next number; `None` if UCX does not pair endpoints to this worker by number.
    fn next(&mut self, worker: &impl MakesEndpoints<Id = Id>, address: &[u8]) -> Option<u16> {
        // An endpoint to its own worker is its own pair.
        if worker.address() == address {
            return None;
        }
        if !self.peers.contains_key(address) {
            self.peers.insert(address.into(), Peer { next: 0, spare: VecDeque::new() });
        }
        self.peers.get(address).map(|peer| peer.next).filter(|next| *next != UNPAIRED)
    }

    fn reach(
        &mut self,
        worker: &mut impl MakesEndpoints<Id = Id>,
        address: &[u8],
        number: u16,
    ) -> Result<Id, NoEndpoint> {
        let Some(peer) = self.peers.get_mut(address) else { return Ok(worker.connect(address)?) };
        if number < peer.next {
            let Some(index) = peer.spare.iter().position(|(spare, _)| *spare == number) else {
                return Err(NoEndpoint::Taken(peer.next));
            };
            self.spares -= 1;
            return peer.spare.remove(index).map(|(_, ep)| ep).ok_or(NoEndpoint::Taken(peer.next));
        }
        if number - peer.next > MAX_AHEAD {
            let text = format!("the peer counts {number} ucx endpoints between us, this side {}", peer.next);
            return Err(NoEndpoint::Failed(Error::new(ErrorKind::Protocol, text)));
        }
        while peer.next < number {
            // UCX also counts endpoints that it fails to make.
            let spare = peer.next;
            peer.next += 1;
            peer.spare.push_back((spare, worker.connect(address)?));
            self.spares += 1;
        }
        peer.next = number.saturating_add(1);
        Ok(worker.connect(address)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the endpoints that it makes, as UCX does: endpoints with equal counts belong together.
    struct Counter {
        address: [u8; 1],
        made: u16,
        open: Vec<u16>,
    }

    impl MakesEndpoints for Counter {
        type Id = u16;

        fn address(&self) -> &[u8] {
            &self.address
        }

        fn connect(&mut self, _: &[u8]) -> Result<u16> {
            let count = self.made;
            self.made += 1;
            self.open.push(count);
            Ok(count)
        }

        fn close(&mut self, ep: u16) {
            self.open.retain(|open| *open != ep);
        }
    }

    type Side = (Pairing<u16>, Counter);

    fn side(address: u8) -> Side {
        (Pairing::default(), Counter { address: [address], made: 0, open: Vec::new() })
    }

    /// `dialler` connects to `accepter`, asking again as often as it must. Returns the endpoint of each.
    fn connect(dialler: &mut Side, accepter: &mut Side) -> (u16, u16) {
        let (ours, theirs) = (dialler.1.address, accepter.1.address);
        let mut least = None;
        for _ in 0..4 {
            let (accepted, number) = accepter.0.accept(&mut accepter.1, &ours, least).expect("a number");
            match dialler.0.dial(&mut dialler.1, &theirs, Some(number)) {
                Ok(dialled) => return (dialled, accepted),
                Err(NoEndpoint::Taken(next)) => {
                    accepter.1.close(accepted);
                    least = Some(next);
                }
                Err(NoEndpoint::Failed(error)) => panic!("{error}"),
            }
        }
        panic!("both sides never agree");
    }

    #[test]
    fn both_ends_of_each_connection_have_the_same_number() {
        let (mut a, mut b) = (side(1), side(2));
        let mut state = 0x9E37_79B9_u32;
        for _ in 0..2000 {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            match state >> 29 {
                0..=2 => {
                    let (dialled, accepted) = connect(&mut a, &mut b);
                    assert_eq!(dialled, accepted);
                }
                3..=5 => {
                    let (dialled, accepted) = connect(&mut b, &mut a);
                    assert_eq!(dialled, accepted);
                }
                // One side accepts, and the other has gone.
                6 => drop(a.0.accept(&mut a.1, &[2], None).expect("a number")),
                _ => drop(b.0.accept(&mut b.1, &[1], None).expect("a number")),
            }
        }
    }

    #[test]
    fn spare_endpoints_are_closed_when_nobody_can_ask_for_them() {
        let mut a = side(1);
        assert_eq!(a.0.dial(&mut a.1, &[2], Some(3)).ok(), Some(3));
        assert!(a.0.has_spares());
        assert_eq!(a.0.dial(&mut a.1, &[2], Some(1)).ok(), Some(1), "a spare one is used");
        a.0.close_spares(&mut a.1);
        assert!(!a.0.has_spares());
        assert_eq!(a.1.open, [1, 3]);
    }

    #[test]
    fn a_peer_cannot_make_us_create_endpoints_without_end() {
        let mut a = side(1);
        let Err(NoEndpoint::Failed(error)) = a.0.dial(&mut a.1, &[2], Some(MAX_AHEAD + 1)) else {
            panic!("more than {MAX_AHEAD} endpoints for one connection")
        };
        assert_eq!((error.kind(), a.1.made), (ErrorKind::Protocol, 0));
    }
}
