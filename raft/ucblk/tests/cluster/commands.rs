//! The commands, as an operator uses them.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Stdio;

use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, stream};
use rustix::process::{Pid, Signal, kill_process};
use ucblk::access::{Access, AccessOptions};
use ucblk::cluster::Cluster;
use ucblk::disk::OpenVolume;
use ucblk::nbd::Disk;
use ucblk::proto::{NodeInfo, Role};
use ucrpc::raw::call::MethodName;
use ucrpc::raw::client::Call;
use ucrpc::{Channel, Code};

use crate::bed::{Bed, TOKEN, UCBLK, eventually, filled, output, read, shell, sleep, spawn, write};

/// With this, no stall of a busy machine causes an election.
pub const PATIENT: &str = "--election-timeout 3000";

pub async fn volumes_are_created_listed_and_deleted() {
    let mut bed = Bed::new("auto", "");
    for command in ["serve", "salvage"] {
        assert!(bed.run(&format!("{command} --help")).await.contains("`serve` ignores them, and `salvage` only"));
    }
    bed.refuses("list", "no node answers").await;
    bed.start_all().await;
    let racing = join_all([1, 2, 3].map(|size| output(bed.command(&format!("create v {size}G"))))).await;
    assert_eq!(racing.iter().filter(|(is_ok, _)| *is_ok).count(), 1, "{racing:?}");
    bed.refuses("create v 1G", "already").await;
    bed.refuses("create ../w 1G", "a name has").await;
    bed.refuses("create w 1,5G", "powers of 1024").await;
    bed.refuses("create w 1000", "multiple of 512").await;
    bed.refuses(&format!("create w 1G --nodes {0},{0},{1}", bed.address(0), bed.address(1)), "the same node").await;
    bed.becomes_well().await;
    let listed = bed.run(&format!("list --nodes {}", bed.address(1))).await;
    assert!(listed.lines().count() == 2 && listed.contains("3 of 3"), "{listed}");

    let export = bed.export().await;
    assert!(bed.run("list").await.contains(&format!("process {}", export.id())));
    bed.refuses("delete v", "is open").await;
    bed.refuses("nbd v --take-over", "cannot listen on v.sock").await;
    bed.refuses("nbd v --tcp 0.0.0.0:0", "only loopback").await;
    assert!(export.terminate().await && !bed.root.join("v.sock").exists());

    bed.kill(2);
    bed.refuses("status", "missing").await;
    bed.refuses("create w 1G", "all three nodes must answer").await;
    bed.refuses("delete v", "no answer from").await;
    assert!(bed.run("delete v --force").await.contains("keeps its replica"));
    bed.start(&[2]).await;
    bed.run("delete v --force").await;
    bed.refuses("delete v", "no volume").await;
    bed.run("create v 1M").await;
    bed.run("delete v").await;
    assert_eq!(bed.sh("ls -A node0/volumes; ls -A node1/volumes; ls -A node2/volumes").await, "");
}

