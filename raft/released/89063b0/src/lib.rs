//! Uses each public function, type and trait of `ucrpc-openraft` as the release 89063b0 had it.
//!
//! Do not edit this package: if it does not build or pass, the change breaks users. It names openraft only through the re-export.

#![allow(deprecated)]

pub mod memory;
pub mod signatures;
