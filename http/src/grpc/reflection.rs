//! gRPC's server reflection, v1 and v1alpha, which have the same messages.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::OnceLock,
};

use bytes::Bytes;
use futures_util::future::{Either, select};
use prost::{Message, Oneof};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use ucrpc_rpc::__private::{MessageBatch, server_stopping};
use ucrpc_rpc::{__private::decode_request_message, Status, call::ResponseParts, server::Monitor};

use super::{answer::Answer, health, messages::Messages};

pub(super) fn is_called(service: &str, method: &str) -> bool {
    matches!(service, "grpc.reflection.v1.ServerReflection" | "grpc.reflection.v1alpha.ServerReflection")
        && method == "ServerReflectionInfo"
}

/// The schemas of a server. The first client makes it read them.
#[derive(Default)]
pub(crate) struct Reflection(OnceLock<Index>);

impl Reflection {
    pub(super) async fn serve(
        &self,
        mut requests: Messages,
        answer: &mut Answer<'_>,
        server: &Monitor,
    ) -> Result<(), Status> {
        let index = self.0.get_or_init(|| Index::new(server));
        answer.begin(&ResponseParts::default())?;
        loop {
            // Tools keep this call open, and the server would wait for it.
            let request = match select(server_stopping(server), pin!(requests.next())).await {
                Either::Left(_) => return Err(Status::unavailable("the server is stopping")),
                Either::Right((request, _)) => request?,
            };
            let Some(request) = request else { return Ok(()) };
            let Request { host, question } = decode_request_message(request.clone())?;
            let found = index.find(question.ok_or_else(|| Status::invalid_argument("the request asks nothing"))?);
            let text = "not found: a service has its schema after ucrpc_build's descriptors(true)";
            let found = found.or_else(|| {
                Some(Found::Error(Failure { code: ucrpc_rpc::GrpcCode::NotFound as i32, text: text.into() }))
            });
            answer.send(MessageBatch::of(&Response { host, request, found })).await?;
        }
    }
}

#[derive(Default)]
struct Index {
    services: BTreeSet<&'static str>,
    /// Each file's bytes and imports, by its name.
    files: BTreeMap<String, (Bytes, Vec<String>)>,
    /// The file of each symbol.
    symbols: BTreeMap<String, String>,
    /// The file of each extension, by message and number.
    extensions: BTreeMap<String, BTreeMap<i32, String>>,
}

fn join(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") }
}

impl Index {
    fn new(server: &Monitor) -> Self {
        let mut index = Self::default();
        for service in server.services() {
            index.services.insert(service.descriptor().name);
            // A set has the same form as an answer with files. Each file keeps its bytes, because prost's types drop editions and options.
            let set = service.file_descriptor_set().and_then(|set| Files::decode(Bytes::from_static(set)).ok());
            set.into_iter().flat_map(|set| set.files).for_each(|file| index.add(file));
        }
        index.services.insert(health::SERVICE);
        if !index.symbols.contains_key(health::SERVICE) {
            index.add(health::file().encode_to_vec().into());
        }
        index
    }

    fn add(&mut self, serialized: Bytes) {
        let Ok(file) = FileDescriptorProto::decode(&serialized[..]) else { return };
        if self.files.contains_key(file.name()) {
            return;
        }
        self.files.insert(file.name().to_owned(), (serialized, file.dependency.clone()));
        for service in &file.service {
            let service_name = self.declare(file.name(), file.package(), service.name());
            service.method.iter().for_each(|method| _ = self.declare(file.name(), &service_name, method.name()));
        }
        self.add_scope(file.name(), file.package(), &file.message_type, &file.enum_type, &file.extension);
    }