pub async fn the_local_cluster_restarts_its_nodes() {
    let mut bed = Bed::new("auto", "");
    bed.token_file = None;
    let said = || std::fs::read_to_string(bed.root.join("said")).unwrap();
    let pids = || -> Vec<_> {
        said().lines().filter_map(|line| Pid::from_raw(line.split_once("process ")?.1.parse().ok()?)).collect()
    };
    let out = File::create(bed.root.join("said")).unwrap();
    let cluster = spawn(bed.command("cluster --dir data").stdout(out.try_clone().unwrap()).stderr(out));
    eventually("it is ready", async || said().contains("is ready").then_some(())).await;
    bed.refuses("cluster --dir data", "another ucblk is using").await;
    bed.refuses("create v 1M", "check --token-file").await;
    assert!(said().contains("--token-file data/client.token"), "{}", said());
    bed.token_file = Some("data/client.token");
    bed.run("create v 1M").await;
    let options = AccessOptions { token_file: Some(bed.root.join("data/client.token")), ..AccessOptions::default() };
    let client = Cluster::new(bed.cluster().addresses, Access::new(&options).unwrap());
    let disk = OpenVolume::open(&client, &client.survey().await.find("v").unwrap(), false).await.unwrap();
    let leads =
        |(_, node): &(_, Result<NodeInfo, _>)| node.as_ref().is_ok_and(|node| node.replicas[0].role() == Role::Leader);
    let leader = eventually("there is a leader", async || client.survey().await.0.iter().position(leads)).await;
    kill_process(pids()[leader], Signal::KILL).unwrap();
    write(&disk, 1, 7).await.unwrap();
    eventually("the node is back", async || output(bed.command("verify v")).await.0.then_some(())).await;
    assert!(cluster.terminate().await);
    assert_eq!(pids().len(), 4);
    assert!(
        pids().into_iter().all(|pid| rustix::process::test_kill_process(pid).is_err()),
        "a node outlives the cluster"
    );
}

/// With an election timeout of a minute, only a hand-over gives a new leader in time.
pub async fn sigterm_hands_the_leadership_over() {
    let mut bed = Bed::new("tcp", "--election-timeout 60000").with_volume("1M").await;
    let (disk, leader) = (bed.open().await, bed.leader().await);
    write(&disk, 0, 1).await.unwrap();
    assert!(bed.nodes.remove(&leader).unwrap().terminate().await);
    write(&disk, 1, 2).await.unwrap();
    assert_eq!(read(&disk, 0).await.unwrap(), 1);
}

/// The transfer takes several checkpoints. If the leader purged its log meanwhile, there would be a second one.
pub async fn a_node_is_replaced_under_writes_with_one_transfer() {
    let mut bed = Bed::new("auto", &format!("{PATIENT} --checkpoint 2M --transfer-rate 8M")).with_volume("100G").await;
    let (disk, leader) = (bed.open().await, bed.leader().await);
    for at in 0..24 {
        disk.write(at << 32, filled(at + 1, 1 << 20)).await.unwrap();
        sleep(50).await;
    }
    let (old, term) = (bed.others(leader)[0], bed.replica(leader).await.term);
    bed.start(&[3]).await;
    let mut written = 0;
    let writes = async {
        loop {
            written += 1;
            disk.write((50 << 30) + ((written % 8) << 18), filled(written, 1 << 18)).await.unwrap();
            sleep(25).await;
        }
    };
    let line = format!("replace {} {}", bed.address(old), bed.address(3));
    tokio::select! { _ = writes => {}, _ = bed.run(&line) => {} }
    bed.members = bed.members.map(|node| if node == old { 3 } else { node });
    let new = bed.replica(3).await;
    assert_eq!((new.transfers, new.term), (1, term), "after {written} writes");
    assert!(new.image_bytes < 40 << 20, "the image is sparse: {new:?}");
    assert!(bed.cluster().describe(&bed.address(old)).await.unwrap().replicas.is_empty());
    assert!(bed.run("verify v").await.contains("all 3 replicas"));
    assert!(bed.run(&line).await.contains("no replica needed to move"));
}

