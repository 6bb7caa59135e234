//! The tests of `ucrpc-openraft`. Those of the README are in `readme.rs`, which is a module of the example.

mod batches;
mod bed;
mod kinds;
mod leader;
mod log;
mod machine;
#[path = "../../examples/node.rs"]
mod node;
mod refusals;
mod replication;
mod snapshots;
