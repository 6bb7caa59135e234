//! The statuses with which a handler sends a [`Leader`](crate::Leader) to another node.

use openraft::RaftTypeConfig;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use ucrpc::Status;

/// The key in a status's metadata. It says that the call had no effect. Its value is the leader's address, or empty.
pub(crate) const HINT: &str = "raft-leader";

/// Refuses a call that has had no effect, and names the leader's address if it is known. The code is `EAGAIN`.
///
/// A [`Leader`](crate::Leader) sends such a call to another node, even if it must not run twice.
pub fn not_leader(leader: Option<&str>) -> Status {
    let text =
        leader.map_or_else(|| "this node knows no leader".to_owned(), |leader| format!("the leader is {leader}"));
    Status::unavailable(text).with_metadata(HINT, leader.unwrap_or_default().to_owned())
}

/// Converts an error of `Raft::client_write`. `address` returns the address at which clients reach a node.
///
/// If openraft has refused the entry, the result is [`not_leader`], so do not use this after your handler has changed something else.
/// After any other error, the entry may still be committed. The result is then a plain `EAGAIN`, after which a
/// [`Leader`](crate::Leader) repeats only a call that may run twice.
pub fn redirect_write<C: RaftTypeConfig>(
    error: RaftError<C, ClientWriteError<C>>,
    address: impl FnOnce(&C::Node) -> String,
) -> Status {
    // `forward_to_leader` would also match an entry that this node has discarded, and that another one may commit.
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => {
            not_leader(to.leader_node.as_ref().map(address).as_deref())
        }
        uncertain => Status::unavailable(uncertain.to_string()),
    }
}

/// Converts an error of `Raft::ensure_linearizable` into [`not_leader`]. `address` returns the address at which clients reach a node.
pub fn redirect_read<C: RaftTypeConfig>(
    error: RaftError<C, LinearizableReadError<C>>,
    address: impl FnOnce(&C::Node) -> String,
) -> Status {
    match error.forward_to_leader() {
        Some(to) => not_leader(to.leader_node.as_ref().map(address).as_deref()),
        None => Status::unavailable(error.to_string()).with_metadata(HINT, ""),
    }
}
