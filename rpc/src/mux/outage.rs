//! What client and server have in common during an outage. A connection and its side connections count as one.

use ucrpc_transport::__private::{outage::Cause, peer};

use super::core::Streams;

impl Streams {
    /// What is silent, if the peer is cut off.
    pub(crate) fn outage(&self) -> Option<Cause> {
        peer(&self.sender).cause().or_else(|| self.sides.as_ref()?.outage())
    }

    /// Ends those of the connections that are cut off.
    pub(crate) fn give_up(&self) {
        peer(&self.sender).give_up();
        self.sides.iter().for_each(|sides| sides.give_up());
    }
}
