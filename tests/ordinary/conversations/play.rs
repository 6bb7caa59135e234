//! What the two parties of a conversation do.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use ucrpc::Status;

use super::party::{End, Party};
use super::plan::{Conversation, Disturbance, Kind, Leader};
use super::scene::Scene;
use crate::serving::LONG;
use crate::sides::scene::content;

/// After this time without a large message, a stream returns from its side connection.
pub const PAUSE: Duration = Duration::from_millis(1100);

/// What a party has read. There is no end if it has left before.
#[derive(Default)]
pub struct Seen {
    pub messages: Vec<Bytes>,
    pub end: Option<Result<(), Status>>,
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

pub fn contents(lengths: &[usize]) -> Vec<Bytes> {
    lengths.iter().enumerate().map(|(number, len)| content(number + len, *len)).collect()
}

impl Conversation {
    pub async fn play(&self, role: Leader, party: Party) -> Seen {
        if role == self.leader { self.lead(party).await } else { self.follow(party).await }
    }

    async fn lead(&self, Party { mut reader, mut writer }: Party) -> Seen {
        let mut seen = Seen::default();
        let reading = async {
            while seen.note(reader.next().await) {}
            Ok(())
        };
        let writing = async {
            for (number, message) in contents(&self.messages).into_iter().enumerate() {
                if self.pause == Some(number) {
                    sleep(PAUSE).await;
                }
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

    /// Makes the call with this index, and plays its client.
    pub async fn call(&self, scene: &Scene, index: usize) -> Seen {
        let (deadline, patience) = match self.disturbance {
            Some(Disturbance::Deadline(time)) => (time, LONG),
            Some(Disturbance::Cancels(time)) => (LONG, time),
            _ => (LONG, LONG),
        };
        let playing = async {
            match scene.call(index, self.kind, self.attachment, deadline).await {
                Ok(party) => self.play(Leader::Client, party).await,
                Err(status) => Seen { messages: Vec::new(), end: Some(Err(status)) },
            }
        };
        timeout(patience, playing).await.unwrap_or_default()
    }
}