    fn add_scope(
        &mut self,
        file: &str,
        scope: &str,
        messages: &[DescriptorProto],
        enums: &[EnumDescriptorProto],
        extensions: &[FieldDescriptorProto],
    ) {
        for message in messages {
            let inner = self.declare(file, scope, message.name());
            message.field.iter().for_each(|field| _ = self.declare(file, &inner, field.name()));
            message.oneof_decl.iter().for_each(|oneof| _ = self.declare(file, &inner, oneof.name()));
            self.add_scope(file, &inner, &message.nested_type, &message.enum_type, &message.extension);
        }
        for one in enums {
            self.declare(file, scope, one.name());
            one.value.iter().for_each(|value| _ = self.declare(file, scope, value.name()));
        }
        for extension in extensions {
            self.declare(file, scope, extension.name());
            let numbers = self.extensions.entry(extension.extendee().trim_start_matches('.').to_owned()).or_default();
            numbers.insert(extension.number(), file.to_owned());
        }
    }

    /// Notes a symbol, and returns its full name.
    fn declare(&mut self, file: &str, scope: &str, name: &str) -> String {
        let full = join(scope, name);
        self.symbols.insert(full.clone(), file.to_owned());
        full
    }

    fn find(&self, question: Question) -> Option<Found> {
        match question {
            Question::File(name) => self.with_imports(&name),
            Question::Symbol(name) => self.with_imports(self.symbols.get(&name)?),
            Question::Extension(one) => self.with_imports(self.extensions.get(&one.message)?.get(&one.number)?),
            Question::Extensions(message) => {
                self.symbols.get(&message)?;
                let numbers = self.extensions.get(&message).iter().flat_map(|all| all.keys().copied()).collect();
                Some(Found::Extensions(Extensions { message, numbers }))
            }
            Question::Services(_) => {
                Some(Found::Services(Services { names: self.services.iter().map(|name| (*name).to_owned()).collect() }))
            }
        }
    }

    /// A file, and after it all that it imports.
    fn with_imports(&self, name: &str) -> Option<Found> {
        let (mut open, mut seen, mut files) = (vec![name], BTreeSet::from([name]), Vec::new());
        while let Some(name) = open.pop() {
            let (bytes, imports) = self.files.get(name)?;
            files.push(bytes.clone());
            open.extend(imports.iter().map(String::as_str).filter(|import| seen.insert(import)));
        }
        Some(Found::Files(Files { files }))
    }
}

#[derive(Message)]
struct Request {
    #[prost(string, tag = "1")]
    host: String,
    #[prost(oneof = "Question", tags = "3, 4, 5, 6, 7")]
    question: Option<Question>,
}

#[derive(Oneof)]
enum Question {
    #[prost(string, tag = "3")]
    File(String),
    #[prost(string, tag = "4")]
    Symbol(String),
    #[prost(message, tag = "5")]
    Extension(Extension),
    #[prost(string, tag = "6")]
    Extensions(String),
    #[prost(string, tag = "7")]
    Services(String),
}

#[derive(Message)]
struct Extension {
    #[prost(string, tag = "1")]
    message: String,
    #[prost(int32, tag = "2")]
    number: i32,
}

#[derive(Message)]
struct Response {
    #[prost(string, tag = "1")]
    host: String,
    #[prost(bytes = "bytes", tag = "2")]
    request: Bytes,
    #[prost(oneof = "Found", tags = "4, 5, 6, 7")]
    found: Option<Found>,
}

#[derive(Oneof)]
enum Found {
    #[prost(message, tag = "4")]
    Files(Files),
    #[prost(message, tag = "5")]
    Extensions(Extensions),
    #[prost(message, tag = "6")]
    Services(Services),
    #[prost(message, tag = "7")]
    Error(Failure),
}

#[derive(Message)]
struct Files {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    files: Vec<Bytes>,
}

#[derive(Message)]
struct Extensions {
    #[prost(string, tag = "1")]
    message: String,
    #[prost(int32, repeated, tag = "2")]
    numbers: Vec<i32>,
}

#[derive(Message)]
struct Services {
    /// Each name is field 1 of a message of its own.
    #[prost(message, repeated, tag = "1")]
    names: Vec<String>,
}

#[derive(Message)]
struct Failure {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    text: String,
}
