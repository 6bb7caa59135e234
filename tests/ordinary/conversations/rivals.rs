//! Traffic that never pauses, next to a script. It must not starve the script's calls.
//!
//! A time limit could not tell starvation from a busy machine, so this counts the bytes that overtake a call.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::repeat_with;
use tokio::time::sleep;
use ucrpc::{CallContext, Code, Status, Streaming};

use super::patience::until;
use super::plan::{RivalKind, Rivals};
use super::scene::PlannedPair;
use crate::case::{EchoRequest, EchoResponse};
use crate::sides::scene::{MIB, content};

/// How many bytes of competing traffic may arrive during one call. With fair shares, 16 streams move 72 MiB during the largest call.
/// Together, the rivals move at most about 65 MB/s, so the rest covers a thread that gets no CPU for several seconds.
const MAX_OVERTAKING: usize = 400 * MIB;

/// The script starts when the rivals have moved this many bytes. Their queues are full by then.
const HEAD_START: usize = 4 * MIB;

/// The server's side of the rivals, and the count of what they have moved in either direction.
#[derive(Default)]
pub struct Traffic(AtomicUsize);

fn number(cx: &CallContext, key: &str) -> usize {
    cx.metadata().get(key).unwrap().parse().unwrap()
}

impl Traffic {
    pub fn moved(&self) -> usize {
        self.0.load(SeqCst)
    }

    /// Counts a message or an attachment of `len` bytes, and keeps the thread for as long as the rival has asked.
    pub fn receive(&self, cx: &CallContext, len: usize) {
        self.0.fetch_add(len, SeqCst);
        std::thread::sleep(Duration::from_micros(number(cx, "work") as u64));
    }

    pub async fn take_upload(
        &self,
        cx: &mut CallContext,
        mut all: Streaming<EchoRequest>,
    ) -> Result<EchoResponse, Status> {
        while let Some(request) = all.next().await.transpose()? {
            self.receive(cx, request.payload.len());
        }
        Ok(EchoResponse::default())
    }

    pub fn download(cx: &CallContext) -> Streaming<EchoResponse> {
        let payload = content(0, number(cx, "rival"));
        Streaming::new(repeat_with(move || Ok(EchoResponse { payload: payload.clone() })))
    }
}

impl Rivals {
    /// Plays the rivals for as long as `script` runs.
    pub async fn compete_with(self, script: impl Future<Output = ()>, scene: &PlannedPair) {
        let (traffic, is_over) = (&scene.service.traffic, AtomicBool::new(false));
        let scripted = async {
            until("the rivals are under way", scene, || traffic.moved() >= HEAD_START).await;
            script.await;
            is_over.store(true, SeqCst);
        };
        let watching = async {
            while !is_over.load(SeqCst) {
                check_oldest_call(scene);
                sleep(Duration::from_millis(10)).await;
            }
        };
        // With equal times, the rivals would all end together, and leave a gap.
        let rival = |number| Self { work: self.work.mul_f64(0.7 + 0.6 * number as f64 / self.count as f64), ..self };
        let competing =
            join_all((0..self.count).map(async |number| rival(number).play(scene).await.expect("a rival goes on")));

        tokio::select! {
            _ = async { tokio::join!(scripted, watching) } => {}
            _ = competing => panic!("the rivals have ended"),
        }
    }

    /// Plays one rival, until it is dropped.
    async fn play(self, scene: &PlannedPair) -> Result<(), Status> {
        let client = &scene.client;
        let payload = content(0, self.len);
        macro_rules! call {
            ($method:ident, $request:expr) => {
                client
                    .$method($request)
                    .metadata("rival", self.len.to_string())
                    .metadata("work", self.work.as_micros().to_string())
            };
        }

        match self.kind {
            RivalKind::Uploads => {
                let all = repeat_with(move || Ok(EchoRequest { payload: payload.clone(), ..EchoRequest::default() }));
                call!(join, Streaming::new(all)).await?;
            }
            RivalKind::Downloads => {
                let mut all = call!(list, EchoRequest::default()).await?;
                while let Some(response) = all.next().await.transpose()? {
                    scene.service.traffic.0.fetch_add(response.payload.len(), SeqCst);
                }
            }
            RivalKind::Callers => loop {
                call!(echo, EchoRequest::default()).attachment(payload.clone()).await?;
            },
        }
        Err(Status::new(Code::EINTERNAL, "an endless stream has ended"))
    }
}

fn check_oldest_call(scene: &PlannedPair) {
    let history = scene.service.store.history();
    let Some(call) = history.calls.iter().find(|call| call.end.is_none() && !call.is_cancelled) else { return };
    let passed = scene.service.traffic.moved() - call.rivals_moved;
    assert!(passed < MAX_OVERTAKING, "a call starves: {} MiB have overtaken {call:?}", passed / MIB);
}
