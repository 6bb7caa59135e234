//! The service `Mirror` for ucrpc and for tonic. The tests and the benchmark use it.

#![allow(missing_docs, clippy::use_self)]

mod with_tonic;
mod with_ucrpc;

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use tokio::sync::watch;

pub use self::{
    api::Note,
    with_tonic::{TonicClient, serve_as, serve_with_tonic, tonic_client},
};

pub mod api {
    ucrpc::include_proto!("interop");
}

pub mod example {
    ucrpc::include_proto!("example");
}

pub mod ledger {
    // Many programs have this import next to generated code, where it must not make a method ambiguous.
    #[allow(unused_imports)]
    use ucrpc::prost::Message;
    ucrpc::include_proto!("ledger");
}

pub mod meter {
    ucrpc::include_proto!("meter");
}

pub fn note(payload: impl Into<ucrpc::Bytes>) -> Note {
    Note { payload: payload.into(), ..Note::default() }
}

/// What `proto/mirror.proto` describes.
#[derive(Clone, Default)]
pub struct Mirror {
    /// How many calls hang.
    hanging: watch::Sender<u32>,
}

/// The status of either library.
trait Failure: Send + 'static {
    fn new(code: u32, text: String) -> Self;
}

impl Mirror {
    async fn act<E: Failure>(&self, note: Note) -> Result<Note, E> {
        struct Hanging<'a>(&'a Mirror);
        impl Drop for Hanging<'_> {
            fn drop(&mut self) {
                self.0.hanging.send_modify(|count| *count -= 1);
            }
        }
        if note.hang {
            self.hanging.send_modify(|count| *count += 1);
            let _hanging = Hanging(self);
            std::future::pending::<()>().await;
        }
        if let Some(wanted) = note.until_hanging {
            let _ = self.hanging.subscribe().wait_for(|count| *count == wanted).await;
        }
        if note.fail == 0 { Ok(note) } else { Err(E::new(note.fail, String::from_utf8_lossy(&note.payload).into())) }
    }

    fn each<E: Failure>(self, notes: impl Stream<Item = Result<Note, E>>) -> impl Stream<Item = Result<Note, E>> {
        notes.and_then(move |note| {
            let mirror = self.clone();
            async move { mirror.act(note).await }
        })
    }

    fn repeated<E: Failure>(self, asked: Note) -> impl Stream<Item = Result<Note, E>> {
        let copies = stream::repeat(note(asked.payload.clone())).take(asked.count as usize).map(Ok);
        copies.chain(self.each(stream::iter([Ok(asked)])).try_filter(|_| async { false }))
    }

    async fn joined<E: Failure>(self, notes: impl Stream<Item = Result<Note, E>>) -> Result<Note, E> {
        self.each(notes).map_ok(|note| note.payload.to_vec()).try_concat().await.map(note)
    }
}
