//! Repetition counts and sizes that are small in an ordinary run.

use std::ops::Div;

/// Returns `long` if `UCRPC_LONG` is set, as `cargo xtask test --all` does, and otherwise `usual`.
pub fn scaled<T>(usual: T, long: T) -> T {
    if std::env::var_os("UCRPC_LONG").is_some() { long } else { usual }
}

/// Returns true if `cargo xtask rdma-report` tests Soft-RoCE, which runs on the tests' own CPUs, often in an emulated guest.
pub fn on_soft_roce() -> bool {
    std::env::var_os("UCRPC_TEST_SOFT_ROCE").is_some()
}

/// Returns `count`, or a fifth of it [`on_soft_roce`].
pub fn for_device<T: Div<Output = T> + From<u8>>(count: T) -> T {
    if on_soft_roce() { count / T::from(5) } else { count }
}
