//! The work for each value of a message. `_codec/_json.py` uses it, and `docs/internals/wire-format.md` defines the format.

pub(crate) mod encode;
pub(crate) mod fields;
pub(crate) mod format;
pub(crate) mod lists;
pub(crate) mod marks;
pub(crate) mod packed;
pub(crate) mod paths;
pub(crate) mod plain;
pub(crate) mod references;
pub(crate) mod scalars;
pub(crate) mod tokens;
pub(crate) mod unset;
