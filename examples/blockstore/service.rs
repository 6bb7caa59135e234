//! One replica. A block is stored when most replicas have it, so most replicas together know all blocks.

use std::{
    collections::{BTreeMap, HashMap},
    error::Error,
    io,
    path::Path,
};

use bytes::Bytes;
use futures_util::stream;
use tokio::{
    sync::broadcast::{self, error::RecvError},
    task::{JoinSet, spawn_blocking},
};
use ucrpc::{CallContext, Channel, Code, Status, Streaming};

use crate::disk::{Disk, is_id};

#[allow(unreachable_pub, reason = "generated code is public")]
pub(crate) mod api {
    ucrpc::include_proto!("blockstore");
}
use api::{
    Block, GetRequest, ListRequest, PutRequest, WatchRequest, block_store_client::BlockStoreClient,
    block_store_server::BlockStore,
};

/// Tenants that miss more new blocks than this while they watch get an error.
const NEWS: usize = 1024;

/// Whose name the replicas have in the file of tokens.
const REPLICA: &str = "replica";

/// The metadata by which a replica names the tenant for whom it calls.
const TENANT: &str = "tenant";

/// Who may call, by token.
pub(crate) struct Tokens(HashMap<Bytes, Caller>);

/// What a token proves. The server remembers it for each connection.
#[derive(Clone)]
pub(crate) struct Caller(String);

impl Tokens {
    pub(crate) fn read(file: &Path) -> io::Result<Self> {
        let text = std::fs::read_to_string(file)?;
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        Ok(Self(lines.map(|(name, token)| (Bytes::from(token.to_owned()), Caller(name.to_owned()))).collect()))
    }

    pub(crate) fn owner(&self, token: &[u8]) -> Result<Caller, Status> {
        self.0.get(token).cloned().ok_or_else(|| Status::unauthenticated("unknown token"))
    }

    pub(crate) fn of_replicas(&self) -> Bytes {
        let found = self.0.iter().find(|(_, caller)| caller.0 == REPLICA);
        found.map(|(token, _)| token.clone()).unwrap_or_default()
    }
}

pub(crate) struct Replica {
    disk: Disk,
    peers: Vec<BlockStoreClient>,
    /// New blocks and their tenants.
    news: broadcast::Sender<(String, Block)>,
}

/// For whom a call is made, and whether another replica makes it.
struct Origin {
    tenant: String,
    is_replica: bool,
}

impl Origin {
    fn of(cx: &CallContext) -> Result<Self, Status> {
        let Some(Caller(name)) = cx.peer().identity() else { return Err(Status::unauthenticated("no token")) };
        if name != REPLICA {
            return Ok(Self { tenant: name.clone(), is_replica: false });
        }
        let tenant = cx.metadata().get(TENANT).ok_or_else(|| Status::invalid_argument("a replica names the tenant"))?;
        Ok(Self { tenant: tenant.to_owned(), is_replica: true })
    }
}

impl Replica {
    pub(crate) fn new(disk: Disk, peers: &[String], token: Bytes) -> Result<Self, Box<dyn Error>> {
        let connect =
            |peer| Channel::builder(peer).credentials(token.clone()).connect_lazy().map(BlockStoreClient::new);
        let peers = peers.iter().map(connect).collect::<Result<_, _>>()?;
        Ok(Self { disk, peers, news: broadcast::channel(NEWS).0 })
    }

    /// How many replicas are more than half.
    fn majority(&self) -> usize {
        let all = self.peers.len() + 1;
        all / 2 + 1
    }

    /// Runs a function that blocks on another thread.
    async fn on_disk<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let disk = self.disk.clone();
        Ok(spawn_blocking(move || act(&disk)).await.map_err(|_| Status::internal("the disk's thread panicked"))??)
    }

    async fn write(&self, tenant: &str, content: Bytes) -> Result<Block, Status> {
        let (tenant, news) = (tenant.to_owned(), self.news.clone());
        self.on_disk(move |disk| {
            let (id, is_new) = disk.write(&tenant, &content)?;
            let block = Block { id, size: content.len() as u64 };
            // This happens even if the client cancels its call now. It fails if nobody watches.
            if is_new {
                let _ = news.send((tenant, block.clone()));
            }
            Ok(block)
        })
        .await
    }

    /// Gets a block from the other replicas, because this one was down when it was stored.
    async fn fetch(&self, tenant: &str, id: &str) -> Result<Bytes, Status> {
        let mut lack_it = 1;
        for peer in &self.peers {
            match peer.get(GetRequest { id: id.to_owned() }).metadata(TENANT, tenant.to_owned()).await {
                Ok(found) => {
                    let content = found.attachment().clone();
                    self.write(tenant, content.clone()).await?;
                    return Ok(content);
                }
                Err(status) if status.code() == Code::ENOENT => lack_it += 1,
                Err(status) => tracing::warn!(%status, "a replica did not look for a block"),
            }
        }
        // Another replica may have it. A client that is told otherwise may take its data for lost.
        Err(match lack_it < self.majority() {
            true => Status::unavailable("too few replicas answer to look for the block"),
            false => Status::not_found("no such block"),
        })
    }
}

