//! Writes the code of a service: client, trait and server. prost-build formats it.

use std::{collections::VecDeque, fmt::Write as _};

use prost_build::{Method, Service, ServiceGenerator};
use prost_types::method_options::IdempotencyLevel;

use crate::{file::File, graph::Graph, layout::Layouts, required::Checks, rust_names::module_name};

/// Generates the code of services, and adds the checks to that of messages.
#[derive(Debug)]
pub(crate) struct Generator {
    pub(crate) client: bool,
    pub(crate) server: bool,
    /// All files, if servers embed their descriptors.
    pub(crate) files: Option<Vec<File>>,
    pub(crate) graph: Graph,
    pub(crate) layouts: Layouts,
    pub(crate) checks: Checks,
    /// The package of each file that prost has not finished yet, in its order.
    pub(crate) packages: VecDeque<String>,
}

/// Methods that every client has. An rpc of this name gets an underscore.
const TAKEN_IN_CLIENT: [&str; 5] = ["new", "connect", "connect_lazy", "caller", "clone"];

impl ServiceGenerator for Generator {
    fn generate(&mut self, service: Service, buf: &mut String) {
        if self.client {
            write_client(&service, buf);
        }
        if self.server {
            let layout = |method: &Method| self.layouts.expression(&self.graph, &method.input_proto_type);
            let layouts: Vec<_> = service.methods.iter().map(layout).collect();
            write_server(&service, self.files.as_deref(), &layouts, buf);
        }
    }

    /// prost calls this after each file, with all the code that its package has so far.
    fn finalize(&mut self, buf: &mut String) {
        if let Some(package) = self.packages.pop_front().filter(|package| !self.packages.contains(package)) {
            self.checks.add_to(buf, &self.graph, &package);
        }
    }
}

/// `write!` to a `String` cannot fail.
macro_rules! put {
    ($buf:expr, $($arg:tt)*) => {{
        let _ = writeln!($buf, $($arg)*);
    }};
}

/// Lints that generated code does not follow.
const ALLOW: &str = "    #![allow(unused_imports, unused_variables, unused_mut, dead_code, missing_docs, unreachable_pub, clippy::all)]";

fn write_client(service: &Service, buf: &mut String) {
    let name = &service.name;
    let module = module_name(&service.name);
    let full = full_name(service);
    put!(buf, "/// Client of the service `{full}`.");
    put!(buf, "pub mod {module}_client {{");
    put!(buf, "{ALLOW}");
    put!(buf, "    use ::ucrpc::__generated as rpc;");
    write_docs(
        buf,
        &service.comments,
        1,
        &format!("Calls the service `{full}`."),
        Some("Clones share the connections. `C` makes the calls: a channel, or a replacement for tests."),
    );
    put!(buf, "    #[derive(Debug, Clone)]");
    put!(buf, "    pub struct {name}Client<C = ::ucrpc::Channel> {{");
    put!(buf, "        caller: C,");
    put!(buf, "    }}");
    put!(buf, "    impl {name}Client {{");
    put!(
        buf,
        "        /// Connects to a server with the default settings: `{name}Client::connect(\"auto://node7:8000\")`."
    );
    put!(buf, "        ///");
    put!(buf, "        /// # Errors");
    put!(buf, "        ///");
    put!(buf, "        /// The reason why no connection could be opened in time.");
    put!(buf, "        pub async fn connect(");
    put!(buf, "            address: impl rpc::IntoAddress,");
    put!(buf, "        ) -> ::core::result::Result<Self, ::ucrpc::Status> {{");
    put!(buf, "            ::ucrpc::Channel::connect(address).await.map(Self::new)");
    put!(buf, "        }}");
    put!(buf, "        /// As `connect`, but the first call connects. Programs without an executor can use this.");
    put!(buf, "        ///");
    put!(buf, "        /// # Errors");
    put!(buf, "        ///");
    put!(buf, "        /// If the address is not valid.");
    put!(buf, "        pub fn connect_lazy(");
    put!(buf, "            address: impl rpc::IntoAddress,");
    put!(buf, "        ) -> ::core::result::Result<Self, ::ucrpc::Status> {{");
    put!(buf, "            Ok(Self::new(::ucrpc::Channel::builder(address).connect_lazy()?))");
    put!(buf, "        }}");
    put!(buf, "    }}");
    put!(buf, "    impl<C: rpc::RawCaller> {name}Client<C> {{");
    put!(
        buf,
        "        /// Creates a client that makes its calls with `caller`: a channel, or a replacement for tests."
    );
    put!(buf, "        pub fn new(caller: C) -> Self {{ Self {{ caller }} }}");
    put!(buf, "        /// Returns what makes the calls.");
    put!(buf, "        pub fn caller(&self) -> &C {{ &self.caller }}");
    for method in &service.methods {
        write_call(&full, method, buf);
    }
    put!(buf, "    }}");
    put!(buf, "}}");
}

