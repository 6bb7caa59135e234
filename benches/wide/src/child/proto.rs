//! The generated code. Both libraries use the messages of the module `wide`.

#![allow(dead_code, missing_docs, unreachable_pub, clippy::use_self, reason = "generated")]

pub mod wide {
    ucrpc::include_proto!("wide");
}

pub mod store {
    ucrpc::include_proto!("store");
}

pub mod wide_tonic {
    tonic::include_proto!("tonic/wide");
}

pub mod kv {
    tonic::include_proto!("tonic/kv");
}
