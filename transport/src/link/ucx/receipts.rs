//! Which direct reads of a connection still lack their receipts, in both directions.

use std::collections::VecDeque;

use crate::{Error, ErrorKind, Result, proto::direct::MAX_UNCONFIRMED, ucx::Exposed};

#[derive(Default)]
pub(super) struct Direct {
    /// The path allows direct reads, and the peer understands their records.
    pub(super) is_possible: bool,
    pub(super) has_offered: bool,
    pub(super) peer_has_offered: bool,
    /// Our bodies that wait for their receipts, with the numbers of their frames. Each counts as a send in progress.
    pub(super) exposed: VecDeque<(u32, Exposed)>,
    /// The peer's frames that still need a receipt.
    unconfirmed: VecDeque<u32>,
}

impl Direct {
    pub(super) fn new(is_possible: bool) -> Self {
        Self { is_possible, ..Self::default() }
    }

    #[inline]
    pub(super) fn admit(&mut self, seq: u32) -> Result<()> {
        if !self.has_offered || self.unconfirmed.len() >= MAX_UNCONFIRMED {
            return Err(Error::new(ErrorKind::Protocol, "the peer announces more direct reads than it was offered"));
        }
        self.unconfirmed.push_back(seq);
        Ok(())
    }

    #[inline]
    pub(super) fn release(&mut self, seq: u32) -> Result<Exposed> {
        match take_first(&mut self.exposed, |(number, _)| *number == seq) {
            Some((_, body)) => Ok(body),
            None => Err(Error::new(ErrorKind::Protocol, format!("a receipt for frame {seq}, which needs none"))),
        }
    }

    /// Returns true once, if the body of frame `seq` needs a receipt.
    #[inline]
    pub(super) fn confirm(&mut self, seq: u32) -> bool {
        take_first(&mut self.unconfirmed, |number| *number == seq).is_some()
    }

    pub(super) fn take_exposed(&mut self) -> Vec<Exposed> {
        self.exposed.drain(..).map(|(_, body)| body).collect()
    }
}

#[inline]
fn take_first<T>(queue: &mut VecDeque<T>, is_it: impl Fn(&T) -> bool) -> Option<T> {
    // Most reads end in their order.
    if is_it(queue.front()?) {
        return queue.pop_front();
    }
    queue.remove(queue.iter().position(is_it)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_may_announce_only_after_an_offer_and_within_the_limit_and_confirm_only_what_it_got() {
        let mut direct = Direct::new(true);
        assert_eq!(direct.admit(0).unwrap_err().kind(), ErrorKind::Protocol);

        direct.has_offered = true;
        let admitted = (0..1000).take_while(|seq| direct.admit(*seq).is_ok()).count();
        assert_eq!(admitted, MAX_UNCONFIRMED);
        assert_eq!(direct.release(0).err().map(|error| error.kind()), Some(ErrorKind::Protocol));
    }
}
