//! The Rust blocks of all pages, and the names that they may use without defining them. The blocks are compiled, and only those
//! that are fenced as `rust,run` are also run.
//!
//! A block is the body of an async function, so it may use `.await` and `?`. It sees the root of `ucrpc`, `Duration`,
//! the generated code of the service in `docs/rpc.md`, and the fields of [`Given`] as variables. It imports everything else.

#![allow(
    unused,
    unreachable_pub,
    unnameable_test_items,
    clippy::all,
    clippy::use_self,
    reason = "the blocks are excerpts of programs"
)]
#![deny(deprecated, unused_must_use)]

use std::time::Duration;

use ucrpc::*;

mod generated {
    ucrpc::include_proto!("store");
}
use generated::{store_client::*, store_server::*, *};

/// The service of `docs/tonic.md`.
mod hello {
    ucrpc::include_proto!("hello");
}

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// Stands for the reader's implementation of the service.
#[derive(Default)]
struct Memory;

impl Store for Memory {}

struct Given {
    channel: Channel,
    store: StoreClient,
    service: StoreServer<Memory>,
    routes: tonic::service::Routes,
    app: axum::Router,
}

/// Stands for a request to another service, which knows the owner of a token.
async fn look_up_user(token: &[u8]) -> Result<String, Status> {
    Ok(String::new())
}

include!(concat!(env!("OUT_DIR"), "/pages.rs"));
