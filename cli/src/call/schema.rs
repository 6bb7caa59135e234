//! Finds a method's types in `.proto` files, and converts its messages from and to JSON.

use std::path::{Path, PathBuf};

use prost_reflect::{DescriptorPool, MessageDescriptor, MethodDescriptor, ServiceDescriptor};
use ucrpc_json::{Dialect, Layout};

use super::serialized::Serialized;
use crate::exit::{Exit, Failure};

/// A method.
pub(crate) struct Method {
    descriptor: MethodDescriptor,
}

impl Method {
    /// Finds a method. The service can be named without its package if that is unique.
    pub(crate) fn find(files: &[PathBuf], include: &[PathBuf], service: &str, method: &str) -> Result<Self, Failure> {
        let pool = compile(files, include)?;
        let service = find_service(&pool, service)?;
        let Some(descriptor) = service.methods().find(|found| found.name() == method) else {
            let names: Vec<String> = service.methods().map(|m| m.name().to_owned()).collect();
            let text = format!("{} has no method {method}", service.full_name());
            return Err(Failure::usage(text).hint(format!("one of {}", names.join(", "))));
        };
        Ok(Self { descriptor })
    }

    /// The service's full name.
    pub(crate) fn service(&self) -> String {
        self.descriptor.parent_service().full_name().to_owned()
    }

    pub(crate) fn name(&self) -> String {
        self.descriptor.name().to_owned()
    }

    /// Whether requests and responses are streams.
    pub(crate) fn streams(&self) -> (bool, bool) {
        (self.descriptor.is_client_streaming(), self.descriptor.is_server_streaming())
    }

    /// Converts a request from JSON.
    pub(crate) fn request(&self, json: &str) -> Result<Serialized, Failure> {
        let message = ucrpc_json::read(json.as_bytes(), &self.descriptor.input(), &[], Dialect::Tool);
        Ok(Serialized(message.map_err(|error| self.wrong(&error))?.into()))
    }

    /// Converts the requests of a stream: JSON values one after the other.
    pub(crate) fn requests(&self, json: &str) -> Result<Vec<Serialized>, Failure> {
        ucrpc_json::values(json).map(|value| self.request(value.map_err(|error| self.wrong(&error))?)).collect()
    }

    fn wrong(&self, error: &ucrpc_json::Error) -> Failure {
        let input = self.descriptor.input();
        let text = format!("the JSON is not a valid {}: {error}", input.full_name());
        Failure::usage(text).hint(fields(error.message().unwrap_or(&input)))
    }

    /// Converts a response to JSON: one line for each message of a stream, else indented.
    pub(super) fn response(&self, message: &[u8]) -> Result<String, Failure> {
        let output = self.descriptor.output();
        let layout = if self.descriptor.is_server_streaming() { Layout::Line } else { Layout::Indented };
        let json = ucrpc_json::write(message, &output, &[], (Dialect::Tool, layout)).map_err(|error| {
            Failure::new(Exit::Failed, format!("the response is not a valid {}: {error}", output.full_name()))
                .hint("check that the server uses the same .proto file; --raw prints the bytes")
        })?;
        Ok(String::from_utf8_lossy_owned(json))
    }
}

/// Lists a message's fields.
fn fields(message: &MessageDescriptor) -> String {
    let field = |f: prost_reflect::FieldDescriptor| {
        let list = if f.is_list() { "repeated " } else { "" };
        format!("{} ({list}{:?})", f.json_name(), f.kind())
    };
    let fields: Vec<String> = message.fields().map(field).collect();
    match fields.is_empty() {
        true => format!("{} has no fields", message.full_name()),
        false => format!("its fields: {}", fields.join(", ")),
    }
}

fn compile(files: &[PathBuf], include: &[PathBuf]) -> Result<DescriptorPool, Failure> {
    let mut folders: Vec<PathBuf> = include.to_vec();
    if folders.is_empty() {
        let parent = |file: &PathBuf| match file.parent() {
            Some(folder) if folder != Path::new("") => folder.to_owned(),
            _ => PathBuf::from("."),
        };
        folders = files.iter().map(parent).collect();
        folders.dedup();
    }
    let read = ucrpc_build::__private::read_for_json(files, &folders).map_err(|error| {
        let text = error.to_string();
        match text.contains("import '") {
            true => Failure::usage(text).hint("-I DIR says where to look for imports"),
            false => Failure::usage(text),
        }
    })?;
    DescriptorPool::from_file_descriptor_set(read).map_err(|error| Failure::usage(format!("{error:?}")))
}

/// Finds a service by its full name, or without its package if that is unique.
fn find_service(pool: &DescriptorPool, name: &str) -> Result<ServiceDescriptor, Failure> {
    if let Some(service) = pool.get_service_by_name(name) {
        return Ok(service);
    }
    let named: Vec<ServiceDescriptor> = pool.services().filter(|service| service.name() == name).collect();
    match named.as_slice() {
        [service] => Ok(service.clone()),
        [] => {
            let all: Vec<String> = pool.services().map(|service| service.full_name().to_owned()).collect();
            let hint = if all.is_empty() {
                "the file declares no services".to_owned()
            } else {
                format!("one of {}", all.join(", "))
            };
            Err(Failure::usage(format!("the .proto file has no service {name}")).hint(hint))
        }
        several => {
            let all: Vec<&str> = several.iter().map(ServiceDescriptor::full_name).collect();
            Err(Failure::usage(format!("several services are called {name}"))
                .hint(format!("one of {}", all.join(", "))))
        }
    }
}
