//! Serves or calls the three kinds of typed streams. `released.sh` builds this against the last release and against today's crates,
//! and `cli/tests/released.rs` lets each build call the other.
//!
//! `serve ADDRESS` runs until it is killed. `call ADDRESS` checks all results, and prints the name of its transport.

use ucrpc::{CallContext, Channel, Code, Server, Status, Streaming};

#[allow(unreachable_pub, reason = "generated code is public")]
mod words {
    ucrpc::include_proto!("words");
}
use words::{
    Text, Total,
    words_client::WordsClient,
    words_server::{Words, WordsServer},
};

/// The server ends a stream with an error when it comes to this word.
const FORBIDDEN: &str = "forbidden";

fn text(text: impl Into<String>) -> Text {
    Text { text: text.into() }
}

fn checked(word: &str) -> Result<Text, Status> {
    if word == FORBIDDEN { Err(Status::invalid_argument(FORBIDDEN)) } else { Ok(text(word)) }
}

struct Editor;

impl Words for Editor {
    async fn split(&self, _: &mut CallContext, request: Text) -> Result<Streaming<Text>, Status> {
        Ok(Streaming::iter(Vec::from_iter(request.text.split(' ').map(checked))))
    }

    async fn count(&self, _: &mut CallContext, mut requests: Streaming<Text>) -> Result<Total, Status> {
        let mut words = 0;
        while let Some(request) = requests.next().await {
            checked(&request?.text)?;
            words += 1;
        }
        Ok(Total { words })
    }

    async fn shout(&self, _: &mut CallContext, mut requests: Streaming<Text>) -> Result<Streaming<Text>, Status> {
        let (mut sender, replies) = Streaming::channel(16);
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                sender.send(text(request?.text.to_ascii_uppercase())).await?;
            }
            sender.finish();
            Ok::<_, Status>(())
        });
        Ok(replies)
    }
}

/// Short words, which share frames, and long ones, which together exceed a stream's window.
fn many_words() -> Vec<String> {
    Vec::from_iter((0..2000).map(|number| format!("w{number}").repeat(if number % 400 == 399 { 200_000 } else { 1 })))
}

fn stream_of(words: &[String]) -> Streaming<Text> {
    Streaming::iter(Vec::from_iter(words.iter().map(|word| Ok(text(word)))))
}

async fn read_all(mut replies: Streaming<Text>) -> Result<Vec<String>, Status> {
    let mut words = Vec::new();
    while let Some(reply) = replies.next().await {
        words.push(reply?.text);
    }
    Ok(words)
}

async fn check(client: &WordsClient) -> Result<(), Status> {
    let words = many_words();
    assert!(read_all(client.split(text(words.join(" "))).await?).await? == words, "other words");
    assert_eq!(client.count(stream_of(&words)).await?.words, words.len() as u64);
    let shouted = read_all(client.shout(stream_of(&words)).await?).await?;
    assert!(shouted == Vec::from_iter(words.iter().map(|word| word.to_ascii_uppercase())), "other words");

    let mut replies = client.split(text(format!("first {FORBIDDEN}"))).await?;
    assert_eq!(replies.next().await.transpose()?, Some(text("first")));
    assert_eq!(read_all(replies).await.map_err(|status| status.code()), Err(Code::EINVAL));
    let refused = client.count(stream_of(&[FORBIDDEN.into()])).await;
    assert_eq!(refused.map(drop).map_err(|status| status.code()), Err(Code::EINVAL));

    // A reader that leaves does not disturb the next stream, in which each message waits for the reply to the last one.
    drop(client.split(text(words.join(" "))).await?);
    let (mut sender, requests) = Streaming::channel(1);
    let mut replies = client.shout(requests).await?;
    for (word, reply) in [("ping", "PING"), ("pong", "PONG")] {
        sender.send(text(word)).await?;
        assert_eq!(replies.next().await.transpose()?, Some(text(reply)));
    }
    sender.finish();
    assert!(read_all(replies).await?.is_empty());
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    tokio::runtime::Runtime::new()?.block_on(async {
        match &arguments[..] {
            [role, address] if role == "serve" => {
                let server = Server::builder().service(WordsServer::new(Editor)).listen(address.as_str()).start()?;
                println!("listening {}", server.address());
                std::future::pending().await
            }
            [role, address] if role == "call" => {
                let channel = Channel::builder(address.as_str()).timeout(None).connect().await?;
                check(&WordsClient::new(channel.clone())).await?;
                println!("{}", channel.transports().join(" "));
                Ok(())
            }
            _ => Err("use serve ADDRESS or call ADDRESS".into()),
        }
    })
}
