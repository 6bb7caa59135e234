//! The README's store, with an echo. It is written by hand to shorten the build; a user generates such code from a `.proto` file.

use std::{collections::HashMap, sync::Mutex};

use bytes::Bytes;
use ucrpc_rpc::{
    CallContext, Channel, Service, Status,
    call::{MethodName, RawMessage, Reply},
    client::Call,
    service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor, no_such_method},
    wire::MessageBuf,
};

const fn unary(name: &'static str) -> MethodDescriptor {
    MethodDescriptor { name, client_streaming: false, server_streaming: false }
}

const STORE: ServiceDescriptor =
    ServiceDescriptor { name: "store.Store", methods: &[unary("Put"), unary("Get"), unary("Echo")] };

// The id of a method is its index in the descriptor.
const PUT: MethodId = MethodId(0);
const GET: MethodId = MethodId(1);
const ECHO: MethodId = MethodId(2);

/// Keeps attachments in memory. The message of a request is the key.
#[derive(Default)]
pub(crate) struct Store(Mutex<HashMap<Bytes, Bytes>>);

impl Service for Store {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &STORE
    }

    fn call(&self, method: MethodId, mut context: CallContext, key: Bytes) -> ReplyFuture {
        let values = || self.0.lock().expect("no handler panics");
        let attachment = match method {
            PUT => {
                values().insert(key, context.take_attachment());
                Ok(Bytes::new())
            }
            GET => values().get(&key).cloned().ok_or_else(|| Status::not_found("no such key")),
            ECHO => Ok(context.take_attachment()),
            _ => return no_such_method(context),
        };

        let result = attachment.map(|attachment| {
            context.set_attachment(attachment);
            MessageBuf::copy_from_slice(&[], 0)
        });
        Box::pin(std::future::ready(Reply { result, context }))
    }
}

type StoreCall = Call<Channel, RawMessage, RawMessage>;

#[derive(Clone)]
pub(crate) struct StoreClient(pub(crate) Channel);

impl StoreClient {
    pub(crate) fn put(&self, key: &str) -> StoreCall {
        self.call("Put", key)
    }

    pub(crate) fn get(&self, key: &str) -> StoreCall {
        self.call("Get", key)
    }

    pub(crate) fn echo(&self) -> StoreCall {
        self.call("Echo", "")
    }

    fn call(&self, method: &'static str, key: &str) -> StoreCall {
        Call::new(self.0.clone(), MethodName::from_static(STORE.name, method), RawMessage(key.to_owned().into()))
    }
}
