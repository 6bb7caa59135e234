//! Python's memory for ucrpc, and ucrpc's memory for Python.

pub(crate) mod arrow;
pub(crate) mod buffer;
pub(crate) mod cursor;
pub(crate) mod descriptor;
pub(crate) mod device;
pub(crate) mod dlpack;
pub(crate) mod export;
pub(crate) mod footprint;
pub(crate) mod ndarray;
pub(crate) mod release;
pub(crate) mod runs;
pub(crate) mod slots;
pub(crate) mod spans;
