//! Calls with one request and one response.

use bytes::Bytes;
use testkit::{
    calls::{check_failures, check_payloads, check_sizes},
    echo::{EchoClient, EchoRequest, EchoServer, Seen, Service, Way},
    scale::{for_device, scaled},
};
use ucrpc::raw::ServerInterceptor;
use ucrpc::raw::call::Reply;
use ucrpc::raw::client::RawCaller;
use ucrpc::transport::{ConnectionConfig, ListenConfig};
use ucrpc::{ConnectionType, Server};

use crate::bed::{Bed, Case, cases};
pub(crate) use testkit::calls::{bytes_of, request};

pub const CASES: &[Case] = cases![
    payloads_attachments_and_metadata_come_back,
    concurrent_calls_get_their_own_answers,
    messages_of_every_size_arrive,
    failures_reach_their_callers_and_harm_no_other_call,
    responses_that_do_not_fit_the_send_queue_still_arrive,
];

const CONNECTIONS: [ConnectionType; 3] =
    [ConnectionType::Shared(1), ConnectionType::Shared(3), ConnectionType::Pooled(3)];

/// Runs `check` with each kind of connection and each way that handlers run.
fn everywhere(bed: &Bed, check: impl Fn(&EchoClient, &Server)) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    for way in [Way::Inline, Way::Local, Way::Tokio] {
        let (service, seen) = Service::new(way);
        let mut server = Server::builder().service(EchoServer::new(service));
        if way == Way::Tokio {
            server = server.handlers_on(runtime.handle().clone());
        }
        let server = bed.serve(server);
        for connections in CONNECTIONS {
            let channel = bed.channel(&server).connections(connections).connect_lazy().unwrap();
            let client = EchoClient::new(channel.clone());
            check(&client, &server);
            let expected = bed.backend.transports();
            assert!(channel.transports().iter().all(|t| expected.contains(t)), "{:?}", channel.transports());
            assert_eq!((channel.stats().in_flight, channel.stats().stray_responses), (0, 0));
        }
        assert_eq!(Seen::get(&seen.started), Seen::get(&seen.ended) + Seen::get(&seen.dropped));
        assert_eq!(server.stats().running, 0);
    }
}

fn payloads_attachments_and_metadata_come_back(bed: &Bed) {
    everywhere(bed, |client, _| check_payloads(client, &bed.backend.transports()));
}

fn concurrent_calls_get_their_own_answers(bed: &Bed) {
    everywhere(bed, |client, _| {
        let calls: Vec<_> =
            (0..for_device(scaled(60, 200))).map(|i| client.echo(request(bytes_of(i, 64))).into_future()).collect();
        for (i, call) in calls.into_iter().enumerate() {
            assert_eq!(client.caller().block_on(call).unwrap().payload, bytes_of(i, 64));
        }
        std::thread::scope(|scope| {
            for thread in 0..4 {
                scope.spawn(move || {
                    for i in 0..for_device(scaled(15, 50)) {
                        let payload = bytes_of(thread * 1000 + i, 100);
                        assert_eq!(client.echo(request(payload.clone())).blocking().unwrap().payload, payload);
                    }
                });
            }
        });
    });
}

fn messages_of_every_size_arrive(bed: &Bed) {
    let (service, _) = Service::new(Way::Inline);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    check_sizes(&EchoClient::new(bed.channel(&server).connect_lazy().unwrap()));
}

fn failures_reach_their_callers_and_harm_no_other_call(bed: &Bed) {
    everywhere(bed, |client, server| {
        let panicked = server.stats().panicked;
        check_failures(client);
        assert_eq!(server.stats().panicked, panicked + 1);
    });
}

/// Adds an attachment to each response.
struct Attach(Bytes);

impl ServerInterceptor for Attach {
    fn reply(&self, reply: &mut Reply) {
        reply.context.set_attachment(self.0.clone());
    }
}

fn responses_that_do_not_fit_the_send_queue_still_arrive(bed: &Bed) {
    let (service, _) = Service::new(Way::Inline);
    let large = bytes_of(1, 1 << 20);
    let connection = ConnectionConfig::default().send_queue_frames(2);
    let server = Server::builder()
        .service(EchoServer::new(service))
        .interceptor(Attach(large.clone()))
        .transport(ListenConfig::default().connection(connection))
        .on(&bed.server)
        .listen(bed.address())
        .start()
        .unwrap();
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    client.echo(EchoRequest::default()).blocking().unwrap();
    // So few that the server reads them in one turn.
    for _ in 0..10 {
        let calls: Vec<_> = (0..20).map(|_| client.echo(EchoRequest::default()).into_future()).collect();
        for call in calls {
            assert!(channel.block_on(call).unwrap().attachment() == &large);
        }
    }
}