impl BlockStore for Replica {
    async fn put(&self, cx: &mut CallContext, _: PutRequest) -> Result<Block, Status> {
        let Origin { tenant, is_replica } = Origin::of(cx)?;
        let content = cx.take_attachment();
        let mut copies = JoinSet::new();
        for peer in self.peers.iter().filter(|_| !is_replica) {
            let call = peer.put(PutRequest {}).attachment(content.clone()).metadata(TENANT, tenant.clone());
            // The content of a block never changes, so a late copy of this call does no harm.
            copies.spawn(call.repeatable(true).into_future());
        }
        let block = self.write(&tenant, content).await?;
        if is_replica {
            return Ok(block);
        }
        let mut have_it = 1;
        while have_it < self.majority() {
            match copies.join_next().await {
                Some(Ok(Ok(_))) => have_it += 1,
                Some(Ok(Err(status))) => tracing::warn!(%status, "a replica did not store a block"),
                Some(Err(_)) => {}
                None => return Err(Status::unavailable("too few replicas can store the block")),
            }
        }
        // The slower ones finish later.
        copies.detach_all();
        Ok(block)
    }

    async fn get(&self, cx: &mut CallContext, GetRequest { id }: GetRequest) -> Result<Block, Status> {
        let Origin { tenant, is_replica } = Origin::of(cx)?;
        if !is_id(&id) {
            return Err(Status::invalid_argument("an id has 64 hexadecimal digits"));
        }
        let (owner, name) = (tenant.clone(), id.clone());
        let content = match self.on_disk(move |disk| disk.read(&owner, &name)).await? {
            Some(content) => Bytes::from(content),
            None if is_replica => return Err(Status::not_found("no such block")),
            None => self.fetch(&tenant, &id).await?,
        };
        let size = content.len() as u64;
        cx.set_attachment(content);
        Ok(Block { id, size })
    }

    async fn list(&self, cx: &mut CallContext, request: ListRequest) -> Result<Streaming<Block>, Status> {
        let Origin { tenant, is_replica } = Origin::of(cx)?;
        let (owner, prefix) = (tenant.clone(), request.prefix.clone());
        let mut blocks = self.on_disk(move |disk| disk.list(&owner, &prefix)).await?;
        if !is_replica {
            let mut answers = 1;
            for peer in &self.peers {
                match list_of(peer, &tenant, &request).await {
                    Ok(more) => blocks.extend(more),
                    Err(status) => {
                        tracing::warn!(%status, "a replica did not list its blocks");
                        continue;
                    }
                }
                answers += 1;
            }
            // A list with gaps would let a garbage collector delete blocks that are in use.
            if answers < self.majority() {
                return Err(Status::unavailable("too few replicas answer for a complete list"));
            }
        }
        Ok(Streaming::iter(blocks.into_iter().map(|(id, size)| Ok(Block { id, size }))))
    }

    async fn watch(&self, cx: &mut CallContext, _: WatchRequest) -> Result<Streaming<Block>, Status> {
        let tenant = Origin::of(cx)?.tenant;
        let news = stream::unfold((self.news.subscribe(), tenant), |(mut news, tenant)| async {
            loop {
                let block = match news.recv().await {
                    Ok((owner, _)) if owner != tenant => continue,
                    Ok((_, block)) => Ok(block),
                    Err(RecvError::Lagged(count)) => {
                        let text = format!("{count} blocks were stored too fast for this watcher: list them");
                        Err(Status::resource_exhausted(text))
                    }
                    Err(RecvError::Closed) => return None,
                };
                return Some((block, (news, tenant)));
            }
        });
        // An open watch must not hold up the end of the server.
        Ok(Streaming::new(news).until_stopping(cx))
    }
}

/// The blocks that another replica has.
async fn list_of(
    peer: &BlockStoreClient,
    tenant: &str,
    request: &ListRequest,
) -> Result<BTreeMap<String, u64>, Status> {
    let mut found = BTreeMap::new();
    let mut blocks = peer.list(request.clone()).metadata(TENANT, tenant.to_owned()).await?;
    while let Some(Block { id, size }) = blocks.next().await.transpose()? {
        found.insert(id, size);
    }
    Ok(found)
}