/// Operators restart the next node when `status` exits with 0.
pub async fn status_fails_until_every_replica_can_stand_in() {
    let bed = Bed::new("tcp", "--checkpoint 1M --transfer-rate 1M");
    bed.sh("echo the token of other nodes >other.token").await;
    let mut bed = bed.with_volume("64M").await;
    bed.becomes_well().await;
    bed.kill(2);
    bed.sh("mv node.token right.token; cp other.token node.token").await;
    bed.start(&[2]).await;
    let says = async |bed: &Bed, note: &str| {
        eventually(note, async || Some(output(bed.command("status")).await).filter(|(_, text)| text.contains(note)))
            .await
    };
    assert!(!says(&bed, "does not answer its leader").await.0);
    let is_logged = || (0..2).any(|node| bed.log(node).contains("--node-token-file"));
    eventually("the leader logs why", async || is_logged().then_some(())).await;
    bed.kill(2);
    bed.sh("mv right.token node.token").await;
    bed.start(&[2]).await;
    bed.becomes_well().await;

    // At this rate, the image takes half a minute, and the replacement is abandoned before.
    let disk = bed.open().await;
    for at in 0..32 {
        disk.write(at << 20, filled(1, 1 << 20)).await.unwrap();
    }
    let first_file = |node| bed.folder(node).join("log/r-00_000_000_000_000_000_000.wal").exists();
    let is_purged = async || disk.write(0, filled(1, 1 << 20)).await.ok().filter(|()| !(0..3).any(first_file));
    eventually("the log is purged", is_purged).await;
    bed.start(&[3]).await;
    let replace = spawn(bed.command(&format!("replace {} {}", bed.address(0), bed.address(3))).stdout(Stdio::null()));
    assert!(!says(&bed, "of the image").await.0);
    drop(replace);
    assert!(bed.run(&format!("replace {} {}", bed.address(3), bed.address(0))).await.contains("is cancelled"));
    assert!(bed.cluster().describe(&bed.address(3)).await.unwrap().replicas.is_empty());
    bed.becomes_well().await;
}

pub async fn addresses_change_and_an_emptied_node_rejoins() {
    let mut bed = Bed::new("tcp", "").with_volume("1M").await;
    write(&bed.open().await, 0, 1).await.unwrap();
    bed.refuses(&format!("replace {} {}", bed.address(0), bed.address(1)), "another of its replicas").await;
    bed.refuses(&format!("replace {} {}", bed.address(0), bed.address(5)), "does not answer").await;

    // Node 0 keeps its directory, and returns at another address.
    let before = bed.replica(0).await.replica;
    bed.kill(0);
    std::fs::rename(bed.dir(0), bed.dir(3)).unwrap();
    bed.start(&[3]).await;
    bed.refuses(&format!("replace {} {}", bed.address(7), bed.address(3)), "no volume has a replica").await;
    assert!(bed.run(&format!("replace {} {}", bed.address(0), bed.address(3))).await.contains("is now at"));
    bed.members = [3, 1, 2];
    assert_eq!(bed.replica(3).await.replica, before);
    bed.assert_equal_images().await;

    // Node 1 keeps its address, and loses its directory. It must not vote as the replica that it was.
    let before = bed.replica(1).await.replica;
    bed.kill(1);
    std::fs::remove_dir_all(bed.dir(1)).unwrap();
    bed.start(&[1]).await;
    bed.refuses("status", "missing").await;
    let said = bed.run(&format!("replace {0} {0}", bed.address(1))).await;
    assert!(said.ends_with("has its replicas again\n") && !said.contains("has replaced"), "{said}");
    assert_ne!(bed.replica(1).await.replica, before);
    bed.assert_equal_images().await;

    // Node 2 is lost, and each node that could replace it holds one of its two volumes.
    bed.start(&[4]).await;
    let [first, lost, third, fourth] = [1, 2, 3, 4].map(|node| bed.address(node));
    bed.run(&format!("create w 1M --nodes {first},{lost},{fourth}")).await;
    bed.becomes_well().await;
    bed.kill(2);
    assert_eq!(read(&bed.open().await, 0).await.unwrap(), 1);
    assert!(!bed.status_says("attention: 2 of 2 volumes degraded but with a quorum, 1 of 4 nodes not answering").await);
    assert!(!bed.refuses("status", "missing").await.contains("out of --nodes"));
    let cure = "1 of 2 volumes were not moved; repeat the command with another target";
    let said = bed.refuses(&format!("replace {lost} {fourth}"), cure).await;
    let warning = format!("{fourth} already holds a replica of these volumes, so they need another target: w\n");
    assert!(said.starts_with(&warning), "{said}");
    assert!(said.contains(&format!("v: {lost} is left out")), "{said}");
    assert!(said.contains(&format!("v: {fourth} has replaced {lost}")), "{said}");
    assert!(!bed.status_says("attention: 1 of 2 volumes degraded").await);
    let said = bed.run(&format!("replace {lost} {third}")).await;
    assert!(said.contains("name it in --nodes") && !said.contains("another target"), "{said}");
    assert!(!bed.status_says(&format!("{lost} is a member of no volume")).await);
    bed.members = [3, 1, 4];
    bed.becomes_well().await;

    bed.kill(1);
    bed.kill(4);
    let said = bed.refuses("status", "its volume has no quorum").await;
    let summary = "attention: 2 of 2 volumes without a quorum, 2 of 3 nodes not answering";
    assert!(said.lines().last().unwrap().contains(summary), "{said}");
}

