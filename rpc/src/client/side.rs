//! How a channel dials a side connection: to the same server as the main one, over the same transport.

use std::sync::Arc;

use ucrpc_transport::__private::{as_side, connections};
use ucrpc_transport::{Address, Connection, ConnectionConfig, ConnectionInfo, Dispatcher, Transport};

use super::connection::Conn;
use super::inner::ChannelInner;
use super::receive_buffers::ReceiveBuffers;
use super::subchannel::Subchannel;
use crate::side::{Dial, Role, SideDispatchers, Sides};

impl ChannelInner {
    /// The side connections of a new connection. `None` if it can have none.
    pub(super) fn sides(
        &self,
        subchannel: &Arc<Subchannel>,
        main: &Connection,
        buffers: &Arc<ReceiveBuffers>,
    ) -> Option<Arc<Sides>> {
        if matches!(subchannel.endpoint.address, Address::UcxCm(_)) {
            return None;
        }
        let config = self.side_config.clone()?;

        let pause = subchannel.side_pause.clone();
        let (subchannel, buffers, linger) = (subchannel.clone(), buffers.clone(), config.linger);
        let dispatchers = if self.has_own_place { None } else { Some(SideDispatchers::of_channels().ok()?) };

        let (own, place) = (dispatchers.clone(), self.place.clone());
        let choose = move || match &own {
            Some(own) => own.choose(),
            None => place.all().iter().min_by_key(|dispatcher| connections(dispatcher)).cloned(),
        };
        let dial: Dial = Box::new(move |main| dial(&subchannel, &config, &buffers, main, &choose));
        Sides::new(main.sender(), Role::Client { dispatchers, dial, pause }, linger)
    }
}

impl Conn {
    /// The attempt with this id has timed out, and has not left the table yet.
    pub(super) fn suspect_sides(&self, id: i64) {
        let has_sent = self.calls().is_on_side(id);
        self.streams.sides.iter().for_each(|sides| sides.on_timeout(has_sent));
    }
}

fn dial(
    subchannel: &Subchannel,
    config: &ConnectionConfig,
    buffers: &Arc<ReceiveBuffers>,
    main: &ConnectionInfo,
    on: &dyn Fn() -> Option<Dispatcher>,
) -> Option<Connection> {
    // A faster connection is about to replace this one, or a long list has no descriptors to spare.
    if (main.faster_possible && main.fallback_reason.is_none()) || subchannel.is_sparing() {
        return None;
    }
    let endpoint = &subchannel.endpoint;
    let mut config = config.clone().tcp_first(main.transport == Transport::Tcp);
    config.planner = Some(buffers.clone());
    // The name may have other addresses, but the certificate is still checked against it.
    let named = endpoint.address.host_port().filter(|at| at.literal().is_none()).map(|at| &*at.host);
    if let Some(host) = endpoint.host.as_deref().or(named) {
        config.tls = config.tls.map(|tls| if tls.expected().is_some() { tls } else { tls.expect(host) });
    }
    let address = main.peer.map_or_else(|| endpoint.address.clone(), |peer| endpoint.address.with_socket_addr(peer));
    Some(on()?.connect(address, as_side(config)).into_connection())
}
