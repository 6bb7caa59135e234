//! An `auto://` client opens up to three connections, of which only the last one stays.

use std::collections::BTreeMap;

use ucrpc::{
    Channel, Dispatcher, DispatcherConfig, Dispatchers,
    transport::{ClusterKey, Lanes, Placement},
};

use super::service::{connect, open_stream, request, server};
use crate::case::{Over, echo_client::EchoClient};

pub async fn clients_spread_over_the_dispatchers(over: &'static Over) {
    check(over, over.listen, &DispatcherConfig::default(), &[2, 3, 4]).await;
}

/// UCX's other lanes stand in for RDMA.
pub async fn clients_that_move_to_ucx_spread_over_the_dispatchers(over: &'static Over) {
    let config = DispatcherConfig::default().shared_memory(false).lanes(Lanes::All).key(ClusterKey::new([7; 32]));
    check(over, "auto://127.0.0.1:0", &config, &[2]).await;
}

async fn check(over: &Over, listen: &str, config: &DispatcherConfig, counts: &[usize]) {
    let own = Dispatcher::spawn(config.clone()).unwrap();
    for &count in counts {
        for (placement, stream_first) in [Placement::RoundRobin, Placement::LeastLoaded]
            .into_iter()
            .flat_map(|placement| [(placement, false), (placement, true)])
        {
            let set = Dispatchers::spawn(count, config, placement).unwrap();
            let server = server(listen, |_| Ok(std::thread::current().name().unwrap().into()));
            let server = server.on(set.clone()).start().unwrap();
            let (mut clients, mut threads) = (Vec::new(), BTreeMap::<_, usize>::new());
            for _ in 0..2 * count {
                let channel = Channel::builder(server.address()).on(&own);
                let client = if stream_first {
                    let client = EchoClient::new(channel.connect_lazy().unwrap());
                    open_stream(&client).await.await;
                    client
                } else {
                    connect(over, channel).await
                };
                let answer = client.echo(request("")).await.unwrap();
                assert_eq!(answer.stats().transport, over.transport);
                *threads.entry(answer.payload.clone()).or_default() += 1;
                clients.push(client);
            }
            assert!(threads.values().all(|clients| *clients == 2), "{placement:?}, {stream_first}: {threads:?}");
            drop((clients, server));
            set.shutdown();
        }
    }
}
