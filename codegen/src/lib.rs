//! Generates ucrpc services and clients from .proto files, in a `build.rs`, without `protoc`.
//!
//! ```no_run
//! // build.rs
//! fn main() -> std::io::Result<()> {
//!     ucrpc_build::compile_protos(&["proto/echo.proto"], &["proto"])
//! }
//! ```
//!
//! Include the result with `mod echo { ucrpc::include_proto!("example"); }`, where `example` is the package in the `.proto` file.
//! If files import other packages, `mod proto { ucrpc::include_proto!(); }` includes all of them: `proto::example::v1::Query`.
//! Generated code needs the crate `ucrpc` and no other, in edition 2021 or newer.
//!
//! prost generates the messages. For a service `Echo`, the modules `echo_client` and `echo_server` contain:
//!
//! - `echo_client::EchoClient<C>`: has a method for each rpc. It returns a `Call`: set its options, then await it;
//! - `echo_server::Echo`: the trait to implement, with an `async fn` for each rpc. Those that you leave out answer `ENOMETHOD`;
//! - `echo_server::EchoServer<T>`: turns an implementation into a `Service` for a server;
//! - `echo_server::DESCRIPTOR`: the names of the service and its methods.
//!
//! **Streams.** Where the `.proto` file says `stream`, methods take or return a `ucrpc::Streaming`, which ends with a status:
//!
//! | | client | handler |
//! |---|---|---|
//! | `List(A) returns (stream B)` | `let mut entries = client.list(a).await?;` | `-> Result<Streaming<B>, Status>` |
//! | `Put(stream A) returns (B)` | `let b = client.put(Streaming::new(..)).await?;` | `request: Streaming<A>` |
//! | `Chat(stream A) returns (stream B)` | `let mut replies = client.chat(Streaming::new(..)).await?;` | both |
//!
//! **Bytes.** `bytes` fields are `bytes::Bytes`. One that is a large part of its frame shares the frame's memory. Others are
//! copied, so that keeping one costs about its own size.
//!
//! **Text that is not UTF-8.** C++ programs with proto2 may put any bytes into `string` fields. Such a message is refused, unless the
//! field is `bytes` in your copy of the `.proto` file, which changes nothing on the wire. [`Builder::strings_as_bytes`] does the same.
//!
//! **Editions.** Files with `edition = "2023";` are read by `protoc` only. Give `compile_protos` the descriptor set that it makes:
//! `protoc --include_imports --include_source_info -o api.binpb api.proto`.

#![forbid(unsafe_code)]

mod embed;
mod generator;
mod load;
mod names;
mod set;
mod source;

use std::io;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost_build::Module;
use prost_types::{DescriptorProto, FileDescriptorSet, field_descriptor_proto::Type};

/// Compiles `.proto` files with the defaults of [`configure`]. `includes` are the directories in which imports are found. Each file must
/// be inside one of them.
///
/// # Errors
///
/// If a file cannot be read or is not valid, or the output cannot be written.
pub fn compile_protos(protos: &[impl AsRef<Path>], includes: &[impl AsRef<Path>]) -> io::Result<()> {
    configure().compile(protos, includes)
}

/// Reads `.proto` files and everything that they import, as [`compile_protos`] does, and generates nothing. Custom options are left
/// out.
///
/// # Errors
///
/// If a file cannot be read or is not valid.
pub fn read_protos(protos: &[impl AsRef<Path>], includes: &[impl AsRef<Path>]) -> io::Result<FileDescriptorSet> {
    load::load(protos, includes)
}

/// Returns a builder with the defaults: it generates clients and servers into `OUT_DIR`.
pub fn configure() -> Builder {
    let mut config = prost_build::Config::new();
    config.bytes(["."]).include_file(ALL);
    Builder { client: true, server: true, descriptors: false, rerun: true, out_dir: None, as_bytes: Vec::new(), config }
}

/// The file with a module for each package, which `include_proto!()` includes.
const ALL: &str = "_all_packages.rs";

/// Configures the generated code.
///
/// # Examples
///
/// This generates only a client. A `build.rs` leaves out [`Self::out_dir`], so that `include_proto!` finds the code.
///
/// ```
/// # let temporary = tempfile::tempdir()?;
/// # let folder = temporary.path();
/// let proto = folder.join("hello.proto");
/// std::fs::write(&proto, r#"
///     syntax = "proto3";
///     package hello;
///     service Greeter { rpc Greet(Text) returns (Text); }
///     message Text { string text = 1; }
/// "#)?;
///
/// ucrpc_build::configure().build_server(false).out_dir(folder).compile(&[proto], &[folder])?;
///
/// let code = std::fs::read_to_string(folder.join("hello.rs"))?;
/// assert!(code.contains("struct GreeterClient") && !code.contains("struct GreeterServer"));
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
#[must_use = "nothing is generated before `compile`"]
pub struct Builder {
    client: bool,
    server: bool,
    descriptors: bool,
    rerun: bool,
    out_dir: Option<PathBuf>,
    as_bytes: Vec<String>,
    config: prost_build::Config,
}

impl Builder {
    /// Whether to generate clients. Default: yes.
    pub fn build_client(mut self, yes: bool) -> Self {
        self.client = yes;
        self
    }

