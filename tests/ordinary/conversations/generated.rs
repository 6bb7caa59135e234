//! Rounds of conversations that proptest draws from a fixed seed, or from `UCRPC_SEED`.
//!
//! In a conversation, the leader sends its messages and ends the stream, while the follower writes too. The model:
//!
//! - Each party receives a prefix of what the other one has sent.
//! - A follower that sees a clean end has all messages, and the leader has finished.
//! - Without a disturbance, the follower gets all messages, and then the end that the leader has chosen.
//! - Both parties end, and the server keeps no call.

use std::cell::RefCell;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use tokio::runtime::Handle;
use tokio::time::timeout;
use ucrpc::{Code, Status, Tls};

use super::party::{End, Party};
use super::scene::{Handler, Kind, Leader, SHAPES, Scene};
use crate::case::Over;
use crate::certs::Authority;
use crate::scale::scaled;
use crate::serving::{LONG, until};
use crate::sides::proxy::{Delay, Delays};
use crate::sides::scene::content;

#[derive(Debug, Clone)]
struct Round {
    conversations: Vec<Conversation>,
    delays: Delays,
    /// The server stops gracefully as soon as it has accepted the calls.
    stops: bool,
}

#[derive(Debug, Clone)]
struct Conversation {
    kind: Kind,
    leader: Leader,
    handler: Handler,
    attachment: usize,
    /// The lengths of the leader's messages.
    messages: Vec<usize>,
    end: End,
    /// The lengths of the follower's messages: one at the start, and one after each that it reads.
    answers: Vec<usize>,
    disturbance: Option<Disturbance>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disturbance {
    /// The follower drops the stream after so many messages.
    Leaves(usize),
    /// The client drops its call or its stream after this time.
    Cancels(Duration),
    Deadline(Duration),
}

/// Lengths around those at which a message is copied, moves its stream, causes feedback, is cut, or fills the window.
fn length() -> impl Strategy<Value = usize> {
    let kib =
        prop_oneof![12 => select(&[0_usize, 1, 4, 16, 32, 64, 128, 256][..]), 1 => select(&[1024_usize, 2048][..])];
    (kib, 0..80_usize).prop_map(|(kib, offset)| (kib * 1024 + offset).saturating_sub(50))
}

fn disturbance() -> impl Strategy<Value = Disturbance> {
    let time = || (0..20_u64).prop_map(Duration::from_millis);
    prop_oneof![
        (0..6_usize).prop_map(Disturbance::Leaves),
        time().prop_map(Disturbance::Cancels),
        time().prop_map(Disturbance::Deadline),
    ]
}

prop_compose! {
    fn conversation()(
        (kind, leader) in select(SHAPES),
        handler in select(&[Handler::Quick, Handler::Awaits, Handler::Blocks][..]),
        attachment in select(&[0, 100, 200_000][..]),
        messages in vec(length(), 0..10),
        end in select(&[End::Finish, End::Finish, End::Fail, End::Drop][..]),
        answers in prop_oneof![vec(0..10_usize, 0..12), vec(length(), 0..6)],
        disturbance in proptest::option::weighted(0.3, disturbance()),
    ) -> Conversation {
        Conversation { kind, leader, handler, attachment, messages, end, answers, disturbance }
    }
}

fn round() -> impl Strategy<Value = Round> {
    let millis = || select(&[0, 0, 1, 3][..]);
    let delay = || (millis(), millis()).prop_map(|(up, down)| Delay { up, down });
    (vec(conversation(), 1..8), delay(), delay(), proptest::bool::weighted(0.1))
        .prop_map(|(conversations, main, side, stops)| Round { conversations, delays: Delays { main, side }, stops })
}

/// What a party has read. There is no end if it has left before.
#[derive(Default)]
struct Seen {
    messages: Vec<Bytes>,
    end: Option<Result<(), Status>>,
}

impl Seen {
    /// Returns false at the end.
    fn note(&mut self, next: Option<Result<Bytes, Status>>) -> bool {
        match next {
            Some(Ok(message)) => self.messages.push(message),
            Some(Err(status)) => self.end = Some(Err(status)),
            None => self.end = Some(Ok(())),
        }
        self.end.is_none()
    }
}

fn contents(lengths: &[usize]) -> Vec<Bytes> {
    lengths.iter().enumerate().map(|(number, len)| content(number + len, *len)).collect()
}

impl Conversation {
    async fn play(&self, role: Leader, party: Party) -> Seen {
        if role == self.leader { self.lead(party).await } else { self.follow(party).await }
    }

    async fn lead(&self, Party { mut reader, mut writer }: Party) -> Seen {
        let mut seen = Seen::default();
        let reading = async {
            while seen.note(reader.next().await) {}
            Ok(())
        };
        let writing = async {
            for message in contents(&self.messages) {
                if !writer.send(message).await {
                    return Err(());
                }
            }
            writer.end(self.end);

            // A stream of bytes breaks only when its reader is dropped too.
            if self.kind == Kind::Bytes { Err(()) } else { Ok(()) }
        };

        _ = tokio::try_join!(reading, writing);
        seen
    }

    async fn follow(&self, Party { mut reader, mut writer }: Party) -> Seen {
        let mut seen = Seen::default();
        let mut answers = contents(&self.answers).into_iter();
        while self.disturbance != Some(Disturbance::Leaves(seen.messages.len())) {
            if let Some(answer) = answers.next() {
                writer.send(answer).await;
            }
            if !seen.note(reader.next().await) {
                writer.end(End::Finish);
                break;
            }
        }
        seen
    }

