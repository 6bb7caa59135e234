//! The election of a leader through etcd, and a channel that follows it.

use std::{
    net::TcpListener,
    process::{Child, Command, Stdio},
};

use ucrpc_names::{Election, FencingToken};

use super::*;

/// No lease of this length expires during a test.
const TTL: Duration = Duration::from_secs(600);

/// Answers with the fencing token of its call.
struct Tells;

impl Jobs for Tells {
    async fn run(&self, cx: &mut CallContext, _: Job) -> Result<Job, Status> {
        let FencingToken(token) = *cx.extensions().get().expect("an admitted call has a token");
        Ok(job(token))
    }
}

fn candidate(name: &str) -> (Election, Server) {
    let election = Election::new(name, TTL).unwrap();
    let server = Server::builder().service(election.guard(JobsServer::new(Tells)));
    (election, server.listen(ADDRESSES[0]).start().unwrap())
}

/// An etcd of one member, which ends when this is dropped.
struct Etcd {
    process: Child,
    host: String,
    _folder: tempfile::TempDir,
}

impl Etcd {
    fn start() -> Self {
        // Only this process uses this host, so its ports stay free until etcd takes them.
        let id = std::process::id();
        let sockets = [(); 2].map(|()| TcpListener::bind(format!("127.78.{}.{}:0", id / 250 % 250, id % 250 + 1)));
        let [host, peer] = sockets.map(|socket| socket.unwrap().local_addr().unwrap().to_string());

        // A busy disk would stall it.
        let folder = tempfile::tempdir_in("/dev/shm").unwrap();
        let arguments = format!(
            "--listen-client-urls http://{host} --advertise-client-urls http://{host} --listen-peer-urls http://{peer} \
             --initial-advertise-peer-urls http://{peer} --initial-cluster default=http://{peer}"
        );
        let mut command = Command::new("etcd");
        command.args(arguments.split(' ')).arg("--data-dir").arg(folder.path()).stderr(Stdio::null());
        Self { process: command.spawn().expect("etcd is installed"), host, _folder: folder }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_has_not_campaigned_refuses_calls() {
    let (election, server) = candidate("etcd://127.0.0.1:1/jobs?leader");
    let status = connect(&server).await.run(job(0)).max_attempts(1).await.unwrap_err();
    assert!(status.code() == Code::ELOGOFF && status.did_not_run(), "{status}");
    election.close().await.unwrap();

    assert!(Election::new("consul://127.0.0.1:1/jobs", TTL).is_err());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_channel_follows_the_leader_to_its_successor() {
    let etcd = Etcd::start();
    let name = format!("etcd://{}/jobs?leader", etcd.host);
    let (mut first, first_server) = candidate(&name);
    let (mut second, second_server) = candidate(&name);

    let leadership = tokio::time::timeout(LONG, first.campaign(&first_server.address().to_string())).await;
    let leadership = leadership.expect("etcd starts").unwrap();
    leadership.serve();
    let client = JobsClient::new(ucrpc_names::cluster(&name).unwrap().timeout(LONG).connect_lazy().unwrap());
    let token = client.run(job(0)).await.unwrap().number;
    assert!(token == leadership.token() && !leadership.is_lost());

    let (lost, entry) = (leadership.lost(), second_server.address().to_string());
    let handover = async { tokio::join!(second.campaign(&entry), leadership.resign(), lost) };
    let (successor, resigned, ()) = tokio::time::timeout(LONG, handover).await.expect("a successor is elected");
    let successor = successor.unwrap();
    resigned.unwrap();

    successor.serve();
    assert!(successor.token() > token);
    assert_eq!(client.run(job(0)).await.unwrap().number, successor.token());
    second.close().await.unwrap();
    assert!(successor.is_lost());
}
