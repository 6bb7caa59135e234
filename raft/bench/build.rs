//! Generates tonic's client and server from a description in Rust, which needs no `protoc`.

use tonic_build::manual::{Builder, Method, Service};

fn main() {
    let method = |name: &str, route: &str, input: &str| {
        let method = Method::builder().name(name).route_name(route).codec_path("tonic_prost::ProstCodec");
        method.input_type(format!("crate::grpc::{input}")).output_type("crate::grpc::Value")
    };
    let service = Service::builder()
        .name("Peer")
        .package("bench")
        .method(method("append", "Append", "Batch").client_streaming().server_streaming().build())
        .method(method("vote", "Vote", "Value").build());
    Builder::new().build_transport(false).compile(&[service.build()]);
    println!("cargo:rerun-if-changed=build.rs");
}
