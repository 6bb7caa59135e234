//! A node's task for what concerns more than one replica.

use std::time::Duration;

use super::replicas::Replicas;

/// How often a node asks the others about themselves.
const PERIOD: Duration = Duration::from_secs(1);

/// It never ends.
pub(super) async fn run(replicas: &Replicas) {
    loop {
        let running = replicas.running();
        let members = running.iter().flat_map(|replica| replica.other_members());
        replicas.host.peers.set(&members.map(|(_, peer)| peer.address).collect());
        drop(running);
        replicas.host.space.look().await;
        replicas.restart_after_full_disk().await;
        tokio::time::sleep(PERIOD).await;
    }
}
