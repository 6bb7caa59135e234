//! The former path of the outbox.

pub(crate) use crate::streams::Outbox;
