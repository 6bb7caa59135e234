//! Sockets that a server is given or shares, and the maximum age of its connections.

use std::net::TcpListener;

use super::*;

fn builder() -> ServerBuilder {
    Server::builder().service(JobsServer::new(Store::default()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_waits_in_the_queue_of_a_socket_for_its_next_server() {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let first = builder().listen_on(socket.try_clone().unwrap()).start().unwrap();
    assert_eq!(first.address().scheme(), "auto");
    connect(&first).await.run(job(1)).await.unwrap();
    first.shutdown(LONG).await;

    let address = format!("tcp://{}", socket.local_addr().unwrap());
    let client = JobsClient::new(Channel::builder(address).timeout(LONG).connect().await.unwrap());
    let waiting = tokio::spawn(client.run(job(2)).max_attempts(1).into_future());
    let _second = builder().listen_on(socket).start().unwrap();
    assert_eq!(waiting.await.unwrap().unwrap().number, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_share_a_port_only_if_they_ask_for_it() {
    // No other test listens on this host, so the kernel cannot choose a port that one of them shares.
    let first = builder().reuse_port(true).listen("tcp://127.0.0.12:0").start().unwrap();
    assert!(builder().listen(first.address()).start().is_err());

    let second = builder().reuse_port(true).listen(first.address()).start().unwrap();
    first.shutdown(LONG).await;
    connect(&second).await.run(job(1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_and_streams_outlast_the_age_of_their_connection() {
    for address in ADDRESSES {
        let server = builder().max_connection_age(Duration::from_millis(200)).listen(address).start().unwrap();
        let client = connect(&server).await;
        let (mut sender, requests) = Streaming::channel(1);
        let mut jobs = client.follow(requests).await.unwrap();

        let connects = client.caller().stats().connects;
        let calls = async {
            while client.caller().stats().connects < connects + 2 {
                client.run(job(1)).await.unwrap();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(LONG, calls).await.expect("the client connects again");

        sender.send(job(2)).await.unwrap();
        assert_eq!(jobs.next().await.unwrap().unwrap(), job(2));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_grace_period_ends_a_call_on_an_old_connection() {
    struct Hangs;

    impl Jobs for Hangs {
        async fn run(&self, _: &mut CallContext, _: Job) -> Result<Job, Status> {
            std::future::pending().await
        }
    }

    let server = Server::builder().max_connection_age(Duration::from_secs(2));
    let server = serve(server.max_connection_age_grace(Duration::from_millis(100)), ADDRESSES[0], Hangs);
    let status = connect(&server).await.run(job(1)).max_attempts(1).await.unwrap_err();
    assert_eq!(status.code(), Code::ELOGOFF);
}
