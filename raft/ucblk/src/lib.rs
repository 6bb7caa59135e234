//! The parts of the command `ucblk`. They are public only for its tests, and may change.
//!
//! One volume is one raft group, and one sparse file on each of three nodes. `docs/raft.md` has its promises, and `FORMAT.md` its files.
//!
//! | module | job |
//! |---|---|
//! | `machine` | the rules of a volume, without I/O: its owner, and the numbers of its writes |
//! | `store` | the files: the log and its end mark, the image and its checksums, checkpoints, snapshots and salvage |
//! | `node` | a node's replicas and services. raft and the network share one thread, which never waits for a disk |
//! | `disk`, `nbd` | a volume's owner, which repeats each request until it is answered, and its export |
//! | `command` | the other commands. There is no metadata service, so they ask all nodes |

pub mod access;
pub mod cli;
pub mod cluster;
pub mod command;
pub mod disk;
mod machine;
pub mod nbd;
pub mod node;
mod pending;
mod store;
mod types;

/// What `raft/fuzz` calls. The unit tests compile it too, so that CI notices when it breaks.
#[cfg(any(fuzzing, test))]
pub fn fuzz(data: &[u8]) {
    store::fuzz::fuzz(data);
    if let ucrpc::transport::framing::Cut::Frame { head, .. } = node::pages::cut(data, b"token") {
        assert!(data[..head].windows(5).any(|word| word == b"token"));
    }
}

/// The generated messages and services.
#[allow(missing_docs, clippy::use_self)]
pub mod proto {
    ucrpc::include_proto!("ucblk");
}
