use std::{fs, time::Duration};

use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Code, Request,
    codec::CompressionEncoding::Gzip,
    metadata::MetadataValue,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint},
    tunnel::{Route, upstream},
};

use crate::{
    Outcome, block,
    blocks::{Block, blocks_client::BlocksClient},
};

type Client = BlocksClient<Channel>;

/// The blocks of a stream, which fill several windows.
const BLOCKS: u64 = 1100;

async fn connect(way: &str, port: &str) -> Outcome<Channel> {
    let plain = format!("http://127.0.0.1:{port}");
    let secured = Endpoint::from_shared(format!("https://127.0.0.1:{port}"))?;
    Ok(match way {
        "plain" => Endpoint::from_shared(plain)?.connect().await?,
        "lazy" => Channel::from_shared(plain)?.concurrency_limit(4).connect_lazy(),
        "list" => Channel::balance_list([plain.parse()?].into_iter()),
        "upstream" => upstream::transport::Endpoint::from_shared(plain)?.connect().await?.into(),
        "tls" => secured.tls(crate::tls()?).connect().await?,
        "tls-config" => {
            let config = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(fs::read("ca.crt")?));
            secured.tls_config(config)?.connect().await?
        }
        "own-server" => {
            ucrpc_rpc::Channel::builder(format!("tcp://127.0.0.1:{port}")).timeout(None).connect().await?.into()
        }
        _ => return Err("unknown way".into()),
    })
}

fn with_key(key: &'static str) -> Request<Block> {
    let mut request = Request::new(block(7));
    request.metadata_mut().insert(key, 1.into());
    request
}

async fn unary(client: &mut Client) -> Outcome {
    let start = |number| {
        let mut client = client.clone();
        tokio::spawn(async move { client.echo(block(number)).await.unwrap().into_inner() == block(number) })
    };
    for call in (0..32).map(start).collect::<Vec<_>>() {
        assert!(call.await?, "a block has changed");
    }

    let mut compressing = client.clone().send_compressed(Gzip).accept_compressed(Gzip);
    assert!(compressing.echo(block(1)).await?.into_inner() == block(1));

    let marks = [MetadataValue::from_bytes(b"\0\xff"), MetadataValue::from_bytes(b"second")];
    let mut request = Request::new(block(0));
    for mark in &marks {
        request.metadata_mut().append_bin("mark-bin", mark.clone());
    }
    assert!(client.echo(request).await?.metadata().get_all_bin("mark-bin").iter().eq(&marks));
    Ok(())
}

async fn errors(client: &mut Client) {
    let failed = client.echo(with_key("fail")).await.unwrap_err();
    assert_eq!((failed.code(), failed.message()), (Code::Aborted, "100 % défunt"));
    assert_eq!(failed.details(), block(7).data);
    assert_eq!(client.echo(with_key("stranger")).await.unwrap_err().code(), Code::Unauthenticated);

    let mut hanging = with_key("hang");
    hanging.set_timeout(Duration::from_millis(20));
    assert_eq!(client.echo(hanging).await.unwrap_err().code(), Code::Cancelled);

    let too_large = client.clone().max_decoding_message_size(1000).echo(block(1)).await;
    assert_eq!(too_large.unwrap_err().code(), Code::OutOfRange);
}

async fn streams(client: &mut Client) -> Outcome {
    let mut exported = client.export(Block { number: BLOCKS, ..Block::default() }).await?.into_inner();
    for number in 0..BLOCKS {
        assert!(exported.message().await? == Some(block(number)), "block {number} has changed");
    }
    assert!(exported.message().await?.is_none());

    let mut broken = client.export(Block { number: 0, data: "fail".into() }).await?.into_inner();
    assert_eq!(broken.message().await.unwrap_err().code(), Code::DataLoss);

    let imported = client.import(tokio_stream::iter((0..BLOCKS).map(block))).await?;
    assert_eq!(imported.into_inner().number, BLOCKS);

    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    let mut followed = client.follow(ReceiverStream::new(receiver)).await?.into_inner();
    for number in 0..10 {
        sender.send(block(number)).await?;
        assert!(followed.message().await? == Some(block(number)), "block {number} has changed");
    }
    drop(sender);
    assert!(followed.message().await?.is_none());
    Ok(())
}

pub async fn call(way: &str, port: &str) -> Outcome {
    let channel = connect(way, port).await?;
    let mut client = BlocksClient::new(channel.clone());

    // The first calls take gRPC if the server is slow to answer.
    if ["plain", "lazy", "tls"].contains(&way) {
        for _ in 0..3000 {
            if client.echo(block(0)).await?.metadata().contains_key("transport") {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    unary(&mut client).await?;
    errors(&mut client).await;
    streams(&mut client).await?;

    let seen = client.echo(block(0)).await?.metadata().clone();
    if way == "tls" {
        assert!(seen.contains_key("certified"));
    }
    if let Route::Tunnel(_) = channel.transport() {
        assert!(seen.contains_key("transport"));
    }
    println!("{}", channel.transport());
    Ok(())
}
