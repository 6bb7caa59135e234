//! Finds the schemas of a call, and converts its messages.

use std::{
    collections::HashMap,
    num::NonZero,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use prost_reflect::{DescriptorPool, MethodDescriptor, prost::Message};
use tokio::sync::Semaphore;
use ucrpc_json::{Dialect, Layout};
use ucrpc_rpc::{
    __private::{has_workers, run_on_workers},
    Code, Service, Status,
    server::{Calls, Monitor, NewCall},
};
use ucrpc_transport::__private::Mutex;

/// Ends the error for a fault that brpc ignores.
pub(super) const LENIENT: &str = " (a server with Http::lenient_json(true) ignores that)";

/// A concurrent server converts a longer message on a worker.
const IN_PLACE: usize = 32 << 10;

/// What the conversions of one server share.
pub(super) struct Schemas {
    by_service: Mutex<HashMap<&'static str, Result<DescriptorPool, String>>>,
    /// An `Any` may have a type from the schema of any service.
    all: OnceLock<Vec<DescriptorPool>>,
    /// Workers convert one message for each core at a time, which bounds the memory that they take.
    turns: Arc<Semaphore>,
}

impl Default for Schemas {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self { by_service: Mutex::default(), all: OnceLock::new(), turns: Arc::new(Semaphore::new(cores)) }
    }
}

impl Schemas {
    pub(super) fn load(&self, server: &Monitor) {
        self.all.get_or_init(|| server.services().filter_map(|service| self.pool(service).ok()).collect());
    }

    fn pool(&self, service: &dyn Service) -> Result<DescriptorPool, String> {
        let name = service.descriptor().name;
        let set = service.file_descriptor_set().ok_or_else(|| missing(name))?;
        let decode = || {
            let for_json = Embedded::decode(Bytes::from_static(set)).ok().and_then(|set| set.for_json);
            let pool = DescriptorPool::decode(for_json.as_deref().unwrap_or(set));
            pool.map_err(|error| format!("cannot read the schema of {name}: {error}"))
        };
        self.by_service.lock().entry(name).or_insert_with(decode).clone()
    }

    /// The error says why the method has no schema.
    pub(super) fn converter(self: &Arc<Self>, call: &NewCall, dialect: Dialect) -> Result<Converter, String> {
        let undeclared =
            "JSON needs the schema of a method that this server does not declare: give a relay one with `Relay::of`";
        let (name, declared) = (call.service().descriptor().name, call.descriptor().ok_or(undeclared)?);
        let found = self.pool(call.service())?.get_service_by_name(name);
        let method = found.and_then(|service| service.methods().find(|one| one.name() == declared.name));
        Ok(Converter { method: method.ok_or_else(|| missing(name))?, dialect, schemas: self.clone() })
    }
}

/// What `ucrpc-build` adds to a `FileDescriptorSet` that prost-reflect might refuse, such as one with an edition.
#[derive(Message)]
#[prost(prost_path = "prost_reflect::prost")]
struct Embedded {
    /// A serialized `FileDescriptorSet` with the files rewritten so that prost-reflect accepts them.
    #[prost(bytes = "bytes", optional, tag = "2047")]
    for_json: Option<Bytes>,
}

fn missing(service: &str) -> String {
    format!("JSON needs the schema of {service}: use descriptors(true) in its build.rs")
}

/// Converts the messages of one method.
#[derive(Clone)]
pub(super) struct Converter {
    method: MethodDescriptor,
    dialect: Dialect,
    schemas: Arc<Schemas>,
}

impl Converter {
    pub(super) async fn request(&self, json: Bytes, calls: &Calls) -> Result<Bytes, Status> {
        self.run(json, calls, |this, json| {
            let schema = this.method.input();
            ucrpc_json::read(json, &schema, this.others(), this.dialect).map(Bytes::from).map_err(|error| {
                let remedy = if error.is_ignorable() && this.dialect == Dialect::Brpc { LENIENT } else { "" };
                Status::new(Code::EREQUEST, format!("the body is not JSON for {}: {error}{remedy}", schema.full_name()))
            })
        })
        .await
    }

    pub(super) async fn response(&self, message: Bytes, calls: &Calls) -> Result<Bytes, Status> {
        self.run(message, calls, |this, message| {
            let json = ucrpc_json::write(message, &this.method.output(), this.others(), (this.dialect, Layout::Line));
            let failed = |error| Status::new(Code::ERESPONSE, format!("the response has no form in JSON: {error}"));
            json.map(Bytes::from).map_err(failed)
        })
        .await
    }

    fn others(&self) -> &[DescriptorPool] {
        self.schemas.all.get().map_or(&[], Vec::as_slice)
    }

    async fn run(
        &self,
        bytes: Bytes,
        calls: &Calls,
        work: fn(&Self, &[u8]) -> Result<Bytes, Status>,
    ) -> Result<Bytes, Status> {
        if bytes.len() <= IN_PLACE || !has_workers(calls) {
            return work(self, &bytes);
        }
        let turn = self.schemas.turns.clone().acquire_owned().await;
        let this = self.clone();
        let convert = move || {
            let _turn = turn;
            work(&this, &bytes)
        };
        Box::pin(run_on_workers(calls, convert)).await
    }
}
