//! Nodes in processes of their own, on loopback addresses that no other test has.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tempfile::TempDir;
use testkit::process::Process;
use testkit::wait::Wait;
use ucblk::access::Access;
use ucblk::cluster::Cluster;
use ucblk::disk::OpenVolume;
use ucblk::nbd::Disk;
use ucblk::proto::volume_client::VolumeClient;
use ucblk::proto::{ReplicaInfo, Role, VolumeId};

pub const UCBLK: &str = env!("CARGO_BIN_EXE_ucblk");

pub const BLOCK: u64 = 4096;

/// What clients present. It is also in the file `client.token`.
pub const TOKEN: &str = "the token of the clients";

/// Starts a program that cannot read the test's terminal.
#[track_caller]
pub fn spawn(command: &mut Command) -> Process {
    Process::spawn(command.stdin(Stdio::null()))
}

/// Waits with the limit and the pause that suit checks which call the nodes.
pub async fn eventually<T>(what: &str, check: impl AsyncFnMut() -> Option<T>) -> T {
    Wait::up_to(Duration::from_secs(90)).every(Duration::from_millis(20)).asking(what, check).await
}

pub async fn sleep(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

/// Runs a command to its end, while the test's tasks go on.
pub async fn output(command: Command) -> (bool, String) {
    let shown = format!("{command:?}");
    let ended = tokio::process::Command::from(command).stdin(Stdio::null()).kill_on_drop(true).output();
    let Output { status, stdout, stderr } =
        tokio::time::timeout(Duration::from_secs(300), ended).await.expect(&shown).expect(&shown);
    (status.success(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
}

pub async fn read(disk: &OpenVolume, block: u64) -> std::io::Result<u64> {
    let data = disk.read(block * BLOCK, BLOCK as u32).await?;
    assert!(data[8..] == data[..data.len() - 8], "block {block} is torn");
    Ok(u64::from_le_bytes(data[..8].try_into().unwrap()))
}

pub fn filled(value: u64, len: u64) -> ucrpc::Bytes {
    value.to_le_bytes().repeat(len as usize / 8).into()
}

pub async fn write(disk: &OpenVolume, block: u64, value: u64) -> std::io::Result<()> {
    disk.write(block * BLOCK, filled(value, BLOCK)).await
}

pub fn access() -> Access {
    Access { token: Some(TOKEN.into()), ..Access::default() }
}

pub struct Bed {
    /// The running nodes, by their number.
    pub nodes: BTreeMap<usize, Process>,
    /// The nodes that commands are given.
    pub members: [usize; 3],
    /// More arguments of `serve`.
    pub options: Vec<String>,
    /// Runs the nodes in this test program, which lets [`Self::cut_off`] work.
    pub can_cut: bool,
    /// The value of `UCBLK_TOKEN_FILE` for nodes and commands.
    pub token_file: Option<&'static str>,
    pub root: PathBuf,
    /// An address without the last digit of its port.
    pub prefix: String,
    _temporary: Option<TempDir>,
}

impl Bed {
    pub fn new(scheme: &str, options: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut bed = Self::at(root.path(), scheme, options);
        bed._temporary = Some(root);
        bed
    }

    pub fn at(root: &Path, scheme: &str, options: &str) -> Self {
        for (name, token) in [("node.token", "a token for the tests\r\n"), ("client.token", TOKEN)] {
            std::fs::write(root.join(name), token).unwrap();
            std::fs::set_permissions(root.join(name), PermissionsExt::from_mode(0o600)).unwrap();
        }
        Self {
            nodes: BTreeMap::new(),
            members: [0, 1, 2],
            options: options.split_whitespace().map(str::to_owned).collect(),
            can_cut: false,
            token_file: Some("client.token"),
            root: root.to_owned(),
            prefix: format!("{scheme}://127.{}.{}.{}:740", fastrand::u8(1..), fastrand::u8(..), fastrand::u8(1..255)),
            _temporary: None,
        }
    }

    /// Three nodes with the volume `v`.
    pub async fn with_volume(mut self, size: &str) -> Self {
        self.start_all().await;
        self.run(&format!("create v {size}")).await;
        self
    }

    pub async fn create_many(&self, count: usize) {
        let create = |number| async move { drop(self.run(&format!("create v{number} 1M")).await) };
        stream::iter(0..count).for_each_concurrent(4, create).await;
    }

    pub fn address(&self, node: usize) -> String {
        format!("{}{node}", self.prefix)
    }

    pub fn dir(&self, node: usize) -> PathBuf {
        self.root.join(format!("node{node}"))
    }

    /// The folder of a node's only replica.
    pub fn folder(&self, node: usize) -> PathBuf {
        std::fs::read_dir(self.dir(node).join("volumes")).unwrap().next().unwrap().unwrap().path()
    }

    /// The newest image of a node's only replica.
    pub fn image(&self, node: usize) -> PathBuf {
        let files = std::fs::read_dir(self.folder(node)).unwrap().map(|file| file.unwrap().path());
        let number = |path: &Path| path.extension()?.to_str()?.parse::<u64>().ok();
        files.filter(|path| path.file_stem().unwrap() == "data").max_by_key(|path| number(path)).unwrap()
    }

    /// Flips a bit of a node's image, as a disk would.
    pub fn flip(&self, node: usize, offset: u64, bit: u8) {
        flip(&self.image(node), offset, bit);
    }

    /// Flips a bit and makes its block's checksum match, so that only `verify` can notice it.
    pub fn forge(&self, node: usize, offset: u64) {
        self.flip(node, offset, 0);
        self.rehash(node, offset);
    }

    /// Makes a block's checksum match what the image has.
    pub fn rehash(&self, node: usize, offset: u64) {
        let mut block = [0; BLOCK as usize];
        File::open(self.image(node)).unwrap().read_exact_at(&mut block, offset / BLOCK * BLOCK).unwrap();
        let sums = File::options().write(true).open(self.sums(node)).unwrap();
        sums.write_all_at(&ucblk_hash::xxh3(&block).to_le_bytes(), offset / BLOCK * 8).unwrap();
    }

    pub fn sums(&self, node: usize) -> PathBuf {
        self.folder(node).join("hashes").with_extension(self.image(node).extension().unwrap())
    }

    /// Writes 256 KiB at `offset` until no running node has the first file of its log.
    pub async fn purge_logs(&self, disk: &OpenVolume, offset: u64) {
        let has_first = |node: &usize| self.folder(*node).join("log/r-00_000_000_000_000_000_000.wal").exists();
        eventually("the log is purged", async || {
            disk.write(offset, filled(1, 1 << 18)).await.unwrap();
            (!self.nodes.keys().any(has_first)).then_some(())
        })
        .await;
    }

    /// The files of a node's log, from the oldest to the newest.
    pub fn log_files(&self, node: usize) -> Vec<PathBuf> {
        let files = std::fs::read_dir(self.folder(node).join("log")).unwrap().map(|file| file.unwrap().path());
        let mut files: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "wal")).collect();
        files.sort();
        files
    }

    /// Writes 256 KiB at `offset` until no running node has an entry from before the call.
    pub async fn outrun_logs(&self, disk: &OpenVolume, offset: u64) {
        let old: Vec<_> = self.nodes.keys().flat_map(|node| self.log_files(*node)).collect();
        eventually("the logs have moved on", async || {
            disk.write(offset, filled(1, 1 << 18)).await.unwrap();
            old.iter().all(|path| !path.exists()).then_some(())
        })
        .await;
    }

    /// What a node's process has read from files so far.
    pub fn bytes_read(&self, node: usize) -> u64 {
        let io = std::fs::read_to_string(format!("/proc/{}/io", self.nodes[&node].id())).unwrap();
        io.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
    }

    pub fn log(&self, node: usize) -> String {
        std::fs::read_to_string(self.root.join(format!("log{node}"))).unwrap_or_default()
    }

    pub fn serve(&self, node: usize) -> Command {
        let mut command = Command::new(if self.can_cut { std::env::current_exe().unwrap() } else { UCBLK.into() });
        command.args(["serve", "--listen", &self.address(node), "--node-token-file", "node.token", "--with-parent"]);
        command.arg("--dir").arg(self.dir(node)).args(&self.options).current_dir(&self.root);
        command.env("UCBLK_TEST_NODE", self.address(node)).envs(self.token_file.map(|file| ("UCBLK_TOKEN_FILE", file)));
        command
    }

    pub fn spawn(&mut self, node: usize) {
        let log = File::options().append(true).create(true).open(self.root.join(format!("log{node}"))).unwrap();
        let process = spawn(self.serve(node).stderr(log));
        self.nodes.insert(node, process);
    }

    pub async fn start(&mut self, nodes: &[usize]) {
        let started = |bed: &Self, node| bed.log(node).matches(" serves ").count();
        let before: Vec<_> = nodes.iter().map(|node| started(self, *node)).collect();
        nodes.iter().for_each(|node| self.spawn(*node));
        for (node, before) in nodes.iter().zip(before) {
            eventually("the node serves", async || {
                assert_eq!(self.nodes.get_mut(node).unwrap().try_wait().unwrap(), None, "node {node} has ended");
                (started(self, *node) > before).then_some(())
            })
            .await;
        }
    }

    pub async fn start_all(&mut self) {
        self.start(&self.members.clone()).await;
    }

    pub fn kill(&mut self, node: usize) {
        self.nodes.remove(&node).unwrap();
    }

    /// Fails all calls between this node and the others. Clients still reach it.
    pub fn cut_off(&self, node: Option<usize>) {
        self.cut(node.as_slice());
    }

    /// Fails the calls that all of these nodes take part in. Without any, it fails none.
    pub fn cut(&self, nodes: &[usize]) {
        assert!(self.can_cut);
        let addresses: Vec<_> = nodes.iter().map(|node| self.address(*node)).collect();
        std::fs::write(self.root.join("cut.new"), addresses.join(" ")).unwrap();
        std::fs::rename(self.root.join("cut.new"), self.root.join("cut")).unwrap();
    }

    pub fn cluster(&self) -> Cluster {
        Cluster::new(self.members.map(|node| self.address(node)).into(), access())
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(UCBLK);
        command.args(line.split_whitespace()).current_dir(&self.root);
        command.env("UCBLK_NODES", self.cluster().addresses.join(","));
        command.envs(self.token_file.map(|file| ("UCBLK_TOKEN_FILE", file)));
        command
    }

    /// The output of a command of `ucblk` that succeeds.
    pub async fn run(&self, line: &str) -> String {
        let (is_ok, text) = output(self.command(line)).await;
        assert!(is_ok, "ucblk {line}: {text}");
        text
    }

    pub async fn refuses(&self, line: &str, why: &str) -> String {
        let (is_ok, text) = output(self.command(line)).await;
        assert!(!is_ok && text.contains(why), "ucblk {line} does not fail with {why:?}: {text}");
        text
    }

    pub async fn becomes_well(&self) {
        eventually("`status` exits with 0", async || output(self.command("status")).await.0.then_some(())).await;
    }

    /// Waits until `status` has this text, and returns true if it has exited with 0.
    pub async fn status_says(&self, text: &str) -> bool {
        let says = async || Some(output(self.command("status")).await).filter(|(_, said)| said.contains(text));
        eventually(&format!("`status` says {text:?}"), says).await.0
    }

    /// Takes the volume `v` over.
    pub async fn open(&self) -> OpenVolume {
        let cluster = self.cluster();
        OpenVolume::open(&cluster, &cluster.survey().await.find("v").unwrap(), true).await.unwrap()
    }

    /// A node's first replica.
    pub async fn replica(&self, node: usize) -> ReplicaInfo {
        let cluster = self.cluster();
        eventually("the node answers", async || cluster.describe(&self.address(node)).await.ok())
            .await
            .replicas
            .remove(0)
    }

    /// A client of one node, which follows no leader.
    pub fn direct(&self, node: usize) -> VolumeClient {
        VolumeClient::new(access().dial(&self.address(node)).connect_lazy().unwrap())
    }

    /// The node that a quorum confirms as the leader of the first volume.
    pub async fn leader_among(&self, nodes: &[usize]) -> usize {
        eventually("there is a leader", async || {
            for node in nodes {
                let replica = self.replica(*node).await;
                let volume = VolumeId { volume: replica.volume.as_ref()?.id };
                if replica.role() == Role::Leader && self.direct(*node).inspect(volume).await.is_ok() {
                    return Some(*node);
                }
            }
            None
        })
        .await
    }

    pub async fn leader(&self) -> usize {
        self.leader_among(&self.members.into_iter().filter(|node| self.nodes.contains_key(node)).collect::<Vec<_>>())
            .await
    }

    pub fn others(&self, node: usize) -> Vec<usize> {
        self.members.into_iter().filter(|other| *other != node).collect()
    }

    /// Starts `ucblk nbd` at the socket `v.sock`.
    pub async fn export(&self) -> Process {
        let said = self.root.join("export.out");
        let export = spawn(self.command("nbd v --take-over").stdout(File::create(&said).unwrap()));
        eventually("it is exported", async || {
            std::fs::read_to_string(&said).unwrap().contains("nbd+unix").then_some(())
        })
        .await;
        export
    }

    /// Runs a line of shell that must succeed.
    pub async fn sh(&self, line: &str) -> String {
        let (is_ok, text) = output(shell(&self.root, line)).await;
        assert!(is_ok, "{line}: {text}");
        text
    }

    /// Compares the images byte by byte, which does not rely on `verify`.
    pub async fn assert_equal_images(&self) {
        eventually("`verify` passes", async || {
            let (is_ok, text) = output(self.command("verify v")).await;
            assert!(!text.contains("differ:"), "{text}");
            is_ok.then_some(())
        })
        .await;
        let [a, b, c] = self.members.map(|node| format!("{}/data.*", self.folder(node).display()));
        eventually("old images are gone", async || {
            (self.sh(&format!("ls {a} {b} {c}")).await.lines().count() == 3).then_some(())
        })
        .await;
        self.sh(&format!("cmp {a} {b}; cmp {a} {c}")).await;
    }
}

pub fn flip(path: &Path, offset: u64, bit: u8) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ (1 << bit)], offset).unwrap();
}

/// The files that `line` makes are private, as tokens must be.
pub fn shell(directory: &Path, line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("umask 077\n{line}")]).current_dir(directory).env("UCBLK_TOKEN_FILE", "client.token");
    command
}

impl Drop for Bed {
    fn drop(&mut self) {
        self.nodes.clear();
        for node in (0..10).filter(|node| std::thread::panicking() && !self.log(*node).is_empty()) {
            let log = self.log(node);
            eprintln!(
                "--- node {node}\n{}",
                log.lines().skip(log.lines().count().saturating_sub(25)).collect::<Vec<_>>().join("\n")
            );
        }
    }
}
