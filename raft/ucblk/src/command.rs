//! The commands of `ucblk`, except for `serve`.

pub mod export;
pub mod local;
pub mod replace;
pub mod salvage;
pub mod status;
pub mod text;
pub mod verify;
pub mod volumes;
