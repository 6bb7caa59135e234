//! The commands of `ucblk`, except for `serve`.

pub mod create;
pub mod export;
pub mod local;
mod recency;
pub mod replace;
pub mod salvage;
pub mod snapshot;
pub mod status;
pub mod text;
pub mod verify;
pub mod volumes;
