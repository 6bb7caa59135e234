//! Finds the schemas of a call, and converts its messages without holding up health checks.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use prost_reflect::{DescriptorPool, MethodDescriptor, prost::Message};
use tokio::sync::oneshot;
use ucrpc_json::{Dialect, Layout};
use ucrpc_rpc::{
    Code, Service, Status,
    server::{Monitor, NewCall},
};
use ucrpc_transport::__private::Mutex;

/// Ends the error for a fault that brpc ignores.
pub(super) const LENIENT: &str = " (a server with Http::lenient_json(true) ignores that)";

/// A message up to this length is converted in place, in about a millisecond.
const IN_PLACE: usize = 32 << 10;

/// What the conversions of one server share.
#[derive(Default)]
pub(super) struct Schemas {
    by_service: Mutex<HashMap<&'static str, Result<DescriptorPool, String>>>,
    /// An `Any` may have a type from the schema of any service.
    all: OnceLock<Vec<DescriptorPool>>,
    /// Long messages are converted one at a time, which bounds the threads and the memory that they take.
    turn: Arc<tokio::sync::Mutex<()>>,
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
        let name = call.service().descriptor().name;
        let found = self.pool(call.service())?.get_service_by_name(name).zip(call.descriptor());
        let method = found.and_then(|(service, method)| service.methods().find(|one| one.name() == method.name));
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
    pub(super) async fn request(&self, json: Bytes) -> Result<Bytes, Status> {
        self.run(json, |this, json| {
            let schema = this.method.input();
            ucrpc_json::read(json, &schema, this.others(), this.dialect).map(Bytes::from).map_err(|error| {
                let remedy = if error.is_ignorable() && this.dialect == Dialect::Brpc { LENIENT } else { "" };
                Status::new(Code::EREQUEST, format!("the body is not JSON for {}: {error}{remedy}", schema.full_name()))
            })
        })
        .await
    }

    pub(super) async fn response(&self, message: Bytes) -> Result<Bytes, Status> {
        self.run(message, |this, message| {
            let json = ucrpc_json::write(message, &this.method.output(), this.others(), (this.dialect, Layout::Line));
            let failed = |error| Status::new(Code::ERESPONSE, format!("the response has no form in JSON: {error}"));
            json.map(Bytes::from).map_err(failed)
        })
        .await
    }

    fn others(&self) -> &[DescriptorPool] {
        self.schemas.all.get().map_or(&[], Vec::as_slice)
    }

    /// A long message gets a thread, which inherits the low priority of the one that starts it.
    async fn run<T: Send + 'static>(
        &self,
        bytes: Bytes,
        work: fn(&Self, &[u8]) -> Result<T, Status>,
    ) -> Result<T, Status> {
        if bytes.len() <= IN_PLACE {
            return work(self, &bytes);
        }
        let (turn, (give, take)) = (self.schemas.turn.clone().lock_owned().await, oneshot::channel());
        let (this, lent) = (self.clone(), bytes.clone());
        let thread = std::thread::Builder::new().name("ucrpc-json".to_owned()).spawn(move || {
            let result = work(&this, &lent);
            drop((lent, turn));
            let _ = give.send(result);
        });
        if thread.is_err() {
            return work(self, &bytes);
        }
        take.await.unwrap_or_else(|_| Err(Status::internal("the conversion of JSON has panicked")))
    }
}

#[cfg(test)]
mod tests {
    use prost_reflect::prost_types::{FileDescriptorProto, MethodDescriptorProto, ServiceDescriptorProto};

    use super::*;

    #[test]
    fn only_a_long_message_leaves_the_thread_of_the_health_checks() {
        let (name, empty) = (Some("a".to_owned()), Some(".google.protobuf.Empty".to_owned()));
        let method = MethodDescriptorProto {
            name: name.clone(),
            input_type: empty.clone(),
            output_type: empty,
            ..Default::default()
        };
        let service = vec![ServiceDescriptorProto { name: name.clone(), method: vec![method], options: None }];
        let (mut pool, dependency) = (DescriptorPool::global(), vec!["google/protobuf/empty.proto".to_owned()]);
        pool.add_file_descriptor_proto(FileDescriptorProto { name, dependency, service, ..Default::default() })
            .unwrap();
        let method = pool.services().next().unwrap().methods().next().unwrap();
        let converter = Converter { method, dialect: Dialect::Brpc, schemas: Arc::default() };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for (len, is_here) in [(IN_PLACE, true), (IN_PLACE + 1, false), (IN_PLACE + 1, false)] {
            let thread = runtime.block_on(converter.run(vec![0; len].into(), |_, _| Ok(std::thread::current().id())));
            assert_eq!(thread.unwrap() == std::thread::current().id(), is_here);
        }
    }
}
