//! What the fuzz targets check.

pub mod hostfile;
pub mod json;
pub mod launcher;
pub mod names;
pub mod nbd;
// `ucblk` is in another workspace and needs a newer Rust, so it cannot be a dependency.
#[path = "../../raft/ucblk/src/nbd/wire.rs"]
pub mod nbd_wire;
pub mod rpc;
