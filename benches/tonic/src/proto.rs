//! The generated code, for tonic and rewritten for ucrpc.

#![allow(missing_docs, unreachable_pub, clippy::pedantic, reason = "generated")]
tonic::include_proto!("load");

pub mod rewritten {
    include!(concat!(env!("OUT_DIR"), "/rewritten/load.rs"));
}
