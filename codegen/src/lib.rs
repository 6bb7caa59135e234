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
//! **Required fields.** Decoding a message fails if it lacks a `required` field, at any depth, or if a required enum has a number that
//! the enum does not declare. The error names the field. This also holds for prost's `decode` and `merge`.
//!
//! **Extensions** become fields of the message that they extend, if one call of `compile` reads both. An extension that gets no code,
//! such as one of a message from [`Builder::extern_path`], causes a warning. Custom options get none.
//!
//! **Names.** If two fields would have the same name in Rust, such as `poolId` and `pool_id`, one gets its number as a suffix:
//! `pool_id_1`. A field whose name is already in snake case keeps it. If two types or rpcs would, the error names both.
//! A client's method for the rpc `New`, `Connect`, `ConnectLazy`, `Caller` or `Clone` ends with an underscore.
//!
//! **Editions.** Files with `edition = "2023";` are read by `protoc` only. Give `compile_protos` the descriptor set that it makes:
//! `protoc --include_imports --include_source_info -o api.binpb api.proto`.

#![forbid(unsafe_code)]

mod editions;
mod embed;
mod extensions;
mod file;
mod generator;
mod graph;
mod layout;
mod load;
mod locate;
mod names;
mod paths;
mod repairs;
mod required;
mod rust_names;
mod set;
mod similar;
mod source;
mod walk;

use std::io;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost_build::Module;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FileDescriptorProto, FileDescriptorSet,
    field_descriptor_proto::Type,
};

use crate::{
    graph::Graph,
    layout::Layouts,
    paths::{Extern, PROST_PATH, is_within},
    required::Checks,
    rust_names::Naming,
    source::CustomOptions,
};

/// What the command line tool and the Python package need of the loader. It is no API.
#[doc(hidden)]
pub mod __private {
    use std::{io, path::PathBuf};

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use crate::{load::load, set::Set, similar, source::CustomOptions};

    /// Reads files in the form that `ucrpc-json` takes.
    pub fn read_for_json(protos: &[PathBuf], includes: &[PathBuf]) -> io::Result<FileDescriptorSet> {
        let schema = load(protos, includes, CustomOptions::Dropped)?;
        Ok(FileDescriptorSet { file: schema.files.iter().map(similar::for_json).collect() })
    }

    /// Reads files into a serialized set, with their custom options. A JSON name that a field has not chosen may differ from `protoc`'s.
    pub fn read_with_options(protos: &[PathBuf], includes: &[PathBuf]) -> io::Result<Vec<u8>> {
        let files = load(protos, includes, CustomOptions::Kept)?.files.into_iter().map(|file| file.declared).collect();
        Ok(Set { files, for_json: None }.encode_to_vec())
    }

    /// The name by which other files import `file`.
    pub fn import_name(file: &std::path::Path, includes: &[PathBuf]) -> io::Result<PathBuf> {
        crate::locate::import_name(includes, file)
    }
}

/// Compiles `.proto` files with the defaults of [`configure`]. `includes` are the directories in which imports are found. Each file must
/// be inside one of them, and may also be named as an import would name it.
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
    let schema = load::load(protos, includes, CustomOptions::Dropped)?;
    Ok(FileDescriptorSet { file: schema.files.into_iter().map(|file| file.proto).collect() })
}

/// Returns a builder with the defaults: it generates clients and servers into `OUT_DIR`.
pub fn configure() -> Builder {
    let mut config = prost_build::Config::new();
    config.bytes(["."]).include_file(ALL);
    Builder {
        client: true,
        server: true,
        descriptors: false,
        rerun: true,
        out_dir: None,
        as_bytes: Vec::new(),
        elsewhere: Extern(vec![".google.protobuf".to_owned()]),
        config,
    }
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
    elsewhere: Extern,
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
        let proto = proto.into();
        self.config.extern_path(&proto, rust);
        self.elsewhere.0.push(proto);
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
    /// If a file cannot be read or is not valid, if two declarations would have the same name in Rust, or if the output cannot be written.
    pub fn compile(mut self, protos: &[impl AsRef<Path>], includes: &[impl AsRef<Path>]) -> io::Result<()> {
        let schema = load::load(protos, includes, CustomOptions::Dropped)?;
        if self.rerun {
            schema.paths.iter().for_each(|path| println!("cargo:rerun-if-changed={}", path.display()));
        }
        let mut files: Vec<_> = schema.files.iter().map(|file| file.proto.clone()).collect();
        for warning in extensions::move_into_messages(&mut files, &self.elsewhere) {
            println!("cargo:warning={warning}");
        }
        repairs::resolve_aliases(&mut files);
        for file in &mut files {
            repairs::clean_comments(file);
            walk::change_messages(file, |at, message| self.change_strings(&at.name, message));
        }
        // Errors at run time name the fields as they are declared, so the graph comes before they are renamed.
        let graph = Graph::new(&files);
        files.iter_mut().for_each(rust_names::separate_fields);
        let strips_enum_prefix = self.strips_enum_prefix()?;
        Naming { elsewhere: &self.elsewhere, client: self.client, server: self.server, strips_enum_prefix }
            .check(&files)?;
        for field in Graph::new(&files).recursive_fields() {
            self.config.boxed(field);
        }

        let packages: Vec<String> = files.iter().map(|file| file.package().to_owned()).collect();
        let generator = generator::Generator {
            client: self.client,
            server: self.server,
            layouts: Layouts::new(&graph),
            checks: Checks::new(&graph, &files, &schema.files.iter().flat_map(|file| &file.closed_enums).collect()),
            graph,
            packages: packages.clone().into(),
            files: self.descriptors.then_some(schema.files),
        };
        if let Some(dir) = &self.out_dir {
            self.config.out_dir(dir);
        }
        self.config
            .prost_path(PROST_PATH)
            .prost_types_path("::ucrpc::prost_types")
            .service_generator(Box::new(generator))
            .compile_fds(FileDescriptorSet { file: files })?;
        match self.out_dir {
            // `include_proto!` looks only into `OUT_DIR`.
            Some(dir) => _ = fs::remove_file(dir.join(ALL)),
            None => name_as_declared(&packages)?,
        }
        Ok(())
    }

    fn change_strings(&self, name: &str, message: &mut DescriptorProto) {
        let is_map = walk::is_map_entry(message);
        for field in &mut message.field {
            let full = format!("{name}.{}", field.name());
            if field.r#type() == Type::String
                && !(is_map && field.name() == "key")
                && self.as_bytes.iter().any(|path| path == "." || is_within(&full, path))
            {
                field.set_type(Type::Bytes);
                field.default_value = field.default_value.take().map(|text| text.as_bytes().escape_ascii().to_string());
            }
        }
    }

    /// Returns false after prost's `retain_enum_prefix`. prost has no getter for that, so this looks at the code for one enum.
    fn strips_enum_prefix(&mut self) -> io::Result<bool> {
        let value = EnumValueDescriptorProto { name: Some("PROBE_VALUE".to_owned()), ..Default::default() };
        let probe = EnumDescriptorProto { name: Some("Probe".to_owned()), value: vec![value], ..Default::default() };
        let file = FileDescriptorProto { name: Some(String::new()), enum_type: vec![probe], ..Default::default() };
        let code = self.config.generate(vec![(Module::from_protobuf_package_name(""), file)])?;
        Ok(!code.values().any(|code| code.contains("ProbeValue")))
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