    /// Checks what the party with this role has seen.
    fn check(&self, role: Leader, seen: &Seen) {
        let sent = contents(if role == self.leader { &self.answers } else { &self.messages });
        assert!(sent.starts_with(&seen.messages), "the {role:?} has wrong messages");

        let outcome = (seen.messages.len(), seen.end.as_ref().map(|end| end.as_ref().map_err(Status::code).copied()));
        let is_undisturbed = self.disturbance.is_none();
        if role != self.leader {
            if is_undisturbed || outcome.1 == Some(Ok(())) {
                assert_eq!(outcome, (sent.len(), Some(self.expected_end())), "{:?}", seen.end);
            }
        } else if is_undisturbed && role == Leader::Client && self.kind != Kind::Bytes && self.end == End::Finish {
            // The client has closed only its own direction.
            let answers = if self.kind == Kind::Chat { sent.len().min(self.messages.len() + 1) } else { 0 };
            assert_eq!(outcome, (answers, Some(Ok(()))), "{:?}", seen.end);
        }
    }

    fn expected_end(&self) -> Result<(), Code> {
        match (self.end, self.kind) {
            (End::Finish, _) => Ok(()),
            (_, Kind::Bytes) => Err(Code::ECONNRESET),
            (End::Fail, _) => Err(Code::EIO),
            (End::Drop, _) => Err(Code::EINTERNAL),
        }
    }

    async fn play_client(&self, scene: &Scene, index: usize) {
        let (deadline, patience) = match self.disturbance {
            Some(Disturbance::Deadline(time)) => (time, LONG),
            Some(Disturbance::Cancels(time)) => (LONG, time),
            _ => (LONG, LONG),
        };
        let playing = async {
            match scene.call(index, self.kind, self.attachment, deadline).await {
                Ok(party) => self.check(Leader::Client, &self.play(Leader::Client, party).await),
                Err(status) => assert!(self.may_never_open(), "{status}"),
            }
        };
        _ = timeout(patience, playing).await;
    }

    fn may_never_open(&self) -> bool {
        matches!(self.disturbance, Some(Disturbance::Cancels(_) | Disturbance::Deadline(_)))
    }

    /// Plays both parties. `accepted` counts the calls that a graceful stop need not wait for any more.
    async fn run(&self, scene: &Scene, accepted: &AtomicUsize) {
        let (index, party) = scene.expect(self.handler);
        let server = async {
            // Nothing says that a cancelled call will never arrive. If it comes later, its party is dropped.
            let patience = if self.may_never_open() { Duration::from_millis(30) } else { LONG };
            let party = timeout(patience, party).await;
            accepted.fetch_add(1, SeqCst);
            let Ok(Ok(party)) = party else { return assert!(self.may_never_open(), "the handler has not run") };

            let own = self.clone();
            let seen = tokio::spawn(async move { own.play(Leader::Server, party).await });
            self.check(Leader::Server, &seen.await.unwrap());
        };
        tokio::join!(self.play_client(scene, index), server);
    }
}

impl Round {
    async fn run(&self, scene: &Scene) {
        *scene.proxy.delays.lock().unwrap() = self.delays;
        let accepted = AtomicUsize::new(0);
        let conversations = join_all(self.conversations.iter().map(|it| it.run(scene, &accepted)));
        let stopping = async {
            if self.stops {
                until("the calls have arrived", || accepted.load(SeqCst) == self.conversations.len()).await;
                scene.server.shutdown(LONG).await;
            }
        };
        tokio::join!(conversations, stopping);

        until("no call is left", || scene.server.stats().running + scene.server.stats().queued == 0).await;
        let stats = scene.server.stats();
        assert_eq!((stats.panicked, stats.bad_frames), (0, 0));
    }
}

fn run_rounds(over: &Over, tls: Option<&Tls>) {
    let seed = std::env::var("UCRPC_SEED").map_or(1, |seed| seed.parse().unwrap());
    let config = Config {
        cases: scaled(16, 600),
        rng_seed: RngSeed::Fixed(seed),
        max_shrink_time: 30_000,
        failure_persistence: None,
        ..Config::default()
    };

    // Rounds share a scene, so that methods change their threads. One that fails leaves none to the next.
    let kept = RefCell::new(None);
    let run = async |round: Round| {
        let scene = match kept.take() {
            Some(scene) => scene,
            None => Scene::new(over, tls).await,
        };
        timeout(LONG / 2, round.run(&scene)).await.expect("every party ends");
        kept.replace((!round.stops).then_some(scene));
        Ok(())
    };

    let result = TestRunner::new(config).run(&round(), |round| Handle::current().block_on(run(round)));
    result.unwrap_or_else(|failure| panic!("{failure}"));
}

pub async fn generated_conversations_agree_with_the_model(over: &'static Over) {
    tokio::task::block_in_place(|| run_rounds(over, None));
}

pub async fn generated_conversations_agree_with_the_model_inside_tls(over: &'static Over) {
    let authority = Authority::new("test");
    let own = authority.issue_with(&[], |_| {});
    let tls = Tls::from_pem(&own.certificate, &own.key).unwrap().trust_pem(authority.pem()).unwrap();
    tokio::task::block_in_place(|| run_rounds(over, Some(&tls)));
}
