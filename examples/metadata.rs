//! A metadata server with two standbys, and a journal that checks the leader's fencing token. The services are in
//! `proto/metadata.proto`. All of them run in this process, and the leaders stop in turn while a client opens files.
//!
//! Start `etcd`, and run `cargo run --example metadata -- 'etcd://127.0.0.1:2379/example/metadata?leader'`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use ucrpc::{CallContext, Server, Status};
use ucrpc_names::{Election, FencingToken};

#[allow(unreachable_pub, reason = "generated code is public")]
mod api {
    ucrpc::include_proto!("metadata");
}
use api::files_client::FilesClient;
use api::files_server::{Files, FilesServer};
use api::journal_client::JournalClient;
use api::journal_server::{Journal, JournalServer};
use api::{AppendRequest, Contents, FenceRequest, File, Path};

type Error = Box<dyn std::error::Error + Send + Sync>;

const LEASE: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Store(Mutex<Stored>);

/// A real store keeps the token on disk, with its data.
#[derive(Default)]
struct Stored {
    token: u64,
    inodes: HashMap<String, u64>,
}

impl Store {
    /// Checks the token under the same lock that the access takes.
    fn lock(&self, token: u64) -> Result<MutexGuard<'_, Stored>, Status> {
        let mut stored = self.0.lock().unwrap();
        if token < stored.token {
            return Err(Status::permission_denied(format!("token {token} is older than {}", stored.token)));
        }

        stored.token = token;
        Ok(stored)
    }
}

impl Journal for Store {
    async fn fence(&self, _cx: &mut CallContext, request: FenceRequest) -> Result<Contents, Status> {
        Ok(Contents { inodes: self.lock(request.token)?.inodes.clone() })
    }

    async fn append(&self, _cx: &mut CallContext, request: AppendRequest) -> Result<File, Status> {
        let mut stored = self.lock(request.token)?;
        let next = stored.inodes.len() as u64 + 1;
        let inode = *stored.inodes.entry(request.path.clone()).or_insert(next);
        Ok(File { path: request.path, inode })
    }
}

/// Answers from memory, and writes through to the journal.
struct Metadata {
    journal: JournalClient,
    inodes: Mutex<HashMap<String, u64>>,
}

impl Files for Metadata {
    async fn open(&self, cx: &mut CallContext, Path { path }: Path) -> Result<File, Status> {
        if let Some(&inode) = self.inodes.lock().unwrap().get(&path) {
            return Ok(File { path, inode });
        }

        let &FencingToken(token) = cx.extensions().get().expect("the service is guarded");
        let inode = self.journal.append(AppendRequest { token, path: path.clone() }).await?.inode;
        self.inodes.lock().unwrap().insert(path.clone(), inode);
        Ok(File { path, inode })
    }
}

/// One of the three servers.
struct Node {
    number: usize,
    metadata: Arc<Metadata>,
    /// Tells the demonstration who leads, and with which token.
    elected: mpsc::UnboundedSender<(usize, u64)>,
}

impl Node {
    async fn run(self, mut election: Election, stop: oneshot::Receiver<()>) -> Result<(), Error> {
        let service = election.guard(FilesServer::from_arc(self.metadata.clone()));
        let server = Server::builder().service(service).listen("auto://127.0.0.1:0").start()?;
        let address = server.address().to_string();

        let result = tokio::select! {
            Err(error) = self.lead(&mut election, &address) => Err(error),
            _ = stop => Ok(()),
        };

        // In this order, no call fails.
        election.close().await?;
        server.shutdown(Duration::from_secs(5)).await;
        result
    }

    async fn lead(&self, election: &mut Election, address: &str) -> Result<!, Error> {
        loop {
            let leadership = election.campaign(address).await?;
            let token = leadership.token();

            let contents = self.metadata.journal.fence(FenceRequest { token }).await?;
            *self.metadata.inodes.lock().unwrap() = contents.message.inodes;

            self.elected.send((self.number, token))?;
            leadership.serve();
            leadership.lost().await;
        }
    }
}

pub(crate) async fn demonstrate(name: &str) -> Result<(), Error> {
    let store = Server::builder().service(JournalServer::new(Store::default())).listen("auto://127.0.0.1:0").start()?;
    let journal = JournalClient::connect(store.address()).await?;

    let (elected, mut leaders) = mpsc::unbounded_channel();
    let mut nodes = HashMap::new();
    for number in 1..=3 {
        let metadata = Arc::new(Metadata { journal: journal.clone(), inodes: Mutex::default() });
        let node = Node { number, metadata, elected: elected.clone() };
        let (stop, stopped) = oneshot::channel();
        nodes.insert(number, (stop, tokio::spawn(node.run(Election::new(name, LEASE)?, stopped))));
    }

    let files = FilesClient::new(ucrpc_names::cluster(name)?.timeout(2 * LEASE).connect().await?);
    let mut tokens = Vec::new();
    for path in ["/a", "/b", "/a"] {
        // A path keeps its inode, so the call may run twice.
        let file = files.open(Path { path: path.to_owned() }).repeatable(true).await?;
        let (number, token) = leaders.recv().await.ok_or("no server runs")?;
        println!("server {number} with token {token}: {path} has inode {}", file.inode);
        tokens.push(token);

        let (stop, task) = nodes.remove(&number).ok_or("the leader has stopped already")?;
        drop(stop);
        task.await??;
    }

    // This is what a handler of the first leader would send if it had been paused until now.
    let late = journal.append(AppendRequest { token: tokens[0], path: "/late".to_owned() }).await;
    println!("a late write fails: {}", late.err().ok_or("the journal has accepted an old token")?);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let name = std::env::args().nth(1).ok_or("usage: metadata 'etcd://HOSTS/PREFIX?leader'")?;
    demonstrate(&name).await
}
