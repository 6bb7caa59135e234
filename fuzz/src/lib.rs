//! What the fuzz targets check.

pub mod names;
pub mod rpc;
