//! Conversations with changed bytes, against a live server and a live client.
//!
//! They begin with the kept corpus of negotiation messages. `UCRPC_CONVERSATIONS` sets how many there are; a normal run has a
//! thousand.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    path::PathBuf,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use fastrand::Rng;
use libtest_mimic::Trial;
use testkit::raw::CLOSES;
use ucrpc::transport::__private::proto::{
    auth::{Transcript, Trust},
    hello::{self, Decoded, Message},
};

use super::WitnessedPeer;
use crate::{
    Outcome,
    process::{Env, KEY, Peer, SHARED_MEMORY, TRUST, soon},
};

/// As users run it; and with the right key and a UCX to talk to.
const STRANGER: Env<'static> = &[(TRUST, "default"), (SHARED_MEMORY, "1")];
const WITH_KEY: Env<'static> = &[("UCX_TLS", "tcp")];

/// Conversations at a time.
const THREADS: usize = 4;

pub(super) fn trials() -> Vec<Trial> {
    vec![
        Trial::test("hostile/mutations/server-and-strangers", || server(STRANGER, false)),
        Trial::test("hostile/mutations/server-and-key-holders", || server(WITH_KEY, true)),
        Trial::test("hostile/mutations/client", client),
    ]
}

fn conversations() -> usize {
    std::env::var("UCRPC_CONVERSATIONS")
        .map_or(testkit::scale::scaled(1000, 3000), |text| text.parse().expect("a number"))
}

/// Messages that decode, each also without the features that it demands: few peers have them, and the others would not get
/// beyond that field.
pub(super) fn corpus() -> Vec<Vec<u8>> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/transport_hello");
    let entries = std::fs::read_dir(folder).expect("the corpus");
    let good = entries.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with("ok-"));
    let mut all: Vec<_> = good.map(|entry| std::fs::read(entry.path()).expect("a file")).collect();
    assert!(all.len() >= 10, "the corpus is missing");
    all.sort();
    let modest: Vec<_> = all.iter().map(|bytes| without_demands(bytes)).collect();
    all.extend(modest);
    all
}

fn without_demands(bytes: &[u8]) -> Vec<u8> {
    let Ok(Decoded::Message(mut message, _)) = hello::decode(bytes) else { panic!("it decodes") };
    match &mut message {
        Message::ClientHello(hello) => hello.required_features = 0,
        Message::Accept(accept) => accept.required_features = 0,
        _ => {}
    }
    hello::encode(&message)
}

/// Changes some bytes, a field, or what follows what.
fn mutate(random: &mut Rng, corpus: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = corpus[random.usize(..corpus.len())].clone();
    for _ in 0..random.usize(..4) {
        let at = random.usize(..bytes.len());
        match random.usize(..6) {
            0 => bytes[at] = random.u8(..),
            1 => bytes[at] ^= 1 << random.usize(..8),
            2 => bytes.truncate(at.max(1)),
            3 => bytes.extend_from_slice(&corpus[random.usize(..corpus.len())]),
            4 => drop(bytes.splice(at..at, std::iter::repeat_n(random.u8(..), random.usize(..40)))),
            _ => {
                // A length that fits what is there reaches deeper.
                let len = bytes.len().saturating_sub(hello::ENVELOPE) as u32;
                if let Some(place) = bytes.get_mut(8..hello::ENVELOPE) {
                    place.copy_from_slice(&len.to_le_bytes());
                }
            }
        }
    }
    bytes
}

/// One conversation with a server; `sealed`: what answers a challenge has the right MAC. Returns the server's first word.
pub(super) fn talk(port: &str, random: &mut Rng, corpus: &[Vec<u8>], sealed: bool) -> &'static str {
    let mut stream = TcpStream::connect(port).expect("the server listens");
    stream.set_read_timeout(Some(CLOSES)).expect("a timeout");
    let first = mutate(random, corpus);
    let _ = stream.write_all(&first);
    let mut answer = [0; 512];
    // To anything else the server says nothing yet.
    let is_hello = matches!(hello::decode(&first), Ok(Decoded::Message(Message::ClientHello(_), _)));
    let heard = if sealed && is_hello { stream.read(&mut answer).unwrap_or(0) } else { 0 };
    if let (Ok(Decoded::Message(_, hello)), Ok(Decoded::Message(Message::Challenge(challenge), used))) =
        (hello::decode(&first), hello::decode(&answer[..heard]))
    {
        let trust = if challenge.open { Trust::Open } else { Trust::Key(KEY) };
        let mut transcript = Transcript::new(&trust, &first[..hello]);
        assert!(transcript.verify(&answer[..used]), "the server's own MAC is wrong");
        if let Ok(Decoded::Message(message, _)) = hello::decode(&mutate(random, corpus)) {
            let _ = stream.write_all(&transcript.seal(&message));
        }
    }
    let _ = stream.write_all(&mutate(random, corpus));
    let _ = stream.shutdown(Shutdown::Write);
    let mut said = answer[..heard].to_vec();
    if let Err(error) = stream.read_to_end(&mut said) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "the server does not close: {first:02x?}");
    }
    match hello::decode(&said) {
        Ok(Decoded::Message(Message::Accept(_), _)) => "accept",
        Ok(Decoded::Message(Message::Challenge(_), _)) => "challenge",
        Ok(Decoded::Message(Message::ShmInvite(_), _)) => "invite",
        Ok(Decoded::Message(Message::Reject(_), _)) => "reject",
        Ok(Decoded::NeedMore(_)) => "nothing",
        other => panic!("the server says {other:?}"),
    }
}