/// Writes a method of the client.
fn write_call(full: &str, method: &Method, buf: &mut String) {
    let (input, output) = types(method);
    let (rust_name, proto_name) = (client_method_name(&method.name), &method.proto_name);
    write_docs(buf, &method.comments, 2, &format!("Calls `{proto_name}`."), None);
    let request = request_name(method);
    put!(buf, "        pub fn {rust_name}(&self, {request}: {input}) -> rpc::Call<C, {input}, {output}> {{");
    put!(buf, "            rpc::Call::new(");
    put!(buf, "                self.caller.clone(),");
    put!(buf, "                rpc::MethodName::from_static(\"{full}\", \"{proto_name}\"),");
    put!(buf, "                {request},");
    put!(buf, "            )");
    // `IDEMPOTENT` is not enough. The first copy of a repeated write can arrive after the caller's next write, and undo it.
    if method.options.idempotency_level() == IdempotencyLevel::NoSideEffects {
        put!(buf, "            .repeatable(true)");
    }
    put!(buf, "        }}");
}

fn write_server(service: &Service, files: Option<&[File]>, layouts: &[Option<String>], buf: &mut String) {
    let name = &service.name;
    let module = module_name(&service.name);
    let full = full_name(service);
    put!(buf, "/// Server side of the service `{full}`.");
    put!(buf, "pub mod {module}_server {{");
    put!(buf, "{ALLOW}");
    put!(buf, "    use ::ucrpc::__generated as rpc;");
    write_descriptor(service, &full, buf);
    write_trait(service, &full, buf);
    // The parameter must not have the service's name.
    let t = if name == "T" { "U" } else { "T" };
    put!(buf, "    /// Serves a `{t}`. Give it to `ServerBuilder::service`. Clones share the same `{t}`.");
    put!(buf, "    #[derive(Debug)]");
    put!(buf, "    pub struct {name}Server<{t}> {{ inner: rpc::Implementation<{t}> }}");
    put!(buf, "    impl<{t}: {name}> {name}Server<{t}> {{");
    put!(buf, "        /// Serves `inner`.");
    put!(buf, "        pub fn new(inner: {t}) -> Self {{ Self::from_arc(::std::sync::Arc::new(inner)) }}");
    put!(buf, "        /// Serves `inner` and shares it with its other owners.");
    put!(
        buf,
        "        pub fn from_arc(inner: ::std::sync::Arc<{t}>) -> Self {{ Self {{ inner: rpc::Implementation::new(inner) }} }}"
    );
    put!(buf, "    }}");
    put!(buf, "    impl<{t}> ::core::clone::Clone for {name}Server<{t}> {{");
    put!(buf, "        fn clone(&self) -> Self {{ Self {{ inner: ::core::clone::Clone::clone(&self.inner) }} }}");
    put!(buf, "    }}");
    put!(buf, "    impl<{t}: {name}> ::ucrpc::Service for {name}Server<{t}> {{");
    put!(buf, "        fn descriptor(&self) -> &'static rpc::ServiceDescriptor {{ &DESCRIPTOR }}");
    if let Some(files) = files {
        let set = crate::embed::descriptors(files, &service.package, &service.proto_name);
        put!(buf, "        fn file_descriptor_set(&self) -> ::core::option::Option<&'static [u8]> {{");
        put!(buf, "            ::core::option::Option::Some(b\"{}\")", set.escape_ascii());
        put!(buf, "        }}");
    }
    write_layouts(layouts, buf);
    put!(buf, "        fn call(");
    put!(buf, "            &self,");
    put!(buf, "            method: rpc::MethodId,");
    put!(buf, "            mut context: ::ucrpc::CallContext,");
    put!(buf, "            message: rpc::Bytes,");
    put!(buf, "        ) -> rpc::ReplyFuture {{");
    put!(buf, "            match method.0 {{");
    for (at, method) in service.methods.iter().enumerate() {
        write_arm(at, method, name, buf);
    }
    put!(buf, "                _ => rpc::no_such_method(context),");
    put!(buf, "            }}");
    put!(buf, "        }}");
    put!(buf, "    }}");
    put!(buf, "}}");
}

/// Writes `Service::request_layout`, if a method has one.
fn write_layouts(layouts: &[Option<String>], buf: &mut String) {
    if layouts.iter().all(Option::is_none) {
        return;
    }
    put!(buf, "        fn request_layout(");
    put!(buf, "            &self,");
    put!(buf, "            method: rpc::MethodId,");
    put!(buf, "        ) -> ::core::option::Option<&'static rpc::RequestLayout> {{");
    put!(buf, "            match method.0 {{");
    for (at, layout) in layouts.iter().enumerate().filter_map(|(at, layout)| Some((at, layout.as_ref()?))) {
        put!(buf, "                {at} => ::core::option::Option::Some(const {{ &{layout} }}),");
    }
    put!(buf, "                _ => ::core::option::Option::None,");
    put!(buf, "            }}");
    put!(buf, "        }}");
}

