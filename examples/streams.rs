//! Serves and calls the three kinds of streaming methods. The service is in `proto/words.proto`.

use ucrpc::{CallContext, Server, Status, Streaming};

#[allow(unreachable_pub, reason = "generated code is public")]
mod words {
    ucrpc::include_proto!("words");
}
use words::{
    Text, Total,
    words_client::WordsClient,
    words_server::{Words, WordsServer},
};

fn text(text: &str) -> Text {
    Text { text: text.to_owned() }
}

struct Editor;

impl Words for Editor {
    async fn split(&self, _cx: &mut CallContext, request: Text) -> Result<Streaming<Text>, Status> {
        let words: Vec<_> = request.text.split_whitespace().map(|word| Ok(text(word))).collect();
        Ok(Streaming::iter(words))
    }

    async fn count(&self, _cx: &mut CallContext, mut requests: Streaming<Text>) -> Result<Total, Status> {
        let mut words = 0;
        // A stream that breaks off yields an error, so `None` means that all requests have arrived.
        while let Some(request) = requests.next().await {
            words += request?.text.split_whitespace().count() as u64;
        }
        Ok(Total { words })
    }

    async fn shout(&self, _cx: &mut CallContext, mut requests: Streaming<Text>) -> Result<Streaming<Text>, Status> {
        let (mut sender, replies) = Streaming::channel(16);
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                sender.send(text(&request?.text.to_uppercase())).await?;
            }
            // If the task ends without this call, the client gets an error instead of the end of the stream.
            sender.finish();
            Ok::<_, Status>(())
        });
        Ok(replies)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let server =
        Server::builder().concurrent(true).service(WordsServer::new(Editor)).listen("auto://127.0.0.1:0").start()?;
    let client = WordsClient::connect(server.address()).await?;

    // The server streams.
    let mut words = client.split(text("one two")).await?;
    while let Some(word) = words.next().await {
        println!("split: {}", word?.text);
    }

    // The client streams.
    let total = client.count(Streaming::iter([Ok(text("one two")), Ok(text("three"))])).await?;
    println!("count: {}", total.words);

    // Both sides stream. The client reads each reply before it sends the next request.
    let (mut sender, requests) = Streaming::channel(16);
    let mut replies = client.shout(requests).await?;
    for word in ["ping", "pong"] {
        sender.send(text(word)).await?;
        println!("shout: {}", replies.next().await.ok_or("the replies ended early")??.text);
    }
    sender.finish();
    assert!(replies.next().await.is_none());
    Ok(())
}
