//! Programs that were written against the release 0ad3bee0. Every later release builds and runs them unchanged: do not
//! edit them. `signatures` uses each public item that this release added.

#![allow(missing_docs, deprecated, non_snake_case, unreachable_pub, clippy::all, reason = "programs of users")]
#![allow(dead_code, reason = "it is enough that they compile")]

extern crate tonic as ucrpc_tonic;

pub mod nodes {
    ucrpc::include_proto!("nodes");
}

/// A service from tonic's generator.
#[path = "../../b3e077ae/src/bin/tonic-program/blocks.rs"]
#[rustfmt::skip]
pub mod blocks;

/// The type has these traits.
macro_rules! has {
    ($type:ty: $($traits:tt)*) => {
        const _: fn() = || {
            fn has<T: ?Sized + $($traits)*>() {}
            has::<$type>();
        };
    };
}

#[allow(unused_imports, reason = "all files have the same ones")]
pub mod signatures {
    #[rustfmt::skip]
    pub mod ucrpc;
    #[rustfmt::skip]
    pub mod ucrpc_proto;
    #[rustfmt::skip]
    pub mod ucrpc_rpc;
    #[rustfmt::skip]
    pub mod ucrpc_tonic;
    #[rustfmt::skip]
    pub mod ucrpc_transport;
}
