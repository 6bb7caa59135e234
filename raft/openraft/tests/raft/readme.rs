//! Runs the code of README.md, and checks that the README has exactly that code.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Instant;

use openraft::ReadPolicy;
use testkit::ports;
use testkit::process::Process;
use ucrpc::{CallContext, Code, ServerInterceptor, Service, Status};
use ucrpc_openraft::{Leader, redirect_read, redirect_write};

use super::*;

mod proto {
    ucrpc::include_proto!("register");
}
use proto::Empty;
use proto::register_client::RegisterClient;
use proto::register_server::{Register, RegisterServer};

const PATIENCE: Duration = Duration::from_secs(30);

/// The README's program depends on packages of two workspaces, one of which lies inside the other.
#[test]
fn the_dependencies_of_the_readme_resolve() {
    let here = env!("CARGO_MANIFEST_DIR");
    let program = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("node-{}", std::process::id()));
    let (_, rest) = include_str!("../../README.md").split_once("```toml\n").unwrap();
    let dependencies = rest.split_once("```").unwrap().0.replace("../ucrpc", &format!("{here}/../.."));
    std::fs::create_dir_all(program.join("src")).unwrap();
    std::fs::write(program.join("src/lib.rs"), "").unwrap();
    std::fs::write(program.join("Cargo.toml"), format!("[package]\nname = \"node\"\n[workspace]\n{dependencies}"))
        .unwrap();
    std::fs::copy(format!("{here}/../Cargo.lock"), program.join("Cargo.lock")).unwrap();
    let tree =
        Command::new(env!("CARGO")).args(["tree", "--offline", "--depth=1"]).current_dir(&program).output().unwrap();
    std::fs::remove_dir_all(program).unwrap();
    assert!(
        String::from_utf8_lossy(&tree.stdout).contains("ucrpc-openraft"),
        "{}",
        String::from_utf8_lossy(&tree.stderr)
    );
}

#[test]
fn every_rust_block_of_the_readme_is_compiled() {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let blocks: Vec<_> = include_str!("../../README.md").split("```").skip(1).step_by(2).collect();
    assert!(blocks.iter().all(|block| ["rust", "sh", "toml"].contains(&block.lines().next().unwrap())));
    let rust: Vec<_> = blocks.iter().filter_map(|block| block.strip_prefix("rust\n")).collect();
    let example = include_str!("../../examples/node.rs").split_once("\n\n").unwrap().1;
    assert_eq!(rust[0], example.split_once("\n// The tests of the README").unwrap().0);
    assert!(rust.len() > 1);
    for part in rust[1..].iter().flat_map(|block| block.split("\n\n")) {
        assert!(words(include_str!("readme.rs")).contains(&words(part)), "readme.rs lacks this:\n{part}");
    }
}

/// Waits until `count` nodes have printed the same entry, written by a leader other than `dead`, and returns that leader.
fn common_entry(lines: &mpsc::Receiver<String>, count: usize, dead: usize) -> usize {
    let (deadline, mut printed) = (Instant::now() + PATIENCE, BTreeMap::<String, usize>::new());
    loop {
        let line = lines.recv_timeout(deadline - Instant::now()).unwrap_or_else(|_| panic!("no commit: {printed:?}"));
        let leader = line.strip_suffix(" leads").and_then(|rest| rest.rsplit(' ').next()?.parse().ok());
        let times = printed.entry(line).or_default();
        *times += 1;
        if let Some(leader) = leader.filter(|leader| *leader != dead && *times == count) {
            return leader;
        }
    }
}

/// The children run this test too, and become the example.
#[test]
fn three_processes_of_the_readme_commit_and_survive_their_leader() {
    if env::var_os("RAFT_TEST_CHILD").is_some() {
        // The node ends with the test's process, even if that is killed.
        std::thread::spawn(|| std::process::exit(io::stdin().lines().count() as i32));
        // openraft's task would end alone, and the others would go on without this node.
        std::panic::set_hook(Box::new(|panic| {
            eprintln!("{panic}");
            std::process::exit(1);
        }));
        return main().unwrap();
    }
    let nodes = [(); 3].map(|()| format!("auto://127.0.0.1:{}", ports::free_port())).join(",");
    let (sender, lines) = mpsc::channel();
    let start = |id: usize| {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["three_processes_of_the_readme", "--nocapture"]).env("RAFT_TEST_CHILD", "1");
        command.env("NODE", id.to_string()).env("NODES", &nodes).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(&mut command);
        let (output, sender) = (BufReader::new(process.stdout.take().unwrap()), sender.clone());
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        (id, process)
    };
    let mut processes = BTreeMap::from([1, 2, 3].map(start));
    let leader = common_entry(&lines, 3, 0);
    // A follower that restarts has forgotten entries that the leader has seen it accept.
    let follower = leader % 3 + 1;
    processes.remove(&follower).unwrap();
    processes.extend([start(follower)]);
    lines.try_iter().for_each(drop);
    let leader = common_entry(&lines, 3, 0);
    processes.remove(&leader).unwrap();
    common_entry(&lines, 2, leader);
}

