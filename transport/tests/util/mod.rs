//! The test kit depends on this crate, which therefore takes only one file of it.

#[path = "../../../tests/kit/src/wait.rs"]
#[allow(unreachable_pub, dead_code, reason = "it is a part of a library")]
pub(crate) mod wait;