pub async fn verify_finds_a_flipped_bit() {
    let mut bed = Bed::new("tcp", "").with_volume("1T").await;
    write(&bed.open().await, 5, 1).await.unwrap();
    let image = File::options().write(true).open(bed.folder(1).join("data.0")).unwrap();
    image.write_all_at(&[0; 8192], 700 << 30).unwrap();
    bed.run("verify v").await;
    bed.flip(1, (800 << 30) + 5, 2);
    assert!(bed.run("verify v").await.contains("all 3 replicas"));
    assert!(bed.log(1).contains("repaired 1 damaged blocks"));
    bed.forge(1, (900 << 30) + 5);
    let report = bed.refuses("verify v", "differ").await;
    assert!(report.starts_with(&format!("bytes {} to", 900_u64 << 30)) && report.lines().count() == 2, "{report}");
    bed.kill(1);
    bed.refuses("verify v", "not all replicas").await;
}

pub async fn tokens_keep_strangers_and_clients_out() {
    let mut bed = Bed::new("auto", "--token-file client.token");
    bed.token_file = None;
    let serve = "serve --dir open --node-token-file node.token --listen";
    bed.sh(r"printf '\357\273\277the token of the clients\r\n' >client.token; printf 'the token of the clients' >plain.token; echo x >short.token").await;
    bed.refuses(&format!("{serve} auto://127.0.0.1:0"), "give --token-file").await;
    bed.refuses(&format!("{serve} ucx://127.0.0.1:0"), "give --token-file").await;
    for file in ["node.token", "plain.token"] {
        bed.sh(&format!("chmod 644 {file}")).await;
        bed.refuses(&format!("{serve} auto://127.0.0.1:0 --token-file plain.token"), &format!("{file}: run chmod 600"))
            .await;
        bed.sh(&format!("chmod 600 {file}")).await;
    }
    bed.refuses(&format!("{serve} auto://127.0.0.1:0 --token-file node.token"), "different tokens").await;
    bed.refuses(&format!("{serve} auto://127.0.0.1:0 --token-file short.token"), "must have 16").await;
    assert!(!bed.root.join("open").exists());
    bed.start_all().await;
    bed.refuses("list", "check --token-file").await;
    bed.run("create v 1M --token-file plain.token").await;
    for (token, code) in [(TOKEN, Code::EPERM), ("a token for the tests", Code::EINVAL), ("a guess", Code::ERPCAUTH)] {
        let channel = Channel::builder(bed.address(0)).credentials(token).connect_lazy().unwrap();
        let call = Call::<_, (), ()>::new(channel, MethodName::from_static("ucrpc.raft.Raft", "Append"), ());
        assert_eq!(call.await.unwrap_err().code(), code);
    }
}

