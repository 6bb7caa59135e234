//! Decides when a waiting thread spins, and when it sleeps.
//!
//! `idle` is the policy, which `spin` applies to a dispatcher's thread and `wait` to a caller. `extended_spin` lets a wait outlast its budget
//! during a transfer over RDMA, and `recovery` brings two sides that both sleep back to spinning.

pub(crate) mod extended_spin;
pub(crate) mod idle;
pub(crate) mod recovery;
pub(crate) mod spin;
pub(crate) mod wait;
