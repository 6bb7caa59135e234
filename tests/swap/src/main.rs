//! Calls its own server through libraries that make their channels themselves, and prints what each call has come through.
//! Nothing here needs ucrpc.

use std::error::Error;
use std::sync::mpsc::Receiver;

use opentelemetry_otlp::{SpanExporter, WithTonicConfig};
use tonic::transport::{Channel, Server, server::TcpIncoming};
use tonic::{Request, Status, service::InterceptorLayer};
use vllm_proto::{GetServerInfoRequest, control_client::ControlClient};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // A crate logs under the name of its library, with which the names of its types begin.
    println!("log target: {}", std::any::type_name::<Channel>().split("::").next().unwrap_or_default());

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = format!("http://{}", listener.local_addr()?);

    // Only the tunnel's user agent ends without a third number.
    let (tell, seen) = std::sync::mpsc::channel();
    let note = move |request: Request<()>| -> Result<_, Status> {
        let agent = request.metadata().get("user-agent");
        _ = tell.send(if agent.is_some_and(|agent| agent.as_bytes().ends_with(b"/0.14")) { "tunnel" } else { "gRPC" });
        Ok(request)
    };

    let server = Server::builder()
        .accept_http1(true)
        .layer(InterceptorLayer::new(note))
        .layer(tonic_web::GrpcWebLayer::new())
        .add_service(tonic_health::server::health_reporter().1)
        .add_service(tonic_reflection::server::Builder::configure().build_v1()?);
    tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));

    // The server lacks etcd's and vLLM's services, but its layer sees their calls. A balanced channel stays on gRPC.
    let mut etcd = etcd_client::Client::connect([&address], None).await?;
    report("etcd-client", &seen, async || _ = etcd.get("key", None).await).await;

    let check = async || assert!(swap_library::is_serving(address.clone()).await.expect("the server answers"));
    report("swap-library", &seen, check).await;

    // This compiles only if the library and the program have the same `Channel`.
    let channel = Channel::from_shared(address.clone())?.connect_lazy();
    SpanExporter::builder().with_tonic().with_channel(channel).build()?;

    let ask = async || {
        let mut client = ControlClient::connect(address.clone()).await.expect("the server listens");
        _ = client.get_server_info(GetServerInfoRequest::default()).await;
    };
    report("vllm-proto", &seen, ask).await;
    Ok(())
}

/// Prints what carries a library's `call`. A first call takes gRPC if the server stalls for a second, so this tries several times.
async fn report(library: &str, seen: &Receiver<&str>, mut call: impl AsyncFnMut()) {
    let mut path = "no call";
    for _ in 0..20 {
        call().await;
        path = seen.try_iter().last().unwrap_or("no call");
        if path == "tunnel" {
            break;
        }
    }
    println!("{library}: {path}");
}
