//! Makes one request to a server of axum, and says what has carried it. It compiles on every system, and only Linux has the tunnel.

use tower::ServiceExt;
use ucrpc_tonic::transport::{Endpoint, Server};
use ucrpc_tonic::{body::Body, tunnel::Caller};

async fn handle(request: axum::extract::Request) {
    match request.extensions().get().and_then(Caller::transport) {
        Some(transport) => println!("the server sees {transport}"),
        None => println!("the server sees HTTP/2"),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let app = axum::Router::new().fallback(handle);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let (listener, _) = Server::builder().share(listener, app.clone())?;
    let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr()?))?;
    let app = app.layer(listener.offer_layer());
    tokio::spawn(axum::serve(listener, app).into_future());

    let channel = endpoint.connect().await?;
    channel.clone().oneshot(http::Request::new(Body::empty())).await?;
    println!("the client's calls take {}", channel.transport());
    Ok(())
}
