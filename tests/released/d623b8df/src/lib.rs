//! Programs that were written against the release d623b8df. Every later release builds and runs them unchanged: do not
//! edit them. `signatures` uses each public item that this release added.

#![allow(missing_docs, deprecated, non_snake_case, unreachable_pub, clippy::all, reason = "programs of users")]
#![allow(dead_code, reason = "it is enough that they compile")]

use std::sync::{Arc, Mutex};

use journal::{Record, journal_server::Journal};
use ucrpc::{CallContext, Status, Streaming};

pub mod journal {
    ucrpc::include_proto!("journal");
}

/// A service that remembers the number of each call of `Append`.
#[derive(Clone, Default)]
pub struct Numbers(pub Arc<Mutex<Vec<u64>>>);

impl Journal for Numbers {
    async fn append(&self, cx: &mut CallContext, record: Record) -> Result<Record, Status> {
        self.0.lock().unwrap().push(record.number);
        let attachment = cx.take_attachment();
        cx.set_attachment(attachment);
        Ok(record)
    }

    async fn follow(&self, _: &mut CallContext, records: Streaming<Record>) -> Result<Streaming<Record>, Status> {
        Ok(records)
    }
}

#[allow(unused_imports, reason = "all files have the same ones")]
pub mod signatures {
    #[rustfmt::skip]
    pub mod ucrpc_rpc;
    #[rustfmt::skip]
    pub mod ucrpc_transport;
}