    /// Whether to generate servers. Default: yes.
    pub fn build_server(mut self, yes: bool) -> Self {
        self.server = yes;
        self
    }

    /// Whether each server embeds the schema of its `.proto` file and its imports, without comments. JSON and gRPC's
    /// reflection need it. Default: no.
    pub fn descriptors(mut self, yes: bool) -> Self {
        self.descriptors = yes;
        self
    }

    /// Where to write the files. Default: `OUT_DIR`, which Cargo sets for build scripts.
    pub fn out_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.out_dir = Some(dir.into());
        self
    }

    /// Whether Cargo runs the build script again when a `.proto` file changes. Default: yes.
    pub fn emit_rerun_if_changed(mut self, yes: bool) -> Self {
        self.rerun = yes;
        self
    }

    /// Uses the Rust type or module `rust` for `proto` (for example `.package.Message`) instead of generating it.
    pub fn extern_path(mut self, proto: impl Into<String>, rust: impl Into<String>) -> Self {
        self.config.extern_path(proto, rust);
        self
    }

    /// Adds an attribute to the types at `path`.
    pub fn type_attribute(mut self, path: impl AsRef<str>, attribute: impl AsRef<str>) -> Self {
        self.config.type_attribute(path, attribute);
        self
    }

    /// Adds an attribute to the fields at `path`.
    pub fn field_attribute(mut self, path: impl AsRef<str>, attribute: impl AsRef<str>) -> Self {
        self.config.field_attribute(path, attribute);
        self
    }

    /// Generates the `string` fields at `path` as `bytes`, so that they take text that is not UTF-8: `.package.Message.field`, a message
    /// or package, or `.` for all. Keys of maps stay strings.
    pub fn strings_as_bytes(mut self, path: impl Into<String>) -> Self {
        self.as_bytes.push(path.into());
        self
    }

    /// Sets other options of prost. For example, `config.bytes` lists the `bytes` fields that are `Bytes`; the others become `Vec<u8>`. The service generator, prost's paths and the output directory are set after this.
    pub fn prost_config(mut self, configure: impl FnOnce(&mut prost_build::Config)) -> Self {
        configure(&mut self.config);
        self
    }

    /// Compiles `.proto` files. `includes` are the directories in which imports are found. Each file must be inside one of them.
    ///
    /// # Errors
    ///
    /// If a file cannot be read or is not valid, or the output cannot be written.
    pub fn compile(mut self, protos: &[impl AsRef<Path>], includes: &[impl AsRef<Path>]) -> io::Result<()> {
        let mut files = load::load(protos, includes)?;
        // Clients see the fields as they are declared.
        let declared = self.descriptors.then(|| files.clone());
        for file in &mut files.file {
            let package = if file.package().is_empty() { String::new() } else { format!(".{}", file.package()) };
            file.message_type.iter_mut().for_each(|message| self.change_strings(&package, message));
        }
        if self.rerun {
            for path in protos.iter().map(AsRef::as_ref).chain(includes.iter().map(AsRef::as_ref)) {
                println!("cargo:rerun-if-changed={}", path.display());
            }
        }
        let packages: Vec<String> = files.file.iter().map(|file| file.package().to_owned()).collect();
        if let Some(dir) = &self.out_dir {
            self.config.out_dir(dir);
        }
        let generator = generator::Generator { client: self.client, server: self.server, files: declared };
        self.config
            .prost_path("::ucrpc::__generated::prost")
            .prost_types_path("::ucrpc::prost_types")
            .service_generator(Box::new(generator))
            .compile_fds(files)?;
        match self.out_dir {
            // `include_proto!` looks only into `OUT_DIR`.
            Some(dir) => _ = fs::remove_file(dir.join(ALL)),
            None => name_as_declared(&packages)?,
        }
        Ok(())
    }

    fn change_strings(&self, outside: &str, message: &mut DescriptorProto) {
        let name = format!("{outside}.{}", message.name());
        let is_map = message.options.as_ref().is_some_and(|options| options.map_entry());
        for field in &mut message.field {
            let full = format!("{name}.{}", field.name());
            let is_chosen = |path: &String| {
                path == "."
                    || full.strip_prefix(path.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            };
            if field.r#type() == Type::String
                && !(is_map && field.name() == "key")
                && self.as_bytes.iter().any(is_chosen)
            {
                field.set_type(Type::Bytes);
                field.default_value = field.default_value.take().map(|text| text.as_bytes().escape_ascii().to_string());
            }
        }
        message.nested_type.iter_mut().for_each(|inner| self.change_strings(&name, inner));
    }
}

/// prost names files as Rust names modules: `google.r#type.rs`, `_.rs`. `include_proto!` finds them by the package's own name, too.
fn name_as_declared(packages: &[String]) -> io::Result<()> {
    let Some(dir) = env::var_os("OUT_DIR").map(PathBuf::from) else { return Ok(()) };
    for package in packages {
        let file = Module::from_protobuf_package_name(package).to_file_name_or("_");
        let declared = dir.join(format!("{package}.rs"));
        if file != format!("{package}.rs") && dir.join(&file).exists() {
            fs::write(declared, format!("include!({file:?});\n"))?;
        }
    }
    Ok(())
}
