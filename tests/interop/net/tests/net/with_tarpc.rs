//! tarpc, whose frames are made by a codec on any stream.

use futures::StreamExt;
use tarpc::{
    client::Config,
    context, serde_transport,
    server::{BaseChannel, Channel},
    tokio_serde::formats::Bincode,
};
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use ucrpc_net::{TcpListener, TcpStream};

#[tarpc::service]
trait Echo {
    async fn echo(text: String) -> String;
}

#[derive(Clone)]
struct Service;

impl Echo for Service {
    async fn echo(self, _: context::Context, text: String) -> String {
        text
    }
}

fn framed(stream: TcpStream) -> Framed<TcpStream, LengthDelimitedCodec> {
    Framed::new(stream, LengthDelimitedCodec::new())
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_return_what_they_sent() {
    for scheme in ["auto://", "ucx://"] {
        let listener = TcpListener::bind(format!("{scheme}127.0.0.1:0")).await.unwrap();
        let address = format!("{scheme}{}", listener.local_addr().unwrap());
        let serving = tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let transport = serde_transport::new(framed(stream), Bincode::default());
            let calls = BaseChannel::with_defaults(transport).execute(Service.serve());
            calls.for_each_concurrent(None, |call| call).await;
        });
        let transport = serde_transport::new(framed(TcpStream::connect(&address).await.unwrap()), Bincode::default());
        let client = EchoClient::new(Config::default(), transport).spawn();
        let calls = (0..100).map(|number| {
            let (client, text) = (client.clone(), number.to_string().repeat(number * 100));
            async move { assert_eq!(client.echo(context::current(), text.clone()).await.unwrap(), text) }
        });
        futures::future::join_all(calls).await;
        drop(client);
        serving.await.unwrap();
    }
}
