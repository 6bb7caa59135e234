//! Programs that were written against the release ca6cbf57. Every later release builds and runs them unchanged: do not
//! edit them. `signatures` uses each public item that this release added, with all features.

#![allow(missing_docs, deprecated, non_snake_case, unreachable_pub, clippy::all, reason = "programs of users")]
#![allow(dead_code, reason = "it is enough that they compile")]

/// As a build script generates it today.
pub mod proto {
    ucrpc::include_proto!("jobs");
}

/// As the generator of this release wrote it.
pub mod generated {
    include!("../generated/jobs.rs");
}

/// The type has these traits.
macro_rules! has {
    ($type:ty: $($traits:tt)*) => {
        const _: fn() = || {
            fn has<T: ?Sized + $($traits)*>() {}
            has::<$type>();
        };
    };
}

/// A user's type, which implements each trait with only its required items.
#[derive(Clone)]
pub struct Own;

#[allow(unused_imports, reason = "all files have the same ones")]
#[allow(unsafe_op_in_unsafe_fn, reason = "nobody calls these functions")]
pub mod signatures {
    #[rustfmt::skip]
    pub mod hidden;
    #[rustfmt::skip]
    pub mod ucrpc;
    #[rustfmt::skip]
    pub mod ucrpc_build;
    #[rustfmt::skip]
    pub mod ucrpc_http;
    #[rustfmt::skip]
    pub mod ucrpc_names;
    #[rustfmt::skip]
    pub mod ucrpc_net;
    #[rustfmt::skip]
    pub mod ucrpc_rpc;
    #[rustfmt::skip]
    pub mod ucrpc_transport;
    #[rustfmt::skip]
    pub mod ucx_sys;
}
