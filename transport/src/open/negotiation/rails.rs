//! Passes events to the search for rails, and ends the negotiation with its outcome.

use super::{Negotiation, Next, Stage};
use crate::{
    Result,
    open::{
        rails::{Event, Outcome},
        setup::Cx,
    },
    proto::hello::rails::RailsMessage,
};

impl Negotiation {
    pub(super) fn on_rails_bytes(&mut self, cx: &mut Cx<'_>) -> Result<Next> {
        while let Some((message, len)) = RailsMessage::decode(&self.socket.inbox)? {
            let bytes = self.socket.inbox.split_to(len);
            match self.on_rails(cx, Event::Message(Box::new(message), &bytes))? {
                Next::Wait => {}
                next => return Ok(next),
            }
        }

        self.socket.expect_more(cx.setup.role)?;
        self.on_rails(cx, Event::Poll)
    }

    /// In any other stage, this side has given UCX up, and late events no longer matter.
    pub(crate) fn on_rails(&mut self, cx: &mut Cx<'_>, event: Event<'_>) -> Result<Next> {
        let Stage::Rails(rails) = &mut self.stage else { return Ok(Next::Wait) };
        match rails.on_event(cx, &mut self.socket, event)? {
            Outcome::Wait => Ok(Next::Wait),
            Outcome::Rdma { ep, terms, is_ready_due } => Ok(Next::Ucx { ep, terms, is_ready_due }),
            Outcome::Tcp { terms, reason } => Ok(Next::native(terms, Some(reason))),
        }
    }
}
