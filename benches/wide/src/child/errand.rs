//! What a handler of either library awaits before it answers.

use std::{sync::Mutex, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{mpsc, oneshot},
};

use super::{caller::Result, proto::wide::Msg};
use crate::{
    job::{DATA_FILE, Job, Server},
    workload::Work,
};

/// Work that does not involve the RPC library, with its state.
pub(super) enum Errand {
    Timer,
    File,
    /// The inbox of a task that answers each question.
    Actor(mpsc::Sender<oneshot::Sender<()>>),
    /// The address of an echo server, and the idle sockets to it.
    Socket(String, Mutex<Vec<TcpStream>>),
}

impl Errand {
    /// Prepares the errand of a job. There is none if its handlers answer at once, or call a server of their own library.
    pub(super) fn of(job: &Job<Server>) -> Option<Self> {
        match job.workload.work {
            Work::Timer => Some(Self::Timer),
            Work::File => Some(Self::File),
            Work::Actor => Some(Self::Actor(spawn_actor())),
            Work::Socket => Some(Self::Socket(job.targets.first()?.clone(), Mutex::default())),
            Work::Nothing | Work::Proxy | Work::Fail => None,
        }
    }

    /// Does the work, and returns the response to `message`.
    pub(super) async fn run(&self, mut message: Msg) -> Result<Msg> {
        match self {
            Self::Timer => tokio::time::sleep(Duration::from_millis(1)).await,
            Self::File => message.data = tokio::fs::read(DATA_FILE).await?.into(),
            Self::Actor(inbox) => {
                let (question, answer) = oneshot::channel();
                inbox.send(question).await?;
                answer.await?;
            }
            Self::Socket(address, pool) => {
                let idle = pool.lock().expect("a panic ends the process").pop();
                let mut socket = match idle {
                    Some(socket) => socket,
                    None => TcpStream::connect(address).await?,
                };
                let mut query = [1; 64];
                socket.write_all(&query).await?;
                socket.read_exact(&mut query).await?;
                pool.lock().expect("a panic ends the process").push(socket);
            }
        }
        Ok(message)
    }
}

fn spawn_actor() -> mpsc::Sender<oneshot::Sender<()>> {
    let (inbox, mut questions) = mpsc::channel::<oneshot::Sender<()>>(1024);
    tokio::spawn(async move {
        while let Some(question) = questions.recv().await {
            let _ = question.send(());
        }
    });
    inbox
}