/// What a node answers to these requests for pages, which share a connection. Each has its token.
async fn get(bed: &Bed, requests: &[(&str, &str)]) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut socket = tokio::net::TcpStream::connect(bed.address(0).split_once("://").unwrap().1).await.unwrap();
    let mut answers = Vec::new();
    for (number, (path, token)) in (1..).zip(requests) {
        let last = if number == requests.len() { "Connection: close\r\n" } else { "" };
        let head = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{last}Authorization: Bearer {token}\r\n\r\n");
        socket.write_all(head.as_bytes()).await.unwrap();
        let _ = socket.read_buf(&mut answers).await;
    }
    let _ = socket.read_to_end(&mut answers).await;
    String::from_utf8(answers).unwrap()
}

pub async fn pages_need_what_calls_need() {
    let mut bed = Bed::new("auto", "");
    let longest = "t".repeat(4096);
    std::fs::write(bed.root.join("client.token"), &longest).unwrap();
    bed.start(&[0]).await;
    assert!(get(&bed, &[("/metrics", &longest)]).await.contains("process_resident_memory_bytes"));
    for path in ["/metrics", "/status", "/connections", "/health"] {
        assert!(get(&bed, &[(path, &longest)]).await.starts_with("HTTP/1.1 200"), "{path}");
        assert_eq!(get(&bed, &[(path, "")]).await + &get(&bed, &[(path, &longest[1..])]).await, "");
    }
    assert_eq!(get(&bed, &[("/health", &longest), ("/health", &longest)]).await.matches("200 OK").count(), 2);
    assert_eq!(get(&bed, &[("/health", &longest), ("/metrics", "")]).await.matches("200 OK").count(), 1);
}

/// Needs promtool.
pub async fn metrics_show_a_lost_replica_and_a_lost_quorum() {
    let mut bed = Bed::new("tcp", "--election-timeout 1000").with_volume("1M").await;
    let id = bed.replica(0).await.volume.unwrap().id;
    let mut page = String::new();
    for (replicas, quorum) in [(3, 1), (2, 1), (1, 0)] {
        let lines = [("replicas", replicas), ("quorum", quorum)]
            .map(|(name, value)| format!("ucblk_volume_{name}{{volume=\"v\",id=\"{id:016x}\"}} {value}\n"));
        page = eventually(&lines.concat(), async || {
            Some(get(&bed, &[("/metrics", TOKEN)]).await).filter(|page| lines.iter().all(|line| page.contains(line)))
        })
        .await;
        bed.kill(replicas - 1);
    }

    let manual = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/raft.md")).unwrap();
    let rules = manual.split("```").find_map(|part| part.strip_prefix("yaml")).unwrap();
    for name in rules.split([' ', '(', ')', '"']).filter(|word| word.starts_with("ucblk_")) {
        assert!(page.contains(&format!("# TYPE {name} ")), "{name}");
    }
    std::fs::write(bed.root.join("rules"), rules).unwrap();
    std::fs::write(bed.root.join("page"), page).unwrap();
    bed.sh("promtool check rules rules; grep ucblk_ page | promtool check metrics").await;
}

/// Needs openssl.
pub async fn tls_admits_only_certificates() {
    let tls = |name: &str| format!("--tls-ca ca.pem --tls-cert {name}.pem --tls-key {name}.key");
    let mut bed = Bed::new("auto", &tls("node"));
    bed.token_file = None;
    let (new, host) = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes",
        bed.prefix.split(['/', ':']).nth(3).unwrap(),
    );
    let leaf = format!("-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{host}");
    bed.sh(&format!(
        "{new} -subj /CN=ca -keyout ca.key -out ca.pem
         {new} -subj /CN=node -keyout node.key -out node.pem -CA ca.pem -CAkey ca.key {leaf}
         {new} -subj /CN=stranger -keyout stranger.key -out stranger.pem {leaf}"
    ))
    .await;
    bed.start_all().await;
    bed.run(&format!("create v 1M {}", tls("node"))).await;
    bed.run(&format!("verify v {}", tls("node"))).await;
    bed.refuses("list", "no node answers").await;
    assert!(!get(&bed, &[("/metrics", "")]).await.contains("process_"));
    let port = bed.address(0).replace("auto://", "");
    let https = |options: &str| {
        let ask =
            format!(r"printf 'GET /metrics HTTP/1.0\r\n\r\n' | openssl s_client -quiet -connect {port} {options} || :");
        let bed = &bed;
        async move { bed.sh(&ask).await.contains("process_") }
    };
    assert!(https("-cert node.pem -key node.key").await && !https("").await);
    bed.refuses(&format!("list {}", tls("stranger")), "no node answers").await;
}

