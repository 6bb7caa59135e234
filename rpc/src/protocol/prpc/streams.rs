//! The former path of the streams.

pub(crate) use crate::streams::*;
