//! Our log lines. Who receives them is foreign code, and may panic: `tracing-subscriber` does if neither its output nor
//! the standard error can be written. Such a line is lost, and what was under way goes on.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// `log!(warn, %error, "text")` is `log!(warn, %error, "text")`, and never panics.
#[macro_export]
#[doc(hidden)]
macro_rules! log {
    ($level:ident, $($line:tt)*) => { $crate::__private::attempt(|| ::tracing::$level!($($line)*)) };
}

/// Writes a line.
pub fn attempt(write: impl FnOnce()) {
    let _ = catch_unwind(AssertUnwindSafe(write));
}
