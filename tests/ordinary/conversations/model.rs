//! What may come of a conversation.
//!
//! - Each party receives a prefix of what the other one has sent.
//! - A follower that sees a clean end has all messages, and the leader has finished.
//! - Without a disturbance, the follower gets all messages, and then the end that the leader has chosen.
//! - Each other error has a cause in the plan, and says truly whether the handler has run.

use ucrpc::{Code, Status};

use super::party::End;
use super::plan::{Conversation, Disturbance, Kind, Leader, Limit, Stop};
use super::play::{Seen, contents};

/// A conversation, and what else can affect it.
#[derive(Clone, Copy)]
pub struct Model<'a> {
    pub plan: &'a Conversation,
    pub limit: Option<Limit>,
    pub stop: Option<Stop>,
}

impl Model<'_> {
    /// Returns true if the client may have to wait for as long as the disk of this method hangs.
    pub fn may_wait_for(&self, method: &str) -> bool {
        let shares_a_limit = matches!(self.limit, Some(Limit::Calls(_) | Limit::Bytes(_)));
        !self.gives_up() && (shares_a_limit || self.plan.kind.method() == method)
    }

    /// The server has seen nothing if its handler has not come as far as its stream.
    pub fn check(&self, client: &Seen, server: Option<&Seen>, has_started: bool) {
        if let Some(Err(status)) = &client.end {
            assert!(!(has_started && status.did_not_run()), "the handler has run: {status:?}");
            if server.is_none() && self.may_refuse(status, has_started) {
                return;
            }
        }

        self.check_party(Leader::Client, client);
        match server {
            Some(server) => self.check_party(Leader::Server, server),
            None => assert!(self.gives_up() || self.is_cut_short(), "the handler has not run: {:?}", client.end),
        }
    }

    fn may_refuse(&self, status: &Status, has_started: bool) -> bool {
        let is_limited = match self.limit {
            None => false,
            Some(Limit::Calls(_) | Limit::Bytes(_)) => !has_started,
            Some(Limit::CallsOf(method, _)) => !has_started && method == self.plan.kind.method(),
            Some(Limit::Streams(_)) => self.plan.kind != Kind::Call,
        };
        (is_limited && status.code() == Code::ELIMIT) || (self.stop.is_some() && !has_started)
    }

    fn check_party(&self, role: Leader, seen: &Seen) {
        let plan = self.plan;
        let sent = contents(if role == plan.leader { &plan.answers } else { &plan.messages });
        assert!(sent.starts_with(&seen.messages), "the {role:?} has wrong messages");
        if let Some(Err(status)) = &seen.end {
            assert!(
                self.has_cause(role, status),
                "nothing has caused the error of the {role:?}: {status:?} in {plan:?}"
            );
        }

        let outcome = (seen.messages.len(), seen.end.as_ref().map(|end| end.as_ref().map_err(Status::code).copied()));
        let is_undisturbed = plan.disturbance.is_none() && !self.is_cut_short();
        if role != plan.leader {
            if is_undisturbed || outcome.1 == Some(Ok(())) {
                assert_eq!(outcome, (sent.len(), Some(self.planned_end())), "{:?} in {plan:?}", seen.end);
            }
        } else if is_undisturbed && role == Leader::Client && plan.kind != Kind::Bytes && plan.end == End::Finish {
            // The client has closed only its own direction.
            let answers = if plan.kind == Kind::Chat { sent.len().min(plan.messages.len() + 1) } else { 0 };
            assert_eq!(outcome, (answers, Some(Ok(()))), "{:?} in {plan:?}", seen.end);
        }
    }

    fn has_cause(&self, role: Leader, status: &Status) -> bool {
        let is_planned = match status.code() {
            // A server sheds calls that would miss their deadlines.
            Code::ERPCTIMEDOUT | Code::ELIMIT => matches!(self.plan.disturbance, Some(Disturbance::Deadline(_))),
            // It has ended the call itself, before the client's last message.
            Code::ECANCELED if role == Leader::Server && role == self.plan.leader => true,
            // The call has ended after its handler had accepted the stream.
            Code::ECLOSE => role == Leader::Server && self.gives_up(),
            // The client of a stopping server has closed its connection before it knew which stream to reset.
            Code::EEOF => role == Leader::Server && self.gives_up() && self.stop.is_some(),
            Code::ECONNRESET | Code::ECANCELED | Code::EIO | Code::EINTERNAL => {
                self.plan.disturbance.is_some() || self.plan.end != End::Finish
            }
            _ => false,
        };
        is_planned || self.is_cut_short()
    }

    fn planned_end(&self) -> Result<(), Code> {
        match (self.plan.end, self.plan.kind) {
            (End::Finish, _) => Ok(()),
            (_, Kind::Bytes) => Err(Code::ECONNRESET),
            (End::Fail, _) => Err(Code::EIO),
            (End::Drop, _) => Err(Code::EINTERNAL),
        }
    }

    fn gives_up(&self) -> bool {
        matches!(self.plan.disturbance, Some(Disturbance::Cancels(_) | Disturbance::Deadline(_)))
    }

    fn is_cut_short(&self) -> bool {
        self.stop.is_some_and(|stop| stop.grace.is_some())
    }
}
