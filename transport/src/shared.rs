//! State that the application's handles share with their dispatcher. Several threads use everything here.

pub(crate) mod command;
pub(crate) mod connection;
pub(crate) mod dispatcher;
pub(crate) mod failed_addresses;
pub(crate) mod farewell;
pub(crate) mod inbox;
pub(crate) mod info;
pub(crate) mod lag;
pub(crate) mod listener;
pub(crate) mod load;
pub(crate) mod panics;
pub(crate) mod peer;
pub(crate) mod pieces;
pub(crate) mod placed;
pub(crate) mod reads;
pub(crate) mod ring_half;
pub(crate) mod send;
mod senders;
pub(crate) mod tasks;
pub(crate) mod wakers;
pub(crate) mod without_ucx;