pub async fn many_volumes_share_three_connections(count: usize) {
    let mut bed = Bed::new("tcp", PATIENT);
    bed.start_all().await;
    let cluster = bed.cluster();
    bed.create_many(count).await;
    let survey = cluster.survey().await;
    let use_volume = async |found| {
        let (disk, id) = (OpenVolume::open(&cluster, &found, false).await.unwrap(), found.volume.id);
        try_join_all((0..4).map(|block| write(&disk, block, id))).await.unwrap();
        assert_eq!(read(&disk, 3).await.unwrap(), id);
    };
    stream::iter(survey.volumes()).for_each_concurrent(10, use_volume).await;
    // An election would begin within this time.
    sleep(13_000).await;
    for (_, node) in cluster.survey().await.nodes() {
        assert_eq!(node.replicas.len(), count);
        assert!(
            node.replicas
                .iter()
                .all(|replica| replica.term == 1 && [Role::Leader, Role::Follower].contains(&replica.role()))
        );
        assert!(node.connections.len() <= 2 * 3 + 1, "{:?}", node.connections);
    }
}

pub async fn the_export_listens_as_asked_and_closes_on_a_hang_up() {
    let bed = Bed::new("tcp", "").with_volume("1.5M").await;
    let start = async |line: &str| {
        let line = format!("exec {line} >said");
        let mut command = shell(&bed.root, &line);
        let export = spawn(command.env("UCBLK_NODES", bed.address(0)));
        let said = async || std::fs::read_to_string(bed.root.join("said")).ok().filter(|said| said.contains("is at"));
        let said = eventually("it is exported", said).await;
        bed.sh("rm said").await;
        (export, said)
    };
    let (mut export, _) = start(&format!("env --default-signal=HUP {UCBLK} nbd v --socket-mode 660")).await;
    assert_eq!(bed.sh("stat -c %a v.sock").await, "660\n");
    bed.refuses("nbd v --take-over", "give another --socket").await;
    export.signal(Signal::HUP);
    assert!(eventually("the export ends", async || export.try_wait().unwrap()).await.success());

    let (export, said) = start(&format!("env --ignore-signal=HUP {UCBLK} nbd v --tcp localhost:0")).await;
    assert!(said.contains("nbd://127.0.0.1:"), "{said}");
    export.signal(Signal::HUP);
    bed.becomes_well().await;
    assert!(bed.run("list").await.contains("process"), "an export under nohup has ended");
    assert!(export.terminate().await);
}

pub async fn leaders_spread_again_after_a_restart() {
    let mut bed = Bed::new("tcp", PATIENT);
    bed.start_all().await;
    bed.create_many(9).await;
    let leaders = async |bed: &Bed, node| {
        let replicas = bed.cluster().describe(&bed.address(node)).await.unwrap().replicas;
        replicas.iter().filter(|info| info.role() == Role::Leader).count()
    };
    let counts = join_all(bed.members.map(|node| leaders(&bed, node))).await;
    let busiest = bed.members.into_iter().max_by_key(|node| counts[*node]).unwrap();
    assert!(bed.nodes.remove(&busiest).unwrap().terminate().await);
    bed.start(&[busiest]).await;
    eventually("it leads again", async || (leaders(&bed, busiest).await > 0).then_some(())).await;
}