/// The corpus with a hello that has our key, so that half of the conversations get beyond it.
fn with_offers(mut corpus: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let offer = hello::Offer {
        nonce: [3; 32],
        lanes: hello::LaneSets { rdma: true, all: true },
        key: Some(KEY.id()),
        open: false,
    };
    let hello = hello::ClientHello { offer: Some(offer), ..testkit::raw::hello(hello::Want::Auto) };
    let bytes = hello::encode(&Message::ClientHello(hello));
    let count = corpus.len();
    corpus.extend(std::iter::repeat_n(bytes, count));
    corpus
}

/// The corpus with answers that open a connection over TCP, so that many conversations get beyond them.
fn with_accepts(mut corpus: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let accept = corpus.iter().find_map(|bytes| match hello::decode(bytes) {
        Ok(Decoded::Message(Message::Accept(accept), _)) if accept.transport == hello::Transport::Tcp => Some(accept),
        _ => None,
    });
    let accept = hello::Accept { fallback: None, required_features: 0, ..accept.expect("the corpus has one") };
    let accept = hello::encode(&Message::Accept(accept));
    let count = corpus.len();
    corpus.extend(std::iter::repeat_n(accept, count));
    corpus
}

fn server(env: Env<'static>, sealed: bool) -> Outcome {
    let mut bed = WitnessedPeer::new(env, "tcp", "mode=echo connect_timeout_ms=2000");
    let corpus = if sealed { with_offers(corpus()) } else { corpus() };
    let (left, all) = (AtomicUsize::new(conversations()), conversations());
    let port = bed.port().to_owned();
    let answers = Mutex::new(BTreeMap::<_, usize>::new());
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let (corpus, left, port, answers) = (&corpus, &left, &port, &answers);
            scope.spawn(move || {
                let mut random = Rng::with_seed(1 + thread as u64);
                while left.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok() {
                    let answer = talk(port, &mut random, corpus, sealed);
                    *answers.lock().expect("no panic").entry(answer).or_default() += 1;
                }
            });
        }
    });
    let answers = answers.into_inner().expect("no panic");
    println!("{all} conversations, by the server's first word: {answers:?}");
    for deep in if sealed { ["accept", "challenge"] } else { ["accept", "invite"] } {
        assert!(answers.get(deep).is_some_and(|count| *count > all / 50), "few get beyond the hello: {answers:?}");
    }
    bed.check_witness();
    soon().blocking("only the witness is left", || {
        bed.server.stat("connections") <= 1 && bed.server.stat("handshakes") == 0
    });
    bed.finish()
}

/// A server that answers whatever comes to its mind.
fn client() -> Outcome {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let place = listener.local_addr().expect("bound");
    let corpus = with_accepts(corpus());
    std::thread::spawn(move || {
        let mut random = Rng::with_seed(0);
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut hello = [0; 4096];
            let _ = stream.read(&mut hello);
            let _ = stream.write_all(&mutate(&mut random, &corpus));
            // Time to open the connection. The rest is then taken for frames.
            std::thread::sleep(Duration::from_millis(2));
            let _ = stream.write_all(&mutate(&mut random, &corpus));
        }
    });
    for env in [STRANGER, WITH_KEY] {
        let (mut client, all, mut opened) = (Peer::start("client", env), conversations() / 10, 0);
        for _ in 0..all {
            let line = client.ask(&format!("connect auto://{place} connect_timeout_ms=1000"), "connected");
            if line.get("ok") == "true" {
                opened += 1;
                client.expect_of("ended", line.get("id"));
            }
        }
        println!("{opened} of {all} answers opened a connection");
        assert!(opened > all / 50, "few get beyond the accept");
        client.check_balance();
        client.quit();
    }
    Ok(())
}
