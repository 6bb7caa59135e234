//! Uses what the release 768573b6 added to `ucrpc-openraft`, which is `Batcher`.
//!
//! Do not edit this package: if it does not build or pass, the change breaks users.

#![allow(deprecated)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::storage::RaftStateMachine;
use openraft::{BasicNode, Config, Raft, RaftTypeConfig};
use released_89063b0_raft::memory::{Memory, Set, Types};
use ucrpc::{Bytes, Channel, Code};
use ucrpc_openraft::{Batcher, Network, openraft, redirect_write};

type Written<C> = Result<ClientWriteResponse<C>, RaftError<C, ClientWriteError<C>>>;

// These three functions pin the signatures and their bounds.
fn new<C: RaftTypeConfig, M: RaftStateMachine<C>>(raft: Raft<C, M>) -> Batcher<C> {
    share(&Batcher::<C>::new::<M>(raft))
}

fn share<T: Clone + Send + Sync + Unpin + 'static>(value: &T) -> T {
    value.clone()
}

fn write<C: RaftTypeConfig>(batcher: &Batcher<C>, data: C::D) -> impl Future<Output = Written<C>> + Send {
    batcher.write(data)
}

fn set(byte: u8) -> Set {
    Set(Bytes::from(vec![byte]).into())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batcher_keeps_the_order_and_gives_the_errors_of_client_write() {
    // No stall of a busy machine ends the leader's lease.
    let config = Config { election_timeout_min: 120_000, election_timeout_max: 121_000, ..Config::default() };
    let network = Network::<Types>::new("released", |node| Channel::builder(&node.addr));
    let memory = Memory::default();
    let raft = Raft::new(1, Arc::new(config), network.group(7), memory.clone(), memory.clone()).await.unwrap();
    let batcher = new(raft.clone());

    let refused = write(&batcher, set(0)).await.unwrap_err();
    assert_eq!(redirect_write(refused, |node: &BasicNode| node.addr.clone()).code(), Code::EAGAIN);

    raft.initialize(BTreeMap::from([(1, BasicNode::default())])).await.unwrap();
    raft.wait(Some(Duration::from_secs(60))).applied_index_at_least(Some(1), "the election").await.unwrap();
    let written = join_all((2..20).map(|byte| write(&batcher, set(byte)))).await;
    assert!(written.into_iter().map(|written| written.unwrap().log_id.index).eq(2..20));
    assert_eq!(memory.value()[..], [19]);

    raft.shutdown().await.unwrap();
    assert!(matches!(write(&batcher, set(0)).await, Err(RaftError::Fatal(Fatal::Stopped))));
}
