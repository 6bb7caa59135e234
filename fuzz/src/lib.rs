//! What the fuzz targets check.

pub mod json;
pub mod names;
pub mod rpc;