struct Replica {
    raft: Raft<Types, Memory>,
    memory: Memory,
}

impl Register for Replica {
    async fn write(&self, cx: &mut CallContext, _: Empty) -> Result<Empty, Status> {
        let written = self.raft.client_write(Set(cx.take_attachment().into())).await;
        written.map_err(|error| redirect_write(error, |node| node.addr.clone()))?;
        Ok(Empty {})
    }

    async fn read(&self, cx: &mut CallContext, _: Empty) -> Result<Empty, Status> {
        let confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
        confirmed.map_err(|error| redirect_read(error, |node| node.addr.clone()))?;
        cx.set_attachment(self.memory.0.lock().unwrap().value.clone());
        Ok(Empty {})
    }
}

enum Role {
    Replica,
    Client,
}

struct OnlyReplicas;

impl ServerInterceptor for OnlyReplicas {
    fn request(&self, cx: &mut CallContext) -> Result<(), Status> {
        match cx.peer().identity() {
            Some(Role::Replica) => Ok(()),
            _ => Err(Status::permission_denied("only replicas may call the raft service")),
        }
    }
}

fn role_of(token: &[u8]) -> Result<Role, Status> {
    Ok(if token == b"secret" { Role::Replica } else { Role::Client })
}

async fn start(id: u64, token: &'static str) -> (Server, Raft<Types, Memory>) {
    let network =
        Network::<Types>::new("demo", move |node| Channel::builder(&node.addr).credentials(token).trust_network(true));
    let (election_timeout_min, election_timeout_max) = (120_000, 121_000);
    let config = Config { election_timeout_min, election_timeout_max, heartbeat_interval: 10_000, ..Config::default() };
    let (memory, groups) = (Memory::default(), Groups::new("demo"));
    let raft = Raft::new(id, Arc::new(config), network.group(0), memory.clone(), memory.clone()).await.unwrap();
    groups.insert(0, raft.clone(), 0);
    let replica = Replica { raft: raft.clone(), memory };
    let server = Server::builder()
        .authenticate(role_of)
        .service(groups.service().with_interceptor(OnlyReplicas))
        .service(RegisterServer::new(replica));
    (server.listen("auto://127.0.0.1:0").start().unwrap(), raft)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_finds_the_leader_but_may_not_call_the_raft_service() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = [start(1, "secret").await, start(2, "secret").await, start(3, "secret").await];
    let addresses = nodes.each_ref().map(|(server, _)| server.address().to_string());
    nodes[2].1.initialize((1..).zip(addresses.iter().map(BasicNode::new)).collect::<BTreeMap<_, _>>()).await?;

    let register = RegisterClient::new(Leader::new(&addresses, |address| Channel::builder(address))?);
    register.write(Empty {}).attachment(Bytes::from("hello")).await?;
    assert_eq!(register.read(Empty {}).await?.attachment(), "hello");

    let leader = Leader::new(&addresses, |address| Channel::builder(address))?
        .with_probe(|channel| RegisterClient::new(channel).read(Empty {}).into_future());
    assert_eq!(RegisterClient::new(leader).read(Empty {}).await?.attachment(), "hello");

    let follower = RegisterClient::new(Leader::new(&addresses[..1], |address| Channel::builder(address))?);
    nodes[0].1.wait(Some(PATIENCE)).applied_index_at_least(Some(2), "the write").await?;
    assert_eq!(follower.read(Empty {}).await?.attachment(), "hello");

    let method = ucrpc::raw::call::MethodName::from_static("ucrpc.raft.Raft", "Vote");
    let call = ucrpc::raw::client::Call::<_, _, Empty>::new(Channel::connect(&addresses[0]).await?, method, Empty {});
    let status = call.await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::EPERM, "only replicas may call the raft service"));
    Ok(())
}
