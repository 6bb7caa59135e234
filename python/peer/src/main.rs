//! `peer serve ADDRESS` serves `probe.Probe`, and prints its address. `peer call ADDRESS` checks such a server.
//! `peer embed ADDRESS TEXT` prints the embedding that the server of `models.py` computes.

use std::{
    error::Error,
    time::{Duration, Instant},
};

use ucrpc::{
    Bytes, CallContext, Channel, Code, GrpcCode, Server, Status, Streaming,
    raw::{
        call::{MethodName, RawMessage},
        client::Call,
    },
    transport::park_on,
};

#[allow(unreachable_pub, reason = "it is generated")]
mod probe {
    ucrpc::include_proto!("probe");
}
use probe::{
    Note,
    probe_client::ProbeClient,
    probe_server::{Probe, ProbeServer},
};

const ARRAYS: &str = "ucrpc-arrays";

fn number(number: i64) -> Note {
    Note { number, ..Note::default() }
}

struct Handlers;

impl Probe for Handlers {
    async fn echo(&self, cx: &mut CallContext, note: Note) -> Result<Note, Status> {
        cx.response.metadata = cx.metadata().clone();
        let attachment = cx.take_attachment();
        cx.set_attachment(attachment);
        Ok(note)
    }

    async fn fail(&self, _: &mut CallContext, note: Note) -> Result<Note, Status> {
        if let Ok(kind @ 1..) = u8::try_from(-note.number) {
            return Err(GrpcCode::from_number(kind).status(note.text).with_detail(&u32::from(kind)));
        }
        Err(Status::new(Code::from_wire(note.number as i32), note.text).with_metadata("hint", "try later"))
    }

    async fn time_left(&self, cx: &mut CallContext, _: Note) -> Result<Note, Status> {
        Ok(number(cx.deadline().remaining(Instant::now()).map_or(-1, |left| left.as_millis() as i64)))
    }

    async fn count(&self, _: &mut CallContext, note: Note) -> Result<Streaming<Note>, Status> {
        let end = (!note.text.is_empty()).then(|| Err(Status::not_found(note.text)));
        Ok(Streaming::iter((0..note.number).map(number).map(Ok).chain(end)))
    }

    async fn sum(&self, _: &mut CallContext, mut notes: Streaming<Note>) -> Result<Note, Status> {
        let mut sum = 0;
        while let Some(note) = notes.next().await {
            sum += note?.number;
        }
        Ok(number(sum))
    }

    /// Each answer has the attachment of its note.
    async fn double(&self, _: &mut CallContext, notes: Streaming<Note>) -> Result<Streaming<Note>, Status> {
        let mut notes = notes.with_attachments();
        let next = move || notes.blocking_next().map(|pair| pair.map(|(note, data)| (number(2 * note.number), data)));
        let (mut sender, doubled) = Streaming::channel(1);
        std::thread::spawn(move || {
            let sent = std::iter::from_fn(next).try_for_each(|note: Result<_, Status>| park_on(sender.send(note?)));
            match sent {
                Ok(()) => sender.finish(),
                Err(status) => sender.fail(status),
            }
        });
        Ok(doubled.attach())
    }
}

async fn numbers(mut notes: Streaming<Note>) -> (Vec<i64>, Option<Status>) {
    let mut numbers = Vec::new();
    while let Some(note) = notes.next().await {
        match note {
            Ok(note) => numbers.push(note.number),
            Err(status) => return (numbers, Some(status)),
        }
    }
    (numbers, None)
}

async fn check(channel: Channel) -> Result<(), Status> {
    let client = ProbeClient::new(channel);
    let floats: Bytes = (0..300_000).flat_map(|index| (index as f32).to_le_bytes()).collect();
    let described = r#"[["x","float32",[1000,300]]]"#;
    let echo = || client.echo(number(7)).attachment(floats.clone());
    let reply = echo().metadata(ARRAYS, described).metadata("trace", "t").await?;
    assert_eq!((reply.number, reply.attachment()), (7, &floats));
    assert_eq!((reply.metadata().get(ARRAYS), reply.metadata().get("trace")), (Some(described), Some("t")));
    assert_eq!(echo().await?.attachment(), &floats);
    let misfit = echo().metadata(ARRAYS, r#"[["x","float32",[7]]]"#).await.expect_err("the description is wrong");
    assert_eq!(misfit.code(), Code::EREQUEST);

    let failed = client.fail(Note { text: "gone".into(), number: 2 }).await.expect_err("it fails");
    assert_eq!((&failed, failed.metadata().get("hint")), (&Status::not_found("gone"), Some("try later")));
    for kind in 1..=16_u32 {
        let failed = client.fail(number(-i64::from(kind))).await.expect_err("it fails");
        assert_eq!((failed.kind() as u32, failed.detail()), (kind, Some(kind)));
    }
    assert_eq!(client.absent(number(0)).await.expect_err("it is absent").code(), Code::ENOMETHOD);
    let left = client.time_left(number(0)).timeout(Duration::from_secs(100)).await?.number;
    assert!((50_000..=100_000).contains(&left), "{left} ms");

    assert_eq!(numbers(client.count(number(1000)).await?).await, ((0..1000).collect(), None));
    let broken = client.count(Note { text: "end".into(), number: 2 }).await?;
    assert_eq!(numbers(broken).await, (vec![0, 1], Some(Status::not_found("end"))));
    let requests = || Streaming::iter((1..=3).map(number).map(Ok));
    assert_eq!(client.sum(requests()).await?.number, 6);
    assert_eq!(numbers(client.double(requests()).await?).await, (vec![2, 4, 6], None));
    Ok(())
}

async fn embed(channel: Channel, text: &str) -> Result<Vec<f32>, Status> {
    let arguments = RawMessage(serde_json::json!({ "texts": [text] }).to_string().into());
    let method = MethodName::from_static("models.Encoder", "embed");
    let reply = Call::<_, _, RawMessage>::new(channel, method, arguments).await?;
    assert_eq!(reply.metadata().get(ARRAYS), Some(r#"[["result","float32",[1,384]]]"#));
    Ok(reply.attachment().as_chunks().0.iter().copied().map(f32::from_le_bytes).collect())
}

fn connect(address: &str) -> Result<Channel, Status> {
    let channel = Channel::builder(address).timeout(Duration::from_secs(60)).connect_lazy()?;
    park_on(channel.connected())?;
    Ok(channel)
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", address] => {
            let server = Server::builder().service(ProbeServer::new(Handlers)).listen(address).start()?;
            println!("{}", server.address());
            park_on(server.stopped());
        }
        ["call", address] => {
            let channel = connect(address)?;
            park_on(check(channel.clone()))?;
            println!("{}", channel.transports().last().ok_or("no connection is open")?);
        }
        ["embed", address, text] => println!("{:?}", park_on(embed(connect(address)?, text))?),
        _ => return Err("use `serve ADDRESS`, `call ADDRESS` or `embed ADDRESS TEXT`".into()),
    }
    Ok(())
}
