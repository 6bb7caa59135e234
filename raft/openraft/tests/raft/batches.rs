//! Writes through a `Batcher`.

use futures_util::future::join_all;
use openraft::errors::{Fatal, RaftError};
use testkit::wait::until;
use ucrpc_openraft::Batcher;

use crate::bed::{Group, TCP, calm, soon, three};
use crate::kinds::{Command, Plain};

fn text(value: impl ToString) -> Command {
    Command::Text(value.to_string())
}

/// The index of the first command. The membership and the leader's blank entry come before it.
const FIRST: u64 = 2;

#[tokio::test(flavor = "multi_thread")]
async fn each_of_many_writers_gets_the_result_of_its_own_entry() {
    let nodes = three::<Plain>(TCP);
    let group = Group::start(&nodes, 0, 0, calm()).await;
    let batcher = Batcher::new(group.raft().clone());
    // There are more writers than places in the queue.
    let writers = (0..5000).map(|writer| {
        let batcher = batcher.clone();
        tokio::spawn(async move {
            let mut written = Vec::new();
            for round in 0..3 {
                let command = text(format!("{writer}.{round}"));
                written.push((batcher.write(command.clone()).await.unwrap().log_id.index, command));
            }
            written
        })
    });
    let mut written: Vec<_> =
        soon("all writes", join_all(writers)).await.into_iter().flat_map(Result::unwrap).collect();
    written.sort_by_key(|(index, _)| *index);
    let (indexes, commands): (Vec<_>, Vec<_>) = written.into_iter().unzip();
    assert!(indexes.into_iter().eq(FIRST..FIRST + 15_000));
    for replica in &group.replicas {
        until("a replica catches up", || replica.machine.commands().len() >= commands.len()).await;
        assert!(replica.machine.commands() == commands);
    }
}

#[tokio::test]
async fn every_write_of_a_batch_learns_of_the_leader_or_of_the_end() {
    let nodes = three::<Plain>(TCP);
    let group = Group::start(&nodes, 0, 0, calm()).await;
    let follower = Batcher::new(group.replicas[1].raft.clone());
    for written in soon("the refusals", join_all((0..10).map(|number| follower.write(text(number))))).await {
        assert_eq!(written.unwrap_err().forward_to_leader().unwrap().leader_id, Some(0));
    }

    for replica in &group.replicas[1..] {
        replica.raft.shutdown().await.unwrap();
    }
    let leader = Batcher::new(group.raft().clone());
    let without_quorum = join_all((0..10).map(|number| leader.write(text(number))));
    let stop = async {
        group.raft().wait(None).log_index_at_least(Some(FIRST + 9), "the entries").await.unwrap();
        group.raft().shutdown().await.unwrap();
    };
    let (mut results, ()) = soon("the end", async { tokio::join!(without_quorum, stop) }).await;
    results.push(soon("a late write", leader.write(text("late"))).await);
    for written in results {
        std::assert_matches!(written, Err(RaftError::Fatal(Fatal::Stopped)));
    }
}
