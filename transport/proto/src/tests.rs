//! What the tests of several modules share.

/// Returns `long` if `UCRPC_LONG` is set, as `cargo xtask test --all` does, and otherwise `usual`.
pub(crate) fn scaled<T>(usual: T, long: T) -> T {
    if std::env::var_os("UCRPC_LONG").is_some() { long } else { usual }
}
