//! Programs that were written against the release b3e077ae. Every later release builds and runs them unchanged: do not
//! edit them. `signatures` uses each public item that this release added, and `tonic-program` runs `ucrpc-tonic`.

#![allow(missing_docs, deprecated, non_snake_case, unreachable_pub, clippy::all, reason = "programs of users")]
#![allow(dead_code, reason = "it is enough that they compile")]

extern crate tonic as ucrpc_tonic;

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
    pub mod ucrpc_tonic;
}