fn write_descriptor(service: &Service, full: &str, buf: &mut String) {
    put!(buf, "    /// The names of `{full}` and its methods.");
    put!(buf, "    pub const DESCRIPTOR: rpc::ServiceDescriptor = rpc::ServiceDescriptor {{");
    put!(buf, "        name: \"{full}\",");
    put!(buf, "        methods: &[");
    for method in &service.methods {
        put!(buf, "            rpc::MethodDescriptor {{");
        put!(buf, "                name: \"{}\",", method.proto_name);
        put!(buf, "                client_streaming: {},", method.client_streaming);
        put!(buf, "                server_streaming: {},", method.server_streaming);
        put!(buf, "            }},");
    }
    put!(buf, "        ],");
    put!(buf, "    }};");
}

fn write_trait(service: &Service, full: &str, buf: &mut String) {
    write_docs(
        buf,
        &service.comments,
        1,
        &format!("The service `{full}`."),
        Some("Implement this trait with an `async fn` for each method. Those that you leave out answer `ENOMETHOD`."),
    );
    put!(buf, "    pub trait {}: ::core::marker::Send + ::core::marker::Sync + 'static {{", service.name);
    for method in &service.methods {
        let (input, output) = types(method);
        write_docs(buf, &method.comments, 2, &format!("Serves `{}`.", method.proto_name), None);
        put!(buf, "        fn {}(", method.name);
        put!(buf, "            &self,");
        put!(buf, "            cx: &mut ::ucrpc::CallContext,");
        put!(buf, "            {}: {input},", request_name(method));
        put!(
            buf,
            "        ) -> impl ::core::future::Future<Output = ::core::result::Result<{output}, ::ucrpc::Status>> + ::core::marker::Send {{"
        );
        put!(buf, "            rpc::not_implemented(cx)");
        put!(buf, "        }}");
    }
    put!(buf, "    }}");
}

fn write_arm(at: usize, method: &Method, service: &str, buf: &mut String) {
    put!(buf, "                {at} => self.inner.call(move |inner| async move {{");
    let call = format!("{service}::{}(&*inner, &mut context, request)", method.name);
    if method.client_streaming || method.server_streaming {
        write_streaming_result(method, &call, buf);
    } else {
        put!(buf, "                    let result = match rpc::decode_request_message(message) {{");
        put!(
            buf,
            "                        Ok(request) => {call}.await.map(|response| rpc::MessageBuf::encode(&response, 0)),"
        );
        put!(buf, "                        Err(status) => Err(status),");
        put!(buf, "                    }};");
    }
    put!(buf, "                    rpc::Reply {{ result, context }}");
    put!(buf, "                }}),");
}

fn write_streaming_result(method: &Method, call: &str, buf: &mut String) {
    put!(buf, "                    let result = async {{");
    let (_, output) = message_types(method);
    if method.client_streaming {
        put!(buf, "                        let mut stream = rpc::ServedStream::accept::<{output}>(&mut context)?;");
        put!(buf, "                        let request = stream.requests();");
        put!(buf, "                        let response = stream.run({call}).await??;");
    } else {
        put!(buf, "                        let request = rpc::decode_request_message(message)?;");
        put!(buf, "                        let stream = rpc::ServedStream::accept::<{output}>(&mut context)?;");
        put!(buf, "                        let response = {call}.await?;");
    }
    if method.server_streaming {
        put!(buf, "                        stream.send(&mut context, response).await");
    } else {
        put!(buf, "                        stream.reply(&response)");
    }
    put!(buf, "                    }}.await;");
}

fn request_name(method: &Method) -> &'static str {
    if method.client_streaming { "requests" } else { "request" }
}

/// Writes the comments of the `.proto` file, or `summary` if there are none, and then `more`.
fn write_docs(buf: &mut String, comments: &prost_build::Comments, indent: u8, summary: &str, more: Option<&str>) {
    let mut comments = comments.clone();
    // Detached comments do not describe this item.
    comments.leading_detached.clear();
    let pad = "    ".repeat(indent.into());
    if comments.leading.is_empty() && comments.trailing.is_empty() {
        put!(buf, "{pad}/// {summary}");
    } else {
        comments.append_with_indent(indent, buf);
    }
    if let Some(more) = more {
        put!(buf, "{pad}///");
        put!(buf, "{pad}/// {more}");
    }
}

fn full_name(service: &Service) -> String {
    if service.package.is_empty() {
        service.proto_name.clone()
    } else {
        format!("{}.{}", service.package, service.proto_name)
    }
}

fn client_method_name(name: &str) -> String {
    if TAKEN_IN_CLIENT.contains(&name) { format!("{name}_") } else { name.to_owned() }
}

/// What a method takes and returns, as paths from inside the generated module.
fn types(method: &Method) -> (String, String) {
    let stream = |message, is_stream| if is_stream { format!("::ucrpc::Streaming<{message}>") } else { message };
    let (input, output) = message_types(method);
    (stream(input, method.client_streaming), stream(output, method.server_streaming))
}

fn message_types(method: &Method) -> (String, String) {
    (from_inside(&method.input_type), from_inside(&method.output_type))
}

fn from_inside(path: &str) -> String {
    // prost turns google.protobuf.BoolValue into `bool`, and so on.
    let builtin = path == "()" || (path.starts_with(char::is_lowercase) && !path.contains("::"));
    if builtin || path.starts_with("::") || path.starts_with("crate::") {
        path.to_owned()
    } else {
        format!("super::{path}")
    }
}
