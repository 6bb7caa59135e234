//! Only the manifest matters. Cargo compiles a crate and its dependents twice if build scripts and tests ask for different features.
//!
//! Such a crate has two files in `target/debug/deps` after a fresh build, and `cargo build --verbose` shows the features of each.
