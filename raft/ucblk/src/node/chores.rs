//! A node's task for what concerns more than one replica.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::replicas::Replicas;
use crate::proto::Role;

/// How often a node asks the others about themselves.
const PERIOD: Duration = Duration::from_secs(1);

/// The most leaderships that a node gives away in one period. Each pauses a volume's writes for an election.
const MAX_MOVES: usize = 8;

/// It never ends.
pub(super) async fn run(replicas: &Replicas) {
    loop {
        let running = replicas.running();
        let members = running.iter().flat_map(|replica| replica.other_members());
        replicas.host.peers.set(&members.map(|(_, peer)| peer.address).collect());
        drop(running);
        replicas.host.space.look().await;
        spread_leaders(replicas).await;
        tokio::time::sleep(PERIOD).await;
    }
}

/// Gives volumes back to the nodes that `create` would choose, where that evens the numbers of leaders out.
async fn spread_leaders(replicas: &Replicas) {
    let mut led = replicas.running();
    led.retain(|replica| replica.raft.is_leader());
    let mut counts = BTreeMap::new();
    let mut moves = Vec::new();
    for replica in &led {
        let Some((successor, peer)) = replica.rightful_leader() else { continue };
        let Some(node) = replicas.host.peers.node(&peer.address) else { continue };
        let leaders = || node.replicas.iter().filter(|info| info.role() == Role::Leader).count();
        let theirs = counts.entry(peer.node).or_insert_with(leaders);
        if moves.len() < MAX_MOVES && led.len() - moves.len() > *theirs + 1 {
            *theirs += 1;
            moves.push(async move { replica.hand_over_to(&[successor]).await });
        }
    }
    join_all(moves).await;
}
