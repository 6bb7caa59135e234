//! The bytes of an open connection's frames. [`crate::handshake`] has the messages that come before them.
//!
//! Every native frame begins with a `header`, and `control` has the payloads of control frames. Over UCX, a body may come in several
//! `part`s, or its receiver may read it as `direct` describes. `curve` is the separate format of `ucx+cm://`. A decoder reports bad input
//! as a `violation`.

pub(crate) mod control;
pub(crate) mod curve;
pub(crate) mod direct;
pub(crate) mod header;
pub(crate) mod part;
pub(crate) mod text;
pub(crate) mod violation;
