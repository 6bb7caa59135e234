//! An agent makes traffic only for a holder of the key, only to agents that prove it, and for a bounded time.

use std::{
    net::TcpListener,
    time::{Duration, Instant},
};

use hmac::{Hmac, KeyInit, Mac};
use serde_json::{Value, json};
use sha2::Sha256;
use testkit::wait::Wait;
use ucrpc::{CallContext, Channel, Code, Status};

use self::generated::{
    Challenge, Greeting, SignedOrder, SignedReply,
    control_client::ControlClient,
    control_server::{Control, ControlServer},
};
use crate::{
    Key,
    util::{self, Server},
};

#[allow(unreachable_pub, missing_docs, reason = "generated for any crate")]
mod generated {
    ucrpc::include_proto!("ucrpc.fabric");
}

/// Gives orders to an agent, with the key that consists of `digit`.
struct Coordinator {
    client: ControlClient,
    digit: &'static str,
}

impl Coordinator {
    fn new(agent: &Server, digit: &'static str) -> Self {
        let channel =
            Channel::builder(format!("tcp://{}", agent.address)).timeout(Duration::from_secs(100)).connect_lazy();
        Self { client: ControlClient::new(channel.expect("an address")), digit }
    }

    async fn ask(&self, order: Value) -> Result<Value, Code> {
        let challenge = self.client.greet(Greeting {}).await.expect("anybody may greet").into_message();
        let nonce = fastrand::u64(..);
        let json = order.to_string();

        let mut mac = Hmac::<Sha256>::new_from_slice(self.digit.repeat(64).as_bytes()).expect("a key");
        mac.update(b"ucrpc fabric order");
        mac.update([challenge.agent, challenge.uptime_ms, nonce].map(u64::to_le_bytes).as_flattened());
        mac.update(json.as_bytes());
        let mac = mac.finalize().into_bytes().to_vec().into();

        let reply =
            self.client.execute(SignedOrder { challenge: Some(challenge), nonce, json: json.into(), mac }).await;
        Ok(serde_json::from_slice(&reply.map_err(|status| status.code())?.json).expect("JSON"))
    }

    async fn begin(&self, time: u64, timeout: u64) -> Result<(), Code> {
        let seconds = |secs| json!({"secs": secs, "nanos": 0});
        let settings = json!({"time": seconds(time), "timeout": seconds(timeout), "size": 16_384, "threads": 1});
        self.ask(json!({"Begin": [1, settings]})).await.map(drop)
    }

    async fn step(&self, step: Value) -> Result<Value, Code> {
        self.ask(json!({"Step": [1, step]})).await
    }
}

fn has_probe(agent: &Server) -> bool {
    let parent = format!("\nPPid:\t{}\n", agent.id());
    let mut processes = std::fs::read_dir("/proc").expect("it is mounted").flatten();
    processes
        .any(|process| std::fs::read_to_string(process.path().join("status")).is_ok_and(|text| text.contains(&parent)))
}

#[tokio::test]
async fn a_stranger_can_neither_give_orders_nor_call_a_probe() {
    let agent = Key::of("a").agent("agent");
    let holder = Coordinator::new(&agent, "a");
    let stranger = Coordinator::new(&agent, "b");

    assert_eq!(stranger.begin(1, 60).await, Err(Code::ERPCAUTH));
    assert_eq!(holder.begin(1, 60).await, Ok(()));
    for step in [json!({"Open": null}), json!("Admit"), json!("End")] {
        assert_eq!(stranger.step(step).await, Err(Code::ERPCAUTH));
    }
    assert!(!has_probe(&agent));

    holder.step(json!({"Open": null})).await.expect("a probe");
    let access = holder.step(json!("Admit")).await.expect("its port");
    let output =
        util::run(&["perf", "client", "--addr", &format!("tcp://127.0.0.1:{}", access["port"]), "--timeout=60"]);
    assert!(util::stderr(&output).contains("only for agents"), "{}", util::stderr(&output));
}

/// Has no key, and invites traffic to this port.
struct Impostor(u16);

impl Control for Impostor {
    async fn greet(&self, _: &mut CallContext, _: Greeting) -> Result<Challenge, Status> {
        Ok(Challenge::default())
    }

    async fn execute(&self, _: &mut CallContext, order: SignedOrder) -> Result<SignedReply, Status> {
        Ok(SignedReply { json: json!({"port": self.0, "token": 0}).to_string().into(), mac: order.mac })
    }
}

#[tokio::test]
async fn traffic_goes_only_to_an_agent_that_proves_the_key() {
    let target = TcpListener::bind("127.0.0.1:0").expect("a port");
    target.set_nonblocking(true).expect("a socket");
    let service = ControlServer::new(Impostor(target.local_addr().expect("an address").port()));
    let impostor = ucrpc::Server::builder().service(service).listen("tcp://127.0.0.1:0").start().expect("a server");

    let agent = Key::of("a").agent("agent");
    let holder = Coordinator::new(&agent, "a");
    holder.begin(1, 60).await.expect("a run");
    holder.step(json!({"Open": null})).await.expect("a probe");

    let address = impostor.address().host_port().expect("a port").to_string();
    let reply = holder.step(json!({"Check": [address, "Pair"]})).await.expect("a reply").to_string();
    assert!(reply.contains("has not proved the cluster key"), "{reply}");
    assert!(target.accept().is_err());

    let peer = Key::of("a").agent("peer");
    Coordinator::new(&peer, "a").begin(1, 60).await.expect("a run");
    Coordinator::new(&peer, "a").step(json!({"Open": null})).await.expect("a probe");
    assert_eq!(holder.step(json!({"Check": [peer.address, "Pair"]})).await, Ok(json!({"Ok": null})));

    let reply = holder.step(json!({"Check": [agent.address, "Pair"]})).await.expect("a reply").to_string();
    assert!(reply.contains("to their own agent"), "{reply}");
}

#[tokio::test]
async fn a_run_lasts_only_while_its_coordinator_renews_it() {
    let agent = Key::of("a").agent("agent");
    let holder = Coordinator::new(&agent, "a");
    assert_eq!(holder.begin(11, 1).await, Err(Status::invalid_argument("").code()));
    holder.begin(10, 1).await.expect("the longest time");
    holder.step(json!({"Open": null})).await.expect("a probe");

    let started = Instant::now();
    let lease = Duration::from_secs(6);
    while started.elapsed() < lease {
        tokio::time::sleep(Duration::from_millis(500)).await;
        holder.step(json!("Renew")).await.expect("the run goes on");
    }
    assert!(has_probe(&agent));

    let wait = Wait::up_to(9 * lease).every(Duration::from_millis(500));
    wait.asking("the reservation ends", async || holder.begin(1, 1).await != Err(Code::EEXIST)).await;
    assert!(!has_probe(&agent));
}

#[tokio::test]
async fn a_silent_peer_holds_an_agent_up_only_for_the_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let agent = Key::of("a").agent("agent");
    let holder = Coordinator::new(&agent, "a");
    holder.begin(1, 2).await.expect("a run");

    let reply = holder.step(json!({"Check": [silent.local_addr().expect("an address"), "Pair"]})).await;
    assert_eq!(reply.expect("the agent answers")["Err"]["cause"], "unreachable");
}
