//! The client of an agent.

use std::{net::IpAddr, time::Duration};

use serde::de::DeserializeOwned;
use ucrpc::{Channel, Status, transport::ClusterKey};

use super::{
    guard,
    protocol::{ControlClient, Greeting, MAX_MESSAGE, Order, random},
};

pub(super) struct Remote {
    channel: Channel,
    key: ClusterKey,
    timeout: Duration,
    /// The address that the agent's name has led to.
    pub(super) ip: IpAddr,
}

impl Remote {
    /// Connects to `HOST:PORT` over TCP, which must work whatever the state of the fabric is.
    pub(super) async fn connect(address: &str, key: &ClusterKey, timeout: Duration) -> Result<Self, Status> {
        let builder = Channel::builder(format!("tcp://{address}")).timeout(None).max_message(MAX_MESSAGE);
        let connected = tokio::time::timeout(timeout, builder.connect()).await;
        let channel =
            connected.map_err(|_| Status::deadline_exceeded(format!("no connection within {timeout:?}")))??;

        let peer = channel.connection_infos().into_iter().find_map(|info| info.peer);
        let peer = peer.ok_or_else(|| Status::unavailable("the connection was closed"))?;
        Ok(Self { channel, key: key.clone(), timeout, ip: peer.ip().to_canonical() })
    }

    /// The random number that tells this agent from all others. Nothing proves it.
    pub(super) async fn agent_id(&self) -> Result<u64, Status> {
        Ok(ControlClient::new(self.channel.clone()).greet(Greeting {}).timeout(self.timeout).await?.agent)
    }

    /// Gives an order that may take as long as `limit`. The code is `ERPCAUTH` if either side does not prove the other's key.
    pub(super) async fn ask<T: DeserializeOwned>(&self, order: &Order, limit: Duration) -> Result<T, Status> {
        let client = ControlClient::new(self.channel.clone());
        // In a handler, the channel's timeout would give way to the longer deadline of the order that is being served.
        let challenge = client.greet(Greeting {}).timeout(self.timeout).await?.into_message();

        let json = serde_json::to_vec(order).map_err(|error| Status::internal(error.to_string()))?;
        let order = guard::sign_order(&self.key, challenge, random(), json.into());
        let reply = client.execute(order.clone()).timeout(limit).await?.into_message();
        if !guard::is_genuine(&self.key, &order, &reply) {
            return Err(Status::unauthenticated("the agent has not proved the cluster key"));
        }

        serde_json::from_slice(&reply.json)
            .map_err(|error| Status::internal(format!("the agent is another version of ucrpc: {error}")))
    }
}
